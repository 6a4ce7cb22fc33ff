#define _GNU_SOURCE
#include "net/quic_impl.h"

#include "net/frame.h"

#include <errno.h>
#include <gnutls/crypto.h>
#include <netinet/in.h>
#include <string.h>
#include <time.h>

#define RESETS_PER_S 100
#define RESET_ANSWERS_MIN 43 /* smallest packet that gets a stateless reset, which must be shorter than it */
/* How long an acknowledgement waits for data to ride on. */
/* Limit for a stream's first frame; a longer one is delivered in pieces, to be checked at once. */
#define GREETING_BYTES_MAX 4096
#define ACK_WAIT (5 * MS)
#define ACK_AT_ONCE 8 /* this many datagrams are acknowledged without delay */
#define SUSPECT (50 * MS)
#define CREDIT_AT (STREAM_WINDOW / 4) /* after consuming this many bytes, the peer may be waiting for credit */
#define RECEIVES_MAX 64               /* batches of datagrams that are read at once */
#define EVENTS_OF_ONE (ND_QUIC_STREAMS + 4)

static_assert(ND_QUIC_STREAMS == ND_FRAME_CLASSES, "a stream for each class");
static_assert(ND_QUIC_CONNS_MAX <= 65536, "a slot has 16 bits of a connection id");

static const char PRIORITY[] = "NORMAL:-VERS-ALL:+VERS-TLS1.3:-CIPHER-ALL:+AES-128-GCM:+AES-256-GCM:+CHACHA20-POLY1305:"
                               "-GROUP-ALL:+GROUP-X25519:+GROUP-SECP256R1:%DISABLE_TLS13_COMPAT_MODE";

static uint64_t clock_ns(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (uint64_t)t.tv_sec * 1000000000u + (uint64_t)t.tv_nsec;
}

static struct conn *find_by_id(nd_quic *q, uint32_t id)
{
    struct conn *c = q->conns[id % ND_QUIC_CONNS_MAX];
    return c && c->id == id ? c : NULL;
}

/* ---- routing datagrams to connections ---- */

static struct conn *find_by_cid(nd_quic *q, const uint8_t *cid)
{
    uint16_t slot;
    memcpy(&slot, cid, 2);
    struct conn *c = slot < ND_QUIC_CONNS_MAX ? q->conns[slot] : NULL;
    return c && memcmp(&c->tag, cid + 2, 4) == 0 ? c : NULL;
}

/* Whether the datagram is a stateless reset for one of our connections, proved by that peer's secret token. */
static bool is_stateless_reset(nd_quic *q, const nd_udp_datagram *d, const nd_udp_addr *from, uint64_t now)
{
    if (d->len < 5 + TOKEN_BYTES)
        return false;
    for (uint32_t i = 0; i < q->used; i++) {
        struct conn *c = q->conns[i];
        if (!c || c->ended || memcmp(&c->remote, from, sizeof *from) != 0)
            continue;
        for (uint32_t t = 0; t < c->tokens_len && t < TOKENS; t++)
            if (gnutls_memcmp(c->tokens[t], d->data + d->len - TOKEN_BYTES, TOKEN_BYTES) == 0) {
                q->stats.resets_in++;
                conn_end(c, -1, "the peer has restarted", now);
                return true;
            }
    }
    return false;
}

/* Handles a packet for an unknown connection. */
static void handle_unknown_packet(nd_quic *q, const nd_udp_datagram *d, const nd_udp_addr *from, uint64_t now)
{
    uint8_t token[TOKEN_BYTES], noise[24], out[64];
    ngtcp2_cid cid;
    q->stats.strangers++;
    if (is_stateless_reset(q, d, from, now) || d->len < RESET_ANSWERS_MIN || now < q->reset_at)
        return;
    uint64_t earliest = now - 100 * MS;
    q->reset_at = (q->reset_at > earliest ? q->reset_at : earliest) + 1000 * MS / RESETS_PER_S;
    ngtcp2_cid_init(&cid, d->data + 1, CID_BYTES);
    derive_stateless_reset_token(q, &cid, token);
    (void)gnutls_rnd(GNUTLS_RND_NONCE, noise, sizeof noise);
    ngtcp2_ssize n = ngtcp2_pkt_write_stateless_reset(out, sizeof out, token, noise, sizeof noise);
    if (n > 0) {
        q->stats.resets_out++;
        (void)nd_udp_send(q->udp, from, out, (uint32_t)n, (uint32_t)n);
    }
}

