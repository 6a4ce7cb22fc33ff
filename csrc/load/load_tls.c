/* TLS for the load generator's connections. */
#include <errno.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <openssl/x509v3.h>

#include "load/load_impl.h"

static int set_tls_error(nd_load *l, const char *what, const char *file)
{
    unsigned long code = ERR_get_error();
    const char *reason = code ? ERR_reason_error_string(code) : NULL;
    snprintf(l->why, sizeof(l->why), "%s%s: %s", what, file, reason ? reason : "TLS failed");
    ERR_clear_error();
    return -EINVAL;
}

int nd_load_enable_tls(nd_load *l, const char *ca, const char *cert, const char *key, const char *name)
{
    l->tls = SSL_CTX_new(TLS_client_method());
    ND_ASSERT(l->tls);
    SSL_CTX_set_min_proto_version(l->tls, TLS1_2_VERSION);
    SSL_CTX_set_mode(l->tls, SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER);
    snprintf(l->name, sizeof(l->name), "%s", name);
    if (*ca ? SSL_CTX_load_verify_file(l->tls, ca) != 1 : SSL_CTX_set_default_verify_paths(l->tls) != 1)
        return set_tls_error(l, "authorities ", ca);
    if (*cert && SSL_CTX_use_certificate_chain_file(l->tls, cert) != 1)
        return set_tls_error(l, "certificate ", cert);
    if (*key && SSL_CTX_use_PrivateKey_file(l->tls, key, SSL_FILETYPE_PEM) != 1)
        return set_tls_error(l, "key ", key);
    SSL_CTX_set_verify(l->tls, *name ? SSL_VERIFY_PEER : SSL_VERIFY_NONE, NULL);
    return 0;
}

bool load_tls_begin(nd_load *l, wire *w)
{
    w->ssl = SSL_new(l->tls);
    if (!w->ssl || SSL_set_fd(w->ssl, w->fd) != 1)
        return false;
    X509_VERIFY_PARAM *param = SSL_get0_param(w->ssl);
    if (*l->name && X509_VERIFY_PARAM_set1_ip_asc(param, l->name) != 1) {
        ERR_clear_error(); /* a host name, not an IP address */
        SSL_set_tlsext_host_name(w->ssl, l->name);
        return SSL_set1_host(w->ssl, l->name) == 1;
    }
    return true;
}

int load_tls_handshake(nd_load *l, wire *w)
{
    ERR_clear_error();
    int code = SSL_connect(w->ssl), error = SSL_get_error(w->ssl, code);
    if (code == 1)
        return 1;
    if (error == SSL_ERROR_WANT_READ || error == SSL_ERROR_WANT_WRITE)
        return 0;
    long verdict = SSL_get_verify_result(w->ssl);
    if (verdict != X509_V_OK)
        snprintf(l->why, sizeof(l->why), "its certificate is refused: %s", X509_verify_cert_error_string(verdict));
    else
        set_tls_error(l, "TLS handshake", "");
    return -1;
}

static int64_t map_ssl_result(wire *w, int code)
{
    if (code > 0)
        return code;
    int error = SSL_get_error(w->ssl, code);
    ERR_clear_error();
    if (error == SSL_ERROR_ZERO_RETURN)
        return 0;
    errno = error == SSL_ERROR_WANT_READ || error == SSL_ERROR_WANT_WRITE ? EAGAIN : ECONNRESET;
    return -1;
}

int64_t load_tls_recv(wire *w, uint8_t *p, size_t n) { return map_ssl_result(w, SSL_read(w->ssl, p, (int)n)); }

bool load_tls_pending(const wire *w) { return SSL_pending(w->ssl) > 0; }

int64_t load_tls_send(wire *w, const uint8_t *p, size_t n)
{
    size_t at = 0;
    while (at < n) { /* one TLS record at a time */
        int64_t took = map_ssl_result(w, SSL_write(w->ssl, p + at, (int)(n - at)));
        if (took <= 0)
            return at && errno == EAGAIN ? (int64_t)at : -1;
        at += (size_t)took;
    }
    return (int64_t)at;
}

void load_tls_free(nd_load *l) { SSL_CTX_free(l->tls); }

void load_tls_end(wire *w)
{
    SSL_free(w->ssl);
    w->ssl = NULL;
}
