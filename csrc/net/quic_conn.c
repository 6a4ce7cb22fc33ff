#define _GNU_SOURCE
#include "net/quic_impl.h"

#include <errno.h>
#include <gnutls/crypto.h>
#include <string.h>

#define HANDSHAKE_FOR (3000 * MS)
#define DIAL_FOR (1500 * MS)
#define UNANSWERED_FOR (1300 * MS) /* a peer that sends no authentic reply for this long is dead */
#define KEEPALIVE (300 * MS)
#define QUIET_KEEPALIVE (5000 * MS)
#define IDLE_FOR (15000 * MS) /* QUIC's own limit. The lower of both sides counts, and is 1.3 s for some peers */
#define SUSPECT (50 * MS)
#define FIRST_RTT (50 * MS)
#define HANDSHAKE_MESSAGE_MAX (16 * KIB)
#define ACK_DELAY (8 * MS)
/* ngtcp2's minimum congestion window is twice its "largest datagram" setting, so this is set high; we size datagrams
 * ourselves. A window below the peer's acknowledgement threshold would stall for its ACK delay each time. */
#define WINDOW_UNIT 65527

static_assert(KEEPALIVE + UNANSWERED_FOR < 2000 * MS, "the manual promises that a dead peer is detected within 2 s");

static ngtcp2_conn *get_ngtcp2_conn(ngtcp2_crypto_conn_ref *ref) { return ((struct conn *)ref->user_data)->quic; }

static void on_rand(uint8_t *to, size_t len, const ngtcp2_rand_ctx *x) { (void)gnutls_rnd(GNUTLS_RND_NONCE, to, len); }

void derive_stateless_reset_token(const nd_quic *q, const ngtcp2_cid *cid, uint8_t *token)
{
    uint8_t digest[32];
    (void)gnutls_hmac_fast(GNUTLS_MAC_SHA256, q->secret, sizeof q->secret, cid->data, cid->datalen, digest);
    memcpy(token, digest, TOKEN_BYTES);
}

/* Generates the next connection id: slot, tag, number. */
static void next_cid(struct conn *c, ngtcp2_cid *cid)
{
    uint8_t raw[CID_BYTES];
    uint16_t slot = (uint16_t)conn_table_slot(c), number = (uint16_t)c->cids++;
    memcpy(raw, &slot, 2);
    memcpy(raw + 2, &c->tag, 4);
    memcpy(raw + 6, &number, 2);
    ngtcp2_cid_init(cid, raw, CID_BYTES);
}

static int on_new_cid(ngtcp2_conn *quic, ngtcp2_cid *cid, uint8_t *token, size_t len, void *user)
{
    struct conn *c = user;
    next_cid(c, cid);
    derive_stateless_reset_token(c->q, cid, token);
    return 0;
}

/* Saves the stateless reset token, which the peer will send after a restart. */
static int on_peers_cid(ngtcp2_conn *quic, cid_status type, uint64_t seq, const ngtcp2_cid *cid, const uint8_t *token,
                        void *user)
{
    struct conn *c = user;
    if (type == NGTCP2_CONNECTION_ID_STATUS_TYPE_ACTIVATE && token)
        memcpy(c->tokens[c->tokens_len++ % TOKENS], token, TOKEN_BYTES);
    return 0;
}

/* Stops counting an incoming handshake that has finished or was dropped. */
static void uncount_handshake(struct conn *c)
{
    c->q->stats.handshaking -= c->counted;
    c->counted = false;
}

static int on_handshake_completed(ngtcp2_conn *quic, void *user)
{
    struct conn *c = user;
    unsigned count = 0;
    const gnutls_datum_t *certificates = gnutls_certificate_get_peers(c->tls, &count);
    for (unsigned i = 0; i < count; i++)
        c->chain_len += 4 + certificates[i].size;
    uint8_t *at = c->chain = malloc(c->chain_len + 1);
    if (!at || gnutls_session_is_resumed(c->tls))
        return NGTCP2_ERR_CALLBACK_FAILURE;
    for (unsigned i = 0; i < count; i++) {
        uint32_t size = certificates[i].size;
        memcpy(at, &size, 4);
        memcpy(at + 4, certificates[i].data, size);
        at += 4 + size;
    }
    for (int i = 0; i < ND_QUIC_STREAMS; i++)
        if (ngtcp2_conn_open_uni_stream(quic, &c->out[i].id, NULL) != 0)
            return NGTCP2_ERR_CALLBACK_FAILURE;
    c->done = true;
    c->q->stats.handshakes++;
    uncount_handshake(c);
    return 0;
}