/* Queues a new peer's first datagram. The queue is bounded, and each turn starts only a few handshakes. */
static void queue_initial_packet(nd_quic *q, const nd_udp_datagram *d, const nd_udp_addr *from)
{
    q->stats.strangers++;
    if (d->len < ND_QUIC_DATAGRAM_MIN || q->stats.waiting >= ND_QUIC_HANDSHAKES_MAX)
        return;
    struct initial_packet *k = malloc(sizeof *k + d->len);
    if (!k)
        return;
    *k = (struct initial_packet){.from = *from, .len = d->len};
    memcpy(k->data, d->data, d->len);
    if (q->last_initial_packet)
        q->last_initial_packet->next = k;
    else
        q->initial_packets = k;
    q->last_initial_packet = k;
    q->stats.waiting++;
}

static struct conn *find_by_original_cid(nd_quic *q, const uint8_t *cid, size_t len)
{
    for (uint32_t i = 0; i < q->used; i++) {
        struct conn *c = q->conns[i];
        if (c && !c->dialled && c->first.datalen == len && memcmp(c->first.data, cid, len) == 0)
            return c;
    }
    return NULL;
}

static struct conn *find_by_long_header(nd_quic *q, const ngtcp2_version_cid *head)
{
    struct conn *c = head->dcidlen == CID_BYTES ? find_by_cid(q, head->dcid) : NULL;
    return c ? c : find_by_original_cid(q, head->dcid, head->dcidlen);
}

/* Returns the datagram's connection, or NULL if it was already handled or queued. */
static struct conn *route_datagram(nd_quic *q, const nd_udp_datagram *d, const nd_udp_addr *from, uint64_t now)
{
    ngtcp2_version_cid head;
    if (d->len < 1 + CID_BYTES)
        return NULL;
    if (!(d->data[0] & 0x80)) {
        struct conn *c = find_by_cid(q, d->data + 1);
        if (!c)
            handle_unknown_packet(q, d, from, now);
        return c;
    }
    int code = ngtcp2_pkt_decode_version_cid(&head, d->data, d->len, CID_BYTES);
    struct conn *c = code == 0 ? find_by_long_header(q, &head) : NULL;
    if (!c && (code == 0 || code == NGTCP2_ERR_VERSION_NEGOTIATION))
        queue_initial_packet(q, d, from);
    return c;
}

static void send_version_negotiation(nd_quic *q, const ngtcp2_version_cid *head, const nd_udp_addr *from)
{
    uint8_t out[128], noise;
    const uint32_t ours = NGTCP2_PROTO_VER_V1;
    (void)gnutls_rnd(GNUTLS_RND_NONCE, &noise, 1);
    ngtcp2_ssize n = ngtcp2_pkt_write_version_negotiation(out, sizeof out, noise, head->scid, head->scidlen, head->dcid,
                                                          head->dcidlen, &ours, 1);
    if (n > 0)
        (void)nd_udp_send(q->udp, from, out, (uint32_t)n, (uint32_t)n);
}

static void accept_connection(nd_quic *q, const struct initial_packet *k, uint64_t now)
{
    nd_udp_datagram d = {k->data, k->len, 0};
    ngtcp2_version_cid head;
    ngtcp2_pkt_hd first;
    int code = ngtcp2_pkt_decode_version_cid(&head, d.data, d.len, CID_BYTES);
    if (code == NGTCP2_ERR_VERSION_NEGOTIATION || (code == 0 && head.version && head.version != NGTCP2_PROTO_VER_V1)) {
        send_version_negotiation(q, &head, &k->from);
        return;
    }
    struct conn *c = code == 0 ? find_by_long_header(q, &head) : NULL;
    if (!c && q->stats.handshaking < ND_QUIC_HANDSHAKES_MAX && ngtcp2_accept(&first, d.data, d.len) == 0)
        c = conn_make(q, &k->from, &first, now);
    if (c)
        conn_receive_packet(c, &d, &k->from, now);
    if (c && c->ended && c->closing_len == 0)
        conn_release_slot(c); /* an invalid packet leaves no state beyond this turn */
}

