/* tls.c: see tls.h. */
#include "clients/tls.h"

#include <errno.h>
#include <limits.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/ssl.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <time.h>

#include "clients/conn.h"

#define DISCARD_BYTES 4096

struct nd_tls {
    SSL_CTX *ctx;
    STACK_OF(X509_CRL) * lists;
    int64_t not_after, lists_end;
};

/* ---- server credentials ---- */

static const char *openssl_error_text(void)
{
    unsigned long first = ERR_peek_error(), code = ERR_peek_last_error();
    if (ERR_SYSTEM_ERROR(first)) /* the later errors only say "system lib" */
        return strerror(ERR_GET_REASON(first));
    const char *text = code ? ERR_reason_error_string(code) : NULL;
    return text ? text : "unknown";
}

static int refuse_passphrase_prompt(char *to, int size, int writing, void *user)
{
    (void)to, (void)size, (void)writing, (void)user;
    return -1; /* never ask a terminal */
}

static int64_t asn1_to_unix_time(const ASN1_TIME *at)
{
    struct tm tm = {0};
    return at && ASN1_TIME_to_tm(at, &tm) ? (int64_t)timegm(&tm) : 0;
}

static int64_t certificate_expiry(SSL_CTX *ctx)
{
    X509 *cert = SSL_CTX_get0_certificate(ctx);
    return cert ? asn1_to_unix_time(X509_get0_notAfter(cert)) : 0;
}

static void set_protocol_options(SSL_CTX *ctx)
{
    SSL_CTX_set_min_proto_version(ctx, TLS1_2_VERSION);
    SSL_CTX_set_options(ctx, SSL_OP_NO_COMPRESSION | SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_TICKET |
                                 SSL_OP_CIPHER_SERVER_PREFERENCE | SSL_OP_IGNORE_UNEXPECTED_EOF);
    SSL_CTX_set_num_tickets(ctx, 0);
    SSL_CTX_set_session_cache_mode(ctx, SSL_SESS_CACHE_OFF);
    SSL_CTX_set_mode(ctx,
                     SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER | SSL_MODE_RELEASE_BUFFERS);
    SSL_CTX_set_read_ahead(ctx, 1);
    SSL_CTX_set_default_passwd_cb(ctx, refuse_passphrase_prompt);
}

static bool load_ca(SSL_CTX *ctx, const char *ca, uint32_t clients)
{
    if (clients == ND_TLS_CLIENTS_NO)
        return true;
    STACK_OF(X509_NAME) *names = SSL_load_client_CA_file(ca);
    if (!names || SSL_CTX_load_verify_locations(ctx, ca, NULL) != 1) {
        sk_X509_NAME_pop_free(names, X509_NAME_free);
        return false;
    }
    SSL_CTX_set_client_CA_list(ctx, names);
    int must = clients == ND_TLS_CLIENTS_YES ? SSL_VERIFY_FAIL_IF_NO_PEER_CERT : 0;
    SSL_CTX_set_verify(ctx, SSL_VERIFY_PEER | must, NULL);
    return true;
}

/* ---- revocation lists ---- */

static X509_CRL *find_crl(STACK_OF(X509_CRL) * lists, const X509_NAME *issuer)
{
    for (int i = 0; i < sk_X509_CRL_num(lists); i++)
        if (X509_NAME_cmp(X509_CRL_get_issuer(sk_X509_CRL_value(lists, i)), issuer) == 0)
            return sk_X509_CRL_value(lists, i);
    return NULL;
}

/* Adds the file's revocation lists to the certificate store and to `lists`. Returns an error text, or NULL. */
static const char *load_crls(SSL_CTX *ctx, const char *crl, STACK_OF(X509_CRL) * lists)
{
    X509_STORE *store = SSL_CTX_get_cert_store(ctx);
    BIO *file = BIO_new_file(crl, "r");
    X509_CRL *list = NULL;
    while (file && (list = PEM_read_bio_X509_CRL(file, NULL, NULL, NULL)))
        ND_ASSERT(X509_STORE_add_crl(store, list) == 1 && sk_X509_CRL_push(lists, list) > 0);
    bool whole = file && ERR_GET_REASON(ERR_peek_last_error()) == PEM_R_NO_START_LINE; /* a clean end of file */
    BIO_free(file);
    if (!whole)
        return openssl_error_text();
    STACK_OF(X509_NAME) *names = SSL_CTX_get_client_CA_list(ctx);
    for (int i = 0; i < sk_X509_NAME_num(names); i++)
        if (!find_crl(lists, sk_X509_NAME_value(names, i)))
            return "an authority of tls_ca has no revocation list here";
    ERR_clear_error();
    X509_STORE_set_flags(store, X509_V_FLAG_CRL_CHECK | X509_V_FLAG_CRL_CHECK_ALL);
    return NULL;
}