/* Reserves buffer space for the bytes, or for their whole frame if its length is known. */
static int reserve_receive_buffer(struct receiver *r, uint32_t more, uint32_t limit)
{
    uint64_t wanted = (uint64_t)r->len + more, size = r->size ? r->size : 16 * KIB;
    uint32_t frame = 0;
    if (r->len >= 4 && r->given == 0 && r->rest == 0)
        memcpy(&frame, r->data, 4);
    if (frame <= limit && wanted < frame)
        wanted = frame + 64 * KIB;
    if (wanted <= r->size)
        return 0;
    while (size < wanted)
        size *= 2;
    const bool is_lent = r->given && !r->outgrown; /* only in nd_quic_receive */
    uint8_t *data = size < UINT32_MAX ? realloc(is_lent ? NULL : r->data, size) : NULL;
    if (!data)
        return -ENOMEM;
    if (is_lent) {
        memcpy(data, r->data, r->len);
        r->outgrown = r->data;
    }
    r->data = data;
    r->size = (uint32_t)size;
    return 0;
}

static int on_stream_data(ngtcp2_conn *quic, uint32_t flags, int64_t id, uint64_t offset, const uint8_t *data,
                          size_t len, void *user, void *stream)
{
    struct conn *c = user;
    if (c->flooded || (id & 3) != (c->dialled ? 3 : 2) || id >> 2 >= ND_QUIC_STREAMS ||
        (flags & NGTCP2_STREAM_DATA_FLAG_FIN)) {
        c->flooded = true;
        return 0;
    }
    struct receiver *r = &c->in[id >> 2];
    if (reserve_receive_buffer(r, (uint32_t)len, c->q->limits[id >> 2]) != 0)
        return NGTCP2_ERR_CALLBACK_FAILURE;
    memcpy(r->data + r->len, data, len);
    r->len += (uint32_t)len;
    r->total += len;
    return 0;
}

static int on_reset_stream(ngtcp2_conn *quic, int64_t id, uint64_t size, uint64_t code, void *user, void *stream)
{
    ((struct conn *)user)->flooded = true;
    return 0;
}

static int on_stream_close(ngtcp2_conn *quic, uint32_t flags, int64_t id, uint64_t code, void *user, void *stream)
{
    ((struct conn *)user)->flooded = true;
    return 0;
}

static int on_acked(ngtcp2_conn *quic, int64_t id, uint64_t offset, uint64_t len, void *user, void *stream)
{
    struct conn *c = user;
    sender_acked(&c->out[id >> 2], offset + len, c->now);
    c->acked = true;
    return 0;
}

static int on_probe_acked(ngtcp2_conn *quic, uint64_t size, void *user)
{
    struct conn *c = user;
    path_on_probe_result(c, size, true, c->now);
    return 0;
}

static int on_probe_lost(ngtcp2_conn *quic, uint64_t size, void *user)
{
    struct conn *c = user;
    path_on_probe_result(c, size, false, c->now);
    return 0;
}

/* ngtcp2 drops a forged packet without an error, and gives this callback no connection. */
static thread_local bool was_authentic;

static int on_decrypt(uint8_t *to, const ngtcp2_crypto_aead *aead, const ngtcp2_crypto_aead_ctx *ctx,
                      const uint8_t *sealed, size_t len, const uint8_t *nonce, size_t nonce_len, const uint8_t *head,
                      size_t head_len)
{
    const int code = ngtcp2_crypto_decrypt_cb(to, aead, ctx, sealed, len, nonce, nonce_len, head, head_len);
    was_authentic |= code == 0;
    return code;
}