static void accept_queued(nd_quic *q, uint64_t now)
{
    for (int i = 0; i < ND_QUIC_HANDSHAKES_TURN && q->initial_packets; i++) {
        struct initial_packet *k = q->initial_packets;
        q->initial_packets = k->next;
        if (!q->initial_packets)
            q->last_initial_packet = NULL;
        q->stats.waiting--;
        accept_connection(q, k, now);
        free(k);
    }
}

/* Handles ICMP unreachable. It can be forged, so an established connection is pinged before it is closed. */
static void on_icmp_unreachable(struct conn *c, uint64_t now)
{
    if (!c->done || (c->suspect && now - c->suspect >= SUSPECT))
        conn_end(c, -1, "nobody listens there", now);
    if (c->ended || c->suspect)
        return;
    c->suspect = now;
    conn_keep_alive(c, now); /* ngtcp2 has no direct way to send a ping */
    mark_for_sending(c);
}

/* ---- events ---- */

/* Releases the data of the last events, which frees buffer space and gives the peer credit. */
static void release_delivered_data(struct conn *c)
{
    if (c->open_reported && c->chain) {
        free(c->chain);
        c->chain = NULL;
    }
    for (int i = 0; i < ND_QUIC_STREAMS; i++) {
        struct receiver *r = &c->in[i];
        if (!r->given)
            continue;
        if (!c->ended) {
            ngtcp2_conn_extend_max_stream_offset(c->quic, 4 * i + (c->dialled ? 3 : 2), r->given);
            ngtcp2_conn_extend_max_offset(c->quic, r->given);
        }
        free(r->outgrown);
        r->outgrown = NULL;
        c->unsent_credit += r->given;
        r->len -= r->given;
        if (r->len)
            memmove(r->data, r->data + r->given, r->len);
        r->given = 0;
        if (r->len == 0 && r->size > 256 * KIB) {
            free(r->data);
            r->data = NULL;
            r->size = 0;
        }
    }
    if (c->ended) {
        conn_free_buffers(c);
    } else if (c->unsent_credit >= CREDIT_AT) {
        c->unsent_credit = 0;
        c->touched = true;
    }
}

/* Returns how many bytes of a stream can be delivered: whole frames, and pieces of oversized ones. */
static uint32_t deliverable_bytes(const nd_quic *q, struct receiver *r, uint32_t stream)
{
    uint32_t at = r->rest < r->len ? r->rest : r->len;
    r->rest -= at;
    while (r->rest == 0 && r->len - at >= ND_FRAME_HEADER_BYTES) {
        const uint8_t *p = r->data + at;
        uint64_t body = (uint32_t)p[0] | (uint32_t)p[1] << 8 | (uint32_t)p[2] << 16 | (uint32_t)p[3] << 24;
        uint64_t whole = ND_FRAME_HEADER_BYTES + body, here = r->len - at;
        if (here < whole && body <= (r->begun ? q->limits[stream] : GREETING_BYTES_MAX))
            break;
        uint32_t part = (uint32_t)(here < whole ? here : whole);
        r->rest = whole - part > UINT32_MAX ? UINT32_MAX : (uint32_t)(whole - part);
        r->begun = true;
        at += part;
    }
    return at;
}