static int64_t earliest_expiry(STACK_OF(X509_CRL) * lists)
{
    int64_t first = 0;
    for (int i = 0; i < sk_X509_CRL_num(lists); i++) {
        int64_t end = asn1_to_unix_time(X509_CRL_get0_nextUpdate(sk_X509_CRL_value(lists, i)));
        first = end && (!first || end < first) ? end : first;
    }
    return first;
}

static bool is_revoked(const nd_tls *t, SSL *ssl)
{
    X509_REVOKED *entry;
    X509 *cert = SSL_get0_peer_certificate(ssl);
    X509_CRL *list = cert ? find_crl(t->lists, X509_get_issuer_name(cert)) : NULL;
    return list && X509_CRL_get0_by_cert(list, &entry, cert) == 1;
}

/* Closes the connections that the new lists revoke. Handshakes in progress are checked against them when they
 * finish. */
static uint32_t close_revoked(nd_engine *e, const nd_tls *t)
{
    uint32_t ended = 0;
    for (uint32_t i = 0; sk_X509_CRL_num(t->lists) > 0 && i < e->cfg.connections_max; i++) {
        conn *c = e->conns[i];
        if (!c || !c->ssl || c->closing)
            continue;
        if (c->in_handshake) {
            ND_ASSERT(SSL_set1_verify_cert_store(c->ssl, SSL_CTX_get_cert_store(t->ctx)) == 1);
        } else if (is_revoked(t, c->ssl)) {
            ended++;
            c->closing = true;
            c->in.len = 0;
            conn_schedule_flush(e, c);
        }
    }
    return ended;
}

/* ---- the engine's TLS context ---- */

nd_tls *nd_tls_new(const char *cert, const char *key, const char *ca, const char *crl, uint32_t clients, char *error)
{
    ERR_clear_error();
    SSL_CTX *ctx = SSL_CTX_new(TLS_server_method());
    ND_ASSERT(ctx);
    set_protocol_options(ctx);
    STACK_OF(X509_CRL) *lists = sk_X509_CRL_new_null();
    const char *file = NULL, *why = NULL;
    if (SSL_CTX_use_certificate_chain_file(ctx, cert) != 1)
        file = cert;
    else if (SSL_CTX_use_PrivateKey_file(ctx, key, SSL_FILETYPE_PEM) != 1 || SSL_CTX_check_private_key(ctx) != 1)
        file = key;
    else if (!load_ca(ctx, ca, clients))
        file = ca;
    else if (clients != ND_TLS_CLIENTS_NO && *crl && (why = load_crls(ctx, crl, lists)))
        file = crl;
    if (file) {
        snprintf(error, ND_TLS_ERROR_BYTES, "%s: %s", file, why ? why : openssl_error_text());
        sk_X509_CRL_pop_free(lists, X509_CRL_free);
        SSL_CTX_free(ctx);
        ERR_clear_error();
        return NULL;
    }
    nd_tls *t = malloc(sizeof *t);
    ND_ASSERT(t);
    *t = (nd_tls){ctx, lists, certificate_expiry(ctx), earliest_expiry(lists)};
    return t;
}

void nd_tls_free(nd_tls *t)
{
    sk_X509_CRL_pop_free(t->lists, X509_CRL_free);
    SSL_CTX_free(t->ctx);
    free(t);
}

int64_t nd_tls_not_after(const nd_tls *t) { return t->not_after; }

int64_t nd_tls_crl_expiry(const nd_tls *t) { return t->lists_end; }

static void resume_listeners(nd_engine *e)
{
    for (size_t i = 0; i < sizeof e->tls->paused / sizeof *e->tls->paused; i++) {
        struct epoll_event event = {.events = EPOLLIN, .data.u32 = e->tls->paused[i]};
        if (e->tls->paused[i] && e->listen_fd[i] >= 0)
            (void)epoll_ctl(e->epoll_fd, EPOLL_CTL_MOD, e->listen_fd[i], &event);
        e->tls->paused[i] = 0;
    }
}

uint32_t nd_engine_set_tls(nd_engine *e, nd_tls *t, uint32_t handshake_ms, uint32_t handshakes_max)
{
    SSL_CTX_up_ref(t->ctx);
    SSL_CTX_free(e->tls->ctx);
    e->tls->ctx = t->ctx;
    e->tls->handshake_ms = handshake_ms;
    e->tls->handshakes_max = handshakes_max;
    resume_listeners(e);
    return close_revoked(e, t);
}

void nd_engine_advertise_tls(nd_engine *e, uint32_t worker, uint32_t port)
{
    ND_ASSERT(worker < e->cfg.workers);
    e->tls->ports[worker] = port;
}

void tls_free(nd_engine *e)
{
    SSL_CTX_free(e->tls->ctx);
    e->tls->ctx = NULL;
}

/* ---- handshakes ---- */

bool tls_may_start_handshake(const nd_engine *e) { return e->tls->ctx && e->tls->open < e->tls->handshakes_max; }

void tls_pause_listener(nd_engine *e, uint32_t listener, uint32_t epoll_data)
{
    e->m->tls_refusals++;
    e->tls->paused[listener] = epoll_data;
    (void)epoll_ctl(e->epoll_fd, EPOLL_CTL_MOD, e->listen_fd[listener], &(struct epoll_event){.data.u32 = epoll_data});
}