static const ngtcp2_callbacks CALLBACKS = {
    .client_initial = ngtcp2_crypto_client_initial_cb,
    .recv_client_initial = ngtcp2_crypto_recv_client_initial_cb,
    .recv_crypto_data = ngtcp2_crypto_recv_crypto_data_cb,
    .recv_retry = ngtcp2_crypto_recv_retry_cb,
    .encrypt = ngtcp2_crypto_encrypt_cb,
    .decrypt = on_decrypt,
    .hp_mask = ngtcp2_crypto_hp_mask_cb,
    .update_key = ngtcp2_crypto_update_key_cb,
    .delete_crypto_aead_ctx = ngtcp2_crypto_delete_crypto_aead_ctx_cb,
    .delete_crypto_cipher_ctx = ngtcp2_crypto_delete_crypto_cipher_ctx_cb,
    .get_path_challenge_data = ngtcp2_crypto_get_path_challenge_data_cb,
    .version_negotiation = ngtcp2_crypto_version_negotiation_cb,
    .rand = on_rand,
    .get_new_connection_id = on_new_cid,
    .dcid_status = on_peers_cid,
    .handshake_completed = on_handshake_completed,
    .recv_stream_data = on_stream_data,
    .stream_reset = on_reset_stream,
    .stream_close = on_stream_close,
    .acked_stream_data_offset = on_acked,
    .ack_datagram = on_probe_acked,
    .lost_datagram = on_probe_lost,
};

/* ---- opening a connection ---- */

static ngtcp2_path make_path(nd_quic *q, const nd_udp_addr *remote)
{
    return (ngtcp2_path){
        .local = {(ngtcp2_sockaddr *)&q->local, q->local_len},
        .remote = {(ngtcp2_sockaddr *)remote->raw, remote->len},
    };
}

static int create_tls_session(struct conn *c)
{
    struct identity *shown = c->shown;
    unsigned flags = GNUTLS_NO_TICKETS | GNUTLS_NO_AUTO_SEND_TICKET | GNUTLS_FORCE_CLIENT_CERT;
    if (gnutls_init(&c->tls, (c->dialled ? GNUTLS_CLIENT : GNUTLS_SERVER) | flags) != 0)
        return -ENOMEM;
    gnutls_datum_t alpn = {(unsigned char *)c->q->alpn, (unsigned)strlen(c->q->alpn)};
    c->ref = (ngtcp2_crypto_conn_ref){get_ngtcp2_conn, c};
    gnutls_session_set_ptr(c->tls, &c->ref);
    gnutls_handshake_set_max_packet_length(c->tls, HANDSHAKE_MESSAGE_MAX);
    if (gnutls_priority_set(c->tls, c->q->priority) != 0 ||
        gnutls_credentials_set(c->tls, GNUTLS_CRD_CERTIFICATE, shown->credentials) != 0 ||
        gnutls_alpn_set_protocols(c->tls, &alpn, 1, GNUTLS_ALPN_MANDATORY) != 0)
        return -ENOMEM;
    if (c->dialled)
        return ngtcp2_crypto_gnutls_configure_client_session(c->tls);
    /* A certificate is requested, not required: the owner sends a readable error to a peer without one. */
    gnutls_certificate_server_set_request(c->tls, shown->demand ? GNUTLS_CERT_REQUEST : GNUTLS_CERT_IGNORE);
    return ngtcp2_crypto_gnutls_configure_server_session(c->tls);
}