static uint32_t emit_events(struct conn *c, nd_quic_event *out)
{
    uint32_t n = 0;
    uint64_t given = 0;
    if (c->done && !c->open_reported && !c->ended) {
        out[n++] = (nd_quic_event){c->id, ND_QUIC_OPEN, c->shown->number, c->chain_len, c->chain, !c->dialled};
        c->open_reported = true;
    }
    if (c->flooded && !c->flood_reported && c->open_reported && !c->ended) {
        out[n++] = (nd_quic_event){c->id, ND_QUIC_FLOOD, 0, 0, NULL, 0};
        c->flood_reported = true;
    }
    for (uint32_t i = 0; i < ND_QUIC_STREAMS && c->admitted; i++) {
        struct receiver *r = &c->in[i];
        if (r->len && !r->given && (r->given = deliverable_bytes(c->q, r, i)))
            out[n++] = (nd_quic_event){c->id, ND_QUIC_FRAMES, i, r->given, r->data, 0};
        given += r->given;
    }
    c->again = c->unsent_credit + given >= CREDIT_AT;
    if (c->acked && c->asked && !c->ended) {
        out[n++] = (nd_quic_event){c->id, ND_QUIC_ACKED, 0, 0, NULL, 0};
        c->asked = false;
    }
    c->acked = false;
    if (c->ended && !c->end_reported) {
        out[n++] = (nd_quic_event){c->id, ND_QUIC_CLOSED, 0, (uint32_t)strlen(c->text), (uint8_t *)c->text, c->why};
        c->end_reported = true;
    }
    return n;
}

/* ---- turns ---- */

static void process_datagrams(nd_quic *q, int count, uint64_t now)
{
    for (int i = 0; i < count; i++) {
        nd_udp_datagram *d = &q->in[i];
        struct conn *c = d->data ? route_datagram(q, d, &q->from[d->sender], now) : NULL;
        if (c)
            conn_receive_packet(c, d, &q->from[d->sender], now);
    }
}

/* Handles the connections whose timers are due. With `drops`, also frees those that have ended. */
static void run_timers(nd_quic *q, uint64_t now, bool drops)
{
    for (uint32_t i = 0; i < q->used; i++) {
        struct conn *c = q->due[i] <= now ? q->conns[i] : NULL;
        if (!c)
            continue;
        if (c->ended) {
            if (c->end_reported && drops)
                conn_release_slot(c);
            continue;
        }
        c->now = now;
        mark_for_sending(c);
        int code = now >= c->dead_at ? NGTCP2_ERR_IDLE_CLOSE : ngtcp2_conn_handle_expiry(c->quic, now);
        if (code != 0)
            conn_end_with_error(c, code, now);
    }
}

/* Keeps only the connections with work left from the last turn in the work list. */
static void begin_turn(nd_quic *q)
{
    uint32_t kept = 0;
    for (uint32_t i = 0; i < q->listed_len; i++) {
        struct conn *c = q->conns[q->listed[i]];
        release_delivered_data(c);
        /* A connection may have ended during the last send. */
        c->listed = c->touched || c->more || c->has_unreported_events || (c->ended && !c->end_reported);
        if (c->listed)
            q->listed[kept++] = q->listed[i];
    }
    q->listed_len = kept;
}

/* Reads what the socket has, within a limit. Returns a negative errno if that fails. */
static int receive_backlog(nd_quic *q, uint64_t now)
{
    int count = 1;
    for (int i = 0; i < RECEIVES_MAX && count > 0; i++) {
        count = nd_udp_recv(q->udp, q->in, q->from);
        process_datagrams(q, count, now);
    }
    return count;
}

static bool has_overdue_peer(const nd_quic *q, uint64_t now)
{
    for (uint32_t i = 0; i < q->used; i++)
        if (q->due[i] <= now && q->conns[i] && !q->conns[i]->ended && now >= q->conns[i]->dead_at)
            return true;
    return false;
}