static void end_handshake(nd_engine *e)
{
    e->tls->open--;
    resume_listeners(e);
}

void tls_begin(nd_engine *e, conn *c)
{
    c->ssl = SSL_new(e->tls->ctx);
    ND_ASSERT(c->ssl && SSL_set_fd(c->ssl, c->fd) == 1);
    SSL_set_accept_state(c->ssl);
    c->in_handshake = true;
    e->tls->open++;
}

void tls_end(nd_engine *e, conn *c)
{
    if (c->in_handshake)
        end_handshake(e);
    else if (!c->broken)
        SSL_shutdown(c->ssl); /* best effort: close_notify is dropped if the socket is full */
    ERR_clear_error();
    SSL_free(c->ssl);
    c->ssl = NULL;
}

/* Returns why a handshake failed: the client certificate's error if there is one, otherwise the TLS error. */
static const char *handshake_error(const conn *c)
{
    long verdict = SSL_get_verify_result(c->ssl);
    return verdict == X509_V_OK ? openssl_error_text() : X509_verify_cert_error_string(verdict);
}

static int on_handshake_failure(nd_engine *e, conn *c)
{
    uint8_t sink[DISCARD_BYTES];
    int code = ERR_GET_REASON(ERR_peek_error());
    bool plain = code == SSL_R_WRONG_VERSION_NUMBER || code == SSL_R_HTTP_REQUEST || code == SSL_R_HTTPS_PROXY_REQUEST;
    e->m->tls_handshake_failures++;
    if (ERR_peek_error()) /* a client that merely disconnected is not logged */
        conn_log_event(e, c, ND_EVENT_TLS, 0, plain ? "plain text on a TLS port" : handshake_error(c));
    ERR_clear_error();
    while (recv(c->fd, sink, sizeof sink, MSG_DONTWAIT) > 0) /* a close with unread bytes would be a reset */
        if (++code > 64)
            break;
    return -1;
}

int tls_handshake(nd_engine *e, conn *c)
{
    if (e->tls->left == 0)
        return 0; /* epoll is level-triggered, and reports it again next turn */
    e->tls->left--;
    ERR_clear_error();
    int rc = SSL_do_handshake(c->ssl);
    if (rc == 1) {
        c->in_handshake = false;
        end_handshake(e);
        e->m->tls_handshakes++;
        if (c->watch_out)
            c->watch_out = false, conn_update_epoll(e, c);
        return 1;
    }
    int why = SSL_get_error(c->ssl, rc);
    if (why != SSL_ERROR_WANT_READ && why != SSL_ERROR_WANT_WRITE)
        return on_handshake_failure(e, c);
    if (c->watch_out != (why == SSL_ERROR_WANT_WRITE)) {
        c->watch_out = !c->watch_out;
        conn_update_epoll(e, c);
    }
    return 0;
}

bool tls_handshake_timed_out(nd_engine *e, const conn *c)
{
    if (!c->in_handshake || e->now_us - c->opened_us < e->tls->handshake_ms * 1000ull)
        return false;
    e->m->tls_handshake_failures++;
    conn_log_event(e, c, ND_EVENT_TLS, 0, "the handshake took too long");
    return true;
}

/* ---- bytes ---- */

static ssize_t map_ssl_error(conn *c, int rc)
{
    switch (SSL_get_error(c->ssl, rc)) {
    case SSL_ERROR_WANT_READ:
    case SSL_ERROR_WANT_WRITE:
        errno = EAGAIN;
        return -1;
    case SSL_ERROR_ZERO_RETURN:
        return 0;
    default:
        c->broken = true;
        errno = EPROTO;
        return -1;
    }
}

ssize_t tls_recv(conn *c, uint8_t *p, size_t n)
{
    size_t total = 0;
    c->more = false;
    while (total < n) {
        size_t want = n - total;
        ERR_clear_error();
        int rc = SSL_read(c->ssl, p + total, want > INT_MAX ? INT_MAX : (int)want);
        if (rc <= 0) {
            ssize_t why = map_ssl_error(c, rc);
            c->more = total > 0 && (why == 0 || errno != EAGAIN); /* the next read reports the end of the input */
            return total > 0 ? (ssize_t)total : why;
        }
        total += (size_t)rc;
    }
    c->more = true;
    return (ssize_t)total;
}

ssize_t tls_send(conn *c, const uint8_t *p, size_t n)
{
    size_t total = 0;
    while (total < n) {
        size_t left = n - total;
        ERR_clear_error();
        int rc = SSL_write(c->ssl, p + total, left > INT_MAX ? INT_MAX : (int)left);
        if (rc <= 0) {
            ssize_t why = map_ssl_error(c, rc);
            return total > 0 ? (ssize_t)total : why == 0 ? (errno = EPIPE, -1) : why;
        }
        total += (size_t)rc;
    }
    return (ssize_t)total;
}