static int create_ngtcp2_conn(struct conn *c, const ngtcp2_pkt_hd *first, uint64_t now)
{
    ngtcp2_settings settings;
    ngtcp2_transport_params params;
    ngtcp2_settings_default(&settings);
    settings.initial_ts = now;
    settings.initial_rtt = FIRST_RTT;
    settings.max_tx_udp_payload_size = WINDOW_UNIT;
    settings.no_tx_udp_payload_size_shaping = 1; /* we size datagrams: ngtcp2 0.12 probes only up to 1452 */
    settings.no_pmtud = 1;
    settings.ack_thresh = 1; /* acknowledge in every packet; quic.c delays ACK-only packets */
    settings.handshake_timeout = first ? HANDSHAKE_FOR : DIAL_FOR;
    allow_duplicate_frames(&settings);
    ngtcp2_transport_params_default(&params);
    params.initial_max_streams_uni = ND_QUIC_STREAMS;
    params.initial_max_stream_data_uni = STREAM_WINDOW;
    params.initial_max_data = CONN_WINDOW;
    params.max_idle_timeout = IDLE_FOR;
    params.max_ack_delay = ACK_DELAY;
    params.max_datagram_frame_size = 65535; /* for MTU probes, whose contents are discarded */

    ngtcp2_path path = make_path(c->q, &c->remote);
    ngtcp2_cid own, theirs;
    next_cid(c, &own);
    if (first) {
        c->first = first->dcid;
        params.original_dcid = first->dcid;
        original_dcid_is_there(&params);
        params.stateless_reset_token_present = 1;
        derive_stateless_reset_token(c->q, &own, params.stateless_reset_token);
        return ngtcp2_conn_server_new(&c->quic, &first->scid, &own, &path, first->version, &CALLBACKS, &settings,
                                      &params, NULL, c);
    }
    uint8_t raw[18];
    (void)gnutls_rnd(GNUTLS_RND_NONCE, raw, sizeof raw);
    ngtcp2_cid_init(&theirs, raw, sizeof raw);
    return ngtcp2_conn_client_new(&c->quic, &theirs, &own, &path, NGTCP2_PROTO_VER_V1, &CALLBACKS, &settings, &params,
                                  NULL, c);
}

struct conn *conn_make(nd_quic *q, const nd_udp_addr *remote, const ngtcp2_pkt_hd *first, uint64_t now)
{
    uint32_t slot = 0;
    while (slot < ND_QUIC_CONNS_MAX && q->conns[slot])
        slot++;
    struct conn *c = slot < ND_QUIC_CONNS_MAX && q->identity ? calloc(1, sizeof *c) : NULL;
    if (!c)
        return NULL;
    (void)gnutls_rnd(GNUTLS_RND_NONCE, &c->tag, sizeof c->tag);
    c->q = q;
    c->id = slot + ND_QUIC_CONNS_MAX * (1 + (c->tag & 0x7FFFF));
    c->dialled = !first;
    c->remote = *remote;
    c->datagram = ND_QUIC_DATAGRAM_MIN;
    c->now = now;
    c->probe_at = c->dead_at = UINT64_MAX;
    c->why = -1;
    c->shown = q->identity;
    c->shown->used++;
    q->conns[slot] = c;
    q->due[slot] = 0;
    q->used = slot >= q->used ? slot + 1 : q->used;
    c->counted = !c->dialled;
    q->stats.handshaking += c->counted;
    if (create_ngtcp2_conn(c, first, now) != 0 || create_tls_session(c) != 0) {
        conn_release_slot(c);
        return NULL;
    }
    ngtcp2_conn_set_tls_native_handle(c->quic, c->tls);
    mark_for_sending(c);
    return c;
}

/* ---- liveness ---- */

void conn_keep_alive(struct conn *c, uint64_t now)
{
    uint64_t wait = KEEPALIVE;
    /* A reply may be awaited after a request. Most come at once, so the pause doubles with each ping. */
    if (c->quiet && now > c->last_request_at + KEEPALIVE &&
        ngtcp2_conn_get_remote_transport_params(c->quic)->max_idle_timeout >= IDLE_FOR)
        wait = now - c->last_request_at < QUIET_KEEPALIVE ? now - c->last_request_at : QUIET_KEEPALIVE;
    ngtcp2_conn_set_keep_alive_timeout(c->quic, c->suspect ? SUSPECT : wait);
}

void conn_set_reply_deadline(struct conn *c, uint64_t now)
{
    conn_info info;
    if (c->dead_at != UINT64_MAX)
        return;
    conn_info_get(c->quic, &info);
    const uint64_t far = 3 * ngtcp2_conn_get_pto(c->quic);
    const uint64_t timeout = c->q->peer_timeout ? c->q->peer_timeout : UNANSWERED_FOR;
    if (info.bytes_in_flight)
        c->dead_at = now + (far > timeout ? far : timeout);
}

void nd_quic_set_peer_timeout(nd_quic *q, uint64_t ns) { q->peer_timeout = ns; }

/* ---- closing a connection ---- */

void conn_free_buffers(struct conn *c)
{
    for (int i = 0; i < ND_QUIC_STREAMS; i++) {
        sender_free(&c->out[i]);
        free(c->in[i].data);
        free(c->in[i].outgrown);
        c->in[i] = (struct receiver){0};
    }
    free(c->chain);
    c->chain = NULL;
}