int nd_quic_read(nd_quic *q, nd_quic_event *events, uint32_t max)
{
    uint64_t now = clock_ns();
    uint32_t n = 0;
    begin_turn(q);
    int count = nd_udp_recv(q->udp, q->in, q->from);
    process_datagrams(q, count, now);
    if (count > 0 && has_overdue_peer(q, now)) /* after a stall of this process, its reply may wait behind others */
        count = receive_backlog(q, now);
    if (count < 0)
        return count;
    accept_queued(q, now);
    nd_udp_addr dead;
    while (nd_udp_next_unreachable(q->udp, &dead) == 1) /* an unread error would keep the socket readable for ever */
        for (uint32_t i = 0; i < q->used; i++)
            if (q->conns[i] && memcmp(&q->conns[i]->remote, &dead, sizeof dead) == 0)
                on_icmp_unreachable(q->conns[i], now);
    run_timers(q, now, true);
    for (uint32_t i = 0; i < q->listed_len; i++) {
        struct conn *c = q->conns[q->listed[i]];
        c->has_unreported_events = n + EVENTS_OF_ONE > max;
        n += c->has_unreported_events ? 0 : emit_events(c, events + n);
    }
    return (int)n;
}

int nd_quic_receive(nd_quic *q)
{
    const uint64_t now = clock_ns();
    const int count = receive_backlog(q, now);
    run_timers(q, now, false);
    for (uint32_t i = 0; i < q->listed_len; i++)
        q->conns[q->listed[i]]->has_unreported_events = q->conns[q->listed[i]]->touched =
            true; /* acknowledged at once */
    return count < 0 ? count : 0;
}

/* Whether the connection has only acknowledgements to send, which can wait a while for data. */
static bool can_delay_ack(struct conn *c, uint64_t now)
{
    uint64_t losses = 0;
    if (c->touched || c->more || !c->admitted || conn_has_data(c) || c->unacked_datagrams >= ACK_AT_ONCE ||
        now - c->first_unacked_at >= ACK_WAIT)
        return false;
    for (int i = 0; i < ND_QUIC_STREAMS; i++)
        if (c->out[i].sent != c->out[i].acked) /* only unacknowledged data can need retransmission */
            losses += ngtcp2_conn_get_stream_loss_count(c->quic, c->out[i].id);
    bool same = losses <= c->losses;
    c->losses = losses;
    return same;
}

static void service_connection(struct conn *c, uint64_t now)
{
    uint64_t *due = &c->q->due[conn_table_slot(c)];
    if (can_delay_ack(c, now)) {
        uint64_t at = ngtcp2_conn_get_expiry(c->quic), latest = c->first_unacked_at + ACK_WAIT;
        /* ngtcp2's acknowledgement timer is earliest, and hides its other timers until then */
        *due = at > c->first_unacked_at + MS && at < latest ? at : latest;
        return;
    }
    c->now = now;
    int code =
        ngtcp2_conn_handle_expiry(c->quic, now); /* also clears conn_after_transmit's timer, which hides the others */
    if (code != 0) {
        conn_end_with_error(c, code, now);
        return;
    }
    conn_transmit(c, now);
    if (!c->ended) {
        conn_keep_alive(c, now);
        conn_set_reply_deadline(c, now);
        *due = conn_after_transmit(c, now);
        if (c->dead_at < *due)
            *due = c->dead_at;
        if (c->admitted && c->probe_at < *due)
            *due = c->probe_at;
    }
}

uint64_t nd_quic_send(nd_quic *q)
{
    uint64_t now = clock_ns(), due = q->initial_packets ? 0 : UINT64_MAX;
    for (uint32_t i = 0; i < q->listed_len; i++) {
        struct conn *c = q->conns[q->listed[i]];
        if (!c->ended)
            service_connection(c, now);
        if (c->more || c->has_unreported_events || (c->ended && !c->end_reported) || c->again)
            due = 0;
    }
    for (uint32_t i = 0; i < q->used; i++)
        due = q->due[i] < due ? q->due[i] : due;
    return due;
}

/* ---- the owner's side ---- */

int nd_quic_open(int fd, nd_udp *udp, const char *alpn, const uint8_t *secret, const uint32_t *limits, nd_quic **out)
{
    nd_quic *q = calloc(1, sizeof *q);
    if (!q)
        return -ENOMEM;
    q->udp = udp;
    memcpy(q->secret, secret, sizeof q->secret);
    memcpy(q->limits, limits, sizeof q->limits);
    snprintf(q->alpn, sizeof q->alpn, "%s", alpn);
    memset(q->due, 0xFF, sizeof q->due);
    q->local_len = sizeof q->local;
    int code = getsockname(fd, (struct sockaddr *)&q->local, &q->local_len) != 0 ? -errno : 0;
    if (code == 0 && gnutls_priority_init(&q->priority, PRIORITY, NULL) != 0)
        code = -EINVAL;
    if (code != 0) {
        free(q);
        return code;
    }
    *out = q;
    return 0;
}

void nd_quic_close(nd_quic *q)
{
    for (uint32_t i = 0; i < q->used; i++)
        if (q->conns[i])
            conn_release_slot(q->conns[i]);
    for (struct initial_packet *k = q->initial_packets, *next; k; k = next) {
        next = k->next;
        free(k);
    }
    identity_release(q->identity);
    gnutls_priority_deinit(q->priority);
    free(q);
}

static nd_stream_bytes count_stream_bytes(nd_quic *q, uint32_t conn, uint32_t stream)
{
    const struct conn *c = find_by_id(q, conn);
    if (!c || c->ended)
        return (nd_stream_bytes){0};
    const struct receiver *r = &c->in[stream];
    return (nd_stream_bytes){c->out[stream].written, nd_quic_acked(q, conn, stream), r->total,
                             r->total - r->len + r->given};
}

void nd_quic_as_carrier(nd_quic *q, nd_carrier *out)
{
    *out = (nd_carrier){q, nd_quic_read, nd_quic_write, nd_quic_send, .timer = -1, .count_bytes = count_stream_bytes};
}

void identity_release(struct identity *one)
{
    if (one && --one->used == 0) {
        gnutls_certificate_free_credentials(one->credentials);
        free(one);
    }
}

int nd_quic_set_identity(nd_quic *q, const char *certificates, const char *key, int demand)
{
    gnutls_datum_t shown = {(unsigned char *)certificates, (unsigned)strlen(certificates)};
    gnutls_datum_t secret = {(unsigned char *)key, (unsigned)strlen(key)};
    struct identity *one = calloc(1, sizeof *one);
    if (!one || gnutls_certificate_allocate_credentials(&one->credentials) != 0) {
        free(one);
        return -ENOMEM;
    }
    one->used = 1;
    one->demand = demand != 0;
    if (gnutls_certificate_set_x509_key_mem(one->credentials, &shown, &secret, GNUTLS_X509_FMT_PEM) < 0) {
        identity_release(one);
        return -EINVAL;
    }
    identity_release(q->identity);
    q->identity = one;
    one->number = ++q->identities;
    return (int)one->number;
}

/* Builds the address in the form that the socket reports: an IPv6 socket sees IPv4 peers as mapped addresses. */
static int make_socket_address(const nd_quic *q, const char *host, uint16_t port, nd_udp_addr *out)
{
    struct sockaddr_in four;
    struct sockaddr_in6 six = {.sin6_family = AF_INET6, .sin6_addr.s6_addr[10] = 0xFF, .sin6_addr.s6_addr[11] = 0xFF};
    int code = nd_udp_parse_addr(host, port, out);
    if (code != 0 || q->local.ss_family != AF_INET6 || out->len != sizeof four)
        return code;
    memcpy(&four, out->raw, sizeof four);
    six.sin6_port = four.sin_port;
    memcpy(&six.sin6_addr.s6_addr[12], &four.sin_addr, 4);
    memcpy(out->raw, &six, sizeof six);
    out->len = sizeof six;
    return 0;
}

uint32_t nd_quic_dial(nd_quic *q, const char *host, uint16_t port)
{
    nd_udp_addr to;
    struct conn *c = make_socket_address(q, host, port, &to) == 0 ? conn_make(q, &to, NULL, clock_ns()) : NULL;
    return c ? c->id : 0;
}