void conn_release_slot(struct conn *c)
{
    nd_quic *q = c->q;
    uint32_t slot = conn_table_slot(c);
    for (uint32_t i = 0; c->listed && i < q->listed_len; i++)
        if (q->listed[i] == slot) {
            q->listed[i] = q->listed[--q->listed_len];
            break;
        }
    q->conns[slot] = NULL;
    q->due[slot] = UINT64_MAX;
    uncount_handshake(c);
    ngtcp2_conn_del(c->quic);
    if (c->tls)
        gnutls_deinit(c->tls);
    identity_release(c->shown);
    conn_free_buffers(c);
    free(c);
}

void conn_end(struct conn *c, int64_t why, const char *text, uint64_t now)
{
    if (c->ended)
        return;
    c->ended = true;
    c->end_reported = !c->dialled && !c->open_reported; /* a connection that was never reported needs no close event */
    c->why = why;
    snprintf(c->text, sizeof c->text, "%s", text);
    c->q->due[conn_table_slot(c)] = now + CLOSED_FOR;
    for (int i = 0; i < ND_QUIC_STREAMS && c->done; i++)
        c->q->stats.lost_packets += ngtcp2_conn_get_stream_loss_count(c->quic, c->out[i].id);
    add_to_work_list(c);
}

void conn_send_close(struct conn *c, const close_error *error, uint64_t now)
{
    ngtcp2_ssize n = ngtcp2_conn_write_connection_close(c->quic, NULL, NULL, c->closing, sizeof c->closing, error, now);
    if (n > 0) {
        c->closing_len = (uint32_t)n;
        (void)nd_udp_send(c->q->udp, &c->remote, c->closing, c->closing_len, c->closing_len);
    }
}

static void on_closed_by_peer(struct conn *c, uint64_t now)
{
    close_error error;
    char text[sizeof c->text] = "";
    close_error_of_peer(c->quic, &error);
    size_t len = error.reasonlen < sizeof text - 1 ? error.reasonlen : sizeof text - 1;
    if (len)
        memcpy(text, error.reason, len);
    else
        snprintf(text, sizeof text, "QUIC error 0x%llx", (unsigned long long)error.error_code);
    conn_end(c, close_is_application(&error) ? (int64_t)error.error_code : -1, text, now);
}

void conn_end_with_error(struct conn *c, int code, uint64_t now)
{
    if (c->ended)
        return;
    if (code == NGTCP2_ERR_DRAINING) {
        on_closed_by_peer(c, now);
        return;
    }
    c->q->stats.handshakes_late += code == NGTCP2_ERR_HANDSHAKE_TIMEOUT;
    bool silent = code == NGTCP2_ERR_IDLE_CLOSE || code == NGTCP2_ERR_HANDSHAKE_TIMEOUT;
    conn_end(c, -1, silent ? "nothing was heard" : ngtcp2_strerror(code), now);
    if (silent || code == NGTCP2_ERR_DROP_CONN)
        return;
    close_error error;
    close_error_default(&error);
    if (code == NGTCP2_ERR_CRYPTO)
        close_error_alert(&error, ngtcp2_conn_get_tls_alert(c->quic));
    else
        close_error_library(&error, code);
    conn_send_close(c, &error, now);
}

void conn_receive_packet(struct conn *c, const nd_udp_datagram *d, const nd_udp_addr *from, uint64_t now)
{
    if (c->ended) {
        if (c->closing_len && c->repeats++ < CLOSE_REPEATS)
            (void)nd_udp_send(c->q->udp, from, c->closing, c->closing_len, c->closing_len);
        return;
    }
    ngtcp2_path path = make_path(c->q, from);
    c->now = now;
    c->datagrams_in++;
    if (c->unacked_datagrams++ == 0)
        c->first_unacked_at = now;
    add_to_work_list(c);
    was_authentic = false;
    int code = ngtcp2_conn_read_pkt(c->quic, &path, NULL, d->data, d->len, now);
    if (was_authentic)
        c->dead_at = UINT64_MAX;
    if (code != 0) {
        conn_end_with_error(c, code, now);
    } else if (c->suspect) {
        c->suspect = 0;
        conn_keep_alive(c, now);
    }
}