void nd_quic_admit_peer(nd_quic *q, uint32_t conn)
{
    struct conn *c = find_by_id(q, conn);
    if (c && !c->ended && !c->admitted) {
        c->admitted = c->has_unreported_events =
            true; /* data that came with the handshake is reported in the next turn */
        path_start_mtu_discovery(c, clock_ns());
        mark_for_sending(c);
    }
}

void nd_quic_set_slow_keepalive(nd_quic *q, uint32_t conn, int quiet)
{
    struct conn *c = find_by_id(q, conn);
    if (c && c->admitted && !c->ended) {
        c->quiet = quiet != 0;
        mark_for_sending(c);
    }
}

int64_t nd_quic_write(nd_quic *q, uint32_t conn, uint32_t stream, const uint8_t *data, uint32_t len, int borrowed)
{
    struct conn *c = find_by_id(q, conn);
    if (!c || c->ended || stream >= ND_QUIC_STREAMS)
        return -ENOTCONN;
    mark_for_sending(c);
    c->asked |= borrowed != 0;
    int code = sender_queue_bytes(&c->out[stream], data, len, borrowed != 0);
    return code != 0 ? code : (int64_t)c->out[stream].written;
}

uint64_t nd_quic_acked(nd_quic *q, uint32_t conn, uint32_t stream)
{
    struct conn *c = find_by_id(q, conn);
    if (!c || stream >= ND_QUIC_STREAMS)
        return UINT64_MAX;
    c->asked |= c->out[stream].written != c->out[stream].acked;
    return c->out[stream].acked;
}

uint64_t nd_quic_backlog(nd_quic *q, uint32_t conn, uint32_t stream)
{
    struct conn *c = find_by_id(q, conn);
    if (!c || c->ended || stream >= ND_QUIC_STREAMS)
        return 0;
    uint64_t waiting = c->out[stream].written - c->out[stream].acked;
    c->asked |= waiting != 0;
    return waiting;
}

void nd_quic_close_connection(nd_quic *q, uint32_t conn, uint64_t code, const char *text)
{
    struct conn *c = find_by_id(q, conn);
    if (!c || c->ended)
        return;
    uint64_t now = clock_ns();
    if (c->admitted)
        conn_transmit(c, now);
    if (c->ended) {
        c->end_reported = true;
        return;
    }
    close_error error;
    close_error_default(&error);
    close_error_application(&error, code, (const uint8_t *)text, strlen(text));
    conn_end(c, -1, "closed here", now);
    c->end_reported = true;
    conn_send_close(c, &error, now);
}

void nd_quic_stats_get(const nd_quic *q, nd_quic_stats *out)
{
    *out = q->stats;
    for (uint32_t i = 0; i < q->used; i++)
        for (int s = 0; s < ND_QUIC_STREAMS && q->conns[i] && q->conns[i]->done && !q->conns[i]->ended; s++)
            out->lost_packets += ngtcp2_conn_get_stream_loss_count(q->conns[i]->quic, q->conns[i]->out[s].id);
}

int nd_quic_conn_stats_get(nd_quic *q, uint32_t conn, nd_quic_conn_stats *out)
{
    struct conn *c = find_by_id(q, conn);
    conn_info info;
    if (!c)
        return -ENOTCONN;
    conn_info_get(c->quic, &info);
    const uint64_t now = clock_ns();
    uint64_t moved = now;
    for (int i = 0; i < ND_QUIC_STREAMS; i++)
        if (c->out[i].sent != c->out[i].acked && c->out[i].moved < moved)
            moved = c->out[i].moved;
    *out = (nd_quic_conn_stats){.rtt_ns = info.smoothed_rtt,
                                .window = info.cwnd,
                                .in_flight = info.bytes_in_flight,
                                .min_rtt_ns = info.min_rtt == UINT64_MAX ? 0 : info.min_rtt,
                                .datagrams_out = c->datagrams_out,
                                .datagrams_in = c->datagrams_in,
                                .stalled_ns = now - moved,
                                .datagram_bytes = c->datagram,
                                .remote = c->remote};
    return 0;
}
