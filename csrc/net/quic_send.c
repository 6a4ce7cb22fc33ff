#define _GNU_SOURCE
#include "net/quic_impl.h"

#include <errno.h>
#include <string.h>

#define BLOCK_BYTES (64 * KIB)
#define PIECES 16
#define TURN_BYTES (512 * KIB) /* most bytes that one connection sends per turn */
#define IN_FLIGHT_MAX (4 * MIB)
#define FLIGHT_PACKETS_MIN 10 /* above the number that a peer acknowledges without delay */
#define ROUND_PACKETS_MIN 32
#define LOSS_SHARE 16         /* more than one lost packet in so many means that a queue overflows */
#define FAR (5 * MS)          /* a path with this round-trip time is not on a LAN */
#define UNPACED_MAX (1 * MIB) /* see conn_after_transmit */
#define STALL (40 * MS)       /* a stall this long, plus some round trips, suggests that the MTU has shrunk */
#define PROBES 3              /* probes sent for each candidate MTU */
#define PROBE_AGAIN (30000 * MS)

/* UDP payloads that are tried: jumbo frames, half of them, Ethernet, Ethernet with a tunnel. */
static const uint32_t SIZES[] = {ND_QUIC_DATAGRAM_MAX, 4000, 1452, 1372};
#define SIZES_COUNT (sizeof SIZES / sizeof *SIZES)

/* ---- send queues ---- */

int sender_queue_bytes(struct sender *s, const uint8_t *data, uint32_t len, bool borrowed)
{
    struct block *b = s->tail;
    if (borrowed || !b || b->size - b->len < len || b->size == 0) {
        uint32_t size = borrowed ? 0 : len > BLOCK_BYTES ? len : BLOCK_BYTES;
        b = malloc(sizeof *b + size);
        if (!b)
            return -ENOMEM;
        *b = (struct block){.data = borrowed ? data : b->own, .size = size};
        if (s->tail)
            s->tail->next = b;
        else
            s->head = b;
        s->tail = b;
        if (!s->at) {
            s->at = b;
            s->at_offset = 0;
        }
    }
    if (!borrowed)
        memcpy(b->own + b->len, data, len);
    b->len += len;
    s->written += len;
    return 0;
}

static size_t gather_unsent_blocks(const struct sender *s, ngtcp2_vec *out)
{
    size_t n = 0;
    uint32_t offset = s->at_offset;
    for (struct block *b = s->at; b && n < PIECES; b = b->next, offset = 0)
        if (b->len > offset)
            out[n++] = (ngtcp2_vec){(uint8_t *)b->data + offset, b->len - offset};
    return n;
}

static void mark_sent(struct sender *s, uint64_t len, uint64_t now)
{
    if (s->sent == s->acked)
        s->moved = now;
    s->sent += len;
    while (len) {
        uint32_t left = s->at->len - s->at_offset;
        if (len < left || !s->at->next) {
            s->at_offset += (uint32_t)len;
            return;
        }
        len -= left;
        s->at = s->at->next;
        s->at_offset = 0;
    }
}

void sender_acked(struct sender *s, uint64_t upto, uint64_t now)
{
    s->acked = upto;
    s->moved = now;
    while (s->head && s->head != s->at && s->base + s->head->len <= upto) {
        struct block *b = s->head;
        s->base += b->len;
        s->head = b->next;
        free(b);
    }
    if (s->head && s->head == s->tail && upto == s->written) {
        /* All acknowledged: reuse the block, or drop a borrowed one. */
        s->base = upto;
        if (s->head->size) {
            s->head->len = s->at_offset = 0;
        } else {
            free(s->head);
            s->head = s->tail = s->at = NULL;
        }
    }
}

void sender_free(struct sender *s)
{
    for (struct block *b = s->head, *next; b; b = next) {
        next = b->next;
        free(b);
    }
    s->head = s->tail = s->at = NULL;
}

/* ---- path MTU ---- */

void path_start_mtu_discovery(struct conn *c, uint64_t now)
{
    int mtu = nd_udp_route_mtu(&c->remote), headers = c->remote.len == sizeof(struct sockaddr_in) ? 28 : 48;
    c->datagram_max = mtu > headers ? (uint32_t)(mtu - headers) : 0;
    c->probing = c->tries = 0;
    c->probe_at = now;
}

void path_on_probe_result(struct conn *c, uint64_t size, bool arrived, uint64_t now)
{
    if (size != c->probe)
        return;
    c->probe = 0;
    if (arrived) {
        c->datagram = (uint32_t)size;
        c->probe_at = c->probing ? now + PROBE_AGAIN : UINT64_MAX;
        c->probing = c->tries = 0;
    } else {
        c->tries++;
        c->probe_at = now;
    }
}

/* Sends a probe of the next candidate size. path_on_probe_result gets the result. */
static void send_mtu_probe(struct conn *c, uint64_t now)
{
    static const uint8_t nothing[ND_QUIC_DATAGRAM_MAX];
    while (c->probing < SIZES_COUNT && (SIZES[c->probing] > c->datagram_max || c->tries >= PROBES)) {
        c->probing++;
        c->tries = 0;
    }
    if (c->probing == SIZES_COUNT || SIZES[c->probing] <= c->datagram) { /* nothing larger comes through */
        c->probing = 0;
        c->probe_at = now + PROBE_AGAIN;
        return;
    }
    uint32_t size = SIZES[c->probing];
    const ngtcp2_cid *to = ngtcp2_conn_get_dcid(c->quic);
    /* Subtract the flags byte, connection id, packet number, AEAD tag and frame header. ngtcp2 pads a packet with less
     * than ten bytes left. */
    ngtcp2_vec data = {(uint8_t *)nothing, size - (1 + to->datalen + 4 + 16 + 3)};
    int taken = 0;
    ngtcp2_ssize n = ngtcp2_conn_writev_datagram(c->quic, NULL, NULL, c->q->batch, size, &taken,
                                                 NGTCP2_WRITE_DATAGRAM_FLAG_NONE, size, &data, 1, now);
    if (n == NGTCP2_ERR_INVALID_STATE || n == NGTCP2_ERR_INVALID_ARGUMENT) {
        c->probe_at = UINT64_MAX; /* the peer accepts no DATAGRAM frames, so keep the minimum size */
        return;
    }
    if (n <= 0)
        return;
    c->probe = taken ? size : 0;
    c->probe_at = taken ? UINT64_MAX : now;
    if (nd_udp_send(c->q->udp, &c->remote, c->q->batch, (uint32_t)n, (uint32_t)n) > 0 && taken) {
        c->probe = 0; /* too large for the outgoing interface */
        c->tries = PROBES;
        c->probe_at = now;
    }
}

/* Detects a path that silently drops large datagrams. Falls back to the minimum size, and probes again. */
static void detect_mtu_black_hole(struct conn *c, const conn_info *info, uint64_t now)
{
    if (c->datagram == ND_QUIC_DATAGRAM_MIN)
        return;
    for (int i = 0; i < ND_QUIC_STREAMS; i++) {
        const struct sender *s = &c->out[i];
        if (s->sent == s->acked || now - s->moved < STALL + 3 * info->smoothed_rtt)
            continue;
        c->q->stats.holes++;
        c->datagram = ND_QUIC_DATAGRAM_MIN;
        c->probing = c->tries = c->probe = 0;
        c->probe_at = now + STALL + 3 * info->smoothed_rtt;
        return;
    }
}

/* ---- packets ---- */

struct batch {
    nd_udp_addr to;
    uint32_t len, segment;
};

static void flush_batch(struct conn *c, struct batch *b)
{
    if (b->len)
        (void)nd_udp_send(c->q->udp, &b->to, c->q->batch, b->len, b->segment);
    b->len = b->segment = 0;
}

/* Limits the bytes in flight by the share of lost packets, once per round. ngtcp2's own window never falls below twice
 * WINDOW_UNIT, which is more than a slow link and its router can hold. */
static uint64_t adapt_flight_limit(struct conn *c, const conn_info *info)
{
    struct flight_limit *limit = &c->limit;
    const uint64_t most = limit->bytes ? limit->bytes : IN_FLIGHT_MAX, window = most < info->cwnd ? most : info->cwnd;
    if (limit->packets < ROUND_PACKETS_MIN || limit->packets * c->datagram < window)
        return most;
    uint64_t losses = 0;
    for (int i = 0; i < ND_QUIC_STREAMS; i++)
        losses += ngtcp2_conn_get_stream_loss_count(c->quic, c->out[i].id);
    const uint64_t lost = losses - limit->losses, least = FLIGHT_PACKETS_MIN * (uint64_t)c->datagram;
    const uint64_t next =
        lost * LOSS_SHARE > limit->packets ? window * 2 / 3 : most + c->datagram + (lost ? 0 : most / 16);
    *limit = (struct flight_limit){next < least ? least : next < IN_FLIGHT_MAX ? next : IN_FLIGHT_MAX, 0, losses};
    return limit->bytes;
}

/* Writes one packet: as much data of the first `streams` streams as fits, and then ngtcp2's own frames. The control
 * stream goes first. The log and queries take turns, so that a large entry does not hold up forwarded reads. */
static ngtcp2_ssize write_packet(struct conn *c, ngtcp2_path *path, uint8_t *to, int streams, uint64_t now)
{
    static const int ORDERS[2][ND_QUIC_STREAMS] = {{0, 1, 2, 3}, {0, 2, 1, 3}};
    const int *order = ORDERS[c->limit.packets % 2];
    int last = -1;
    for (int i = 0; i < streams; i++)
        if (c->out[order[i]].sent != c->out[order[i]].written && !c->out[order[i]].blocked)
            last = i;
    for (int i = 0; i <= last; i++) {
        struct sender *s = &c->out[order[i]];
        if (s->sent == s->written || s->blocked)
            continue;
        ngtcp2_vec data[PIECES];
        ngtcp2_ssize taken = -1;
        size_t count = gather_unsent_blocks(s, data);
        uint32_t flags = i < last ? NGTCP2_WRITE_STREAM_FLAG_MORE : NGTCP2_WRITE_STREAM_FLAG_NONE;
        ngtcp2_ssize n =
            ngtcp2_conn_writev_stream(c->quic, path, NULL, to, c->datagram, &taken, flags, s->id, data, count, now);
        if (taken > 0 && i > 0)
            c->last_request_at = now;
        if (taken > 0)
            mark_sent(s, (uint64_t)taken, now);
        if (n == NGTCP2_ERR_STREAM_DATA_BLOCKED)
            s->blocked = true;
        else if (n != NGTCP2_ERR_WRITE_MORE)
            return n;
    }
    return ngtcp2_conn_write_pkt(c->quic, path, NULL, to, c->datagram, now);
}

bool conn_has_data(const struct conn *c)
{
    for (int i = 0; i < ND_QUIC_STREAMS; i++)
        if (c->out[i].sent != c->out[i].written)
            return true;
    return false;
}

/* Adds the n-byte packet written after the batch. A batch has one address and size; its last packet may be shorter. */
static void add_to_batch(struct conn *c, struct batch *b, const ngtcp2_path *path, uint32_t n)
{
    nd_udp_addr to = {.len = path->remote.addrlen};
    memcpy(to.raw, path->remote.addr, to.len);
    if (b->len && (n > b->segment || memcmp(&to, &b->to, sizeof to) != 0)) {
        uint32_t before = b->len;
        flush_batch(c, b);
        memmove(c->q->batch, c->q->batch + before, n);
    }
    if (b->len == 0) {
        b->to = c->remote = to;
        b->segment = n;
    }
    b->len += n;
    if (n < b->segment || b->len + c->datagram > BATCH_BYTES)
        flush_batch(c, b);
}

void conn_transmit(struct conn *c, uint64_t now)
{
    struct batch b = {0};
    ngtcp2_path_storage ps;
    conn_info info;
    uint64_t sent = 0;
    ngtcp2_path_storage_zero(&ps);
    conn_info_get(c->quic, &info);
    c->more = c->touched = false;
    c->unacked_datagrams = 0;
    for (int i = 0; i < ND_QUIC_STREAMS; i++)
        c->out[i].blocked = false;
    if (c->admitted) {
        detect_mtu_black_hole(c, &info, now);
        if (now >= c->probe_at)
            send_mtu_probe(c, now);
    }
    const uint64_t limit = c->admitted ? adapt_flight_limit(c, &info) : 0;
    while (!c->ended) {
        const int streams = !c->admitted ? 0 : info.bytes_in_flight + sent < limit ? ND_QUIC_STREAMS : 1;
        ngtcp2_ssize n = write_packet(c, &ps.path, c->q->batch + b.len, streams, now);
        if (n < 0) {
            flush_batch(c, &b);
            conn_end_with_error(c, (int)n, now);
            return;
        }
        if (n == 0)
            break;
        add_to_batch(c, &b, &ps.path, (uint32_t)n);
        sent += (uint64_t)n;
        c->limit.packets++;
        c->datagrams_out++;
        if (sent >= TURN_BYTES) {
            c->more = conn_has_data(c);
            break;
        }
    }
    flush_batch(c, &b);
    c->far = info.min_rtt != UINT64_MAX && info.min_rtt >= FAR && c->unpaced <= UNPACED_MAX;
    c->unpaced = c->far ? 0 : c->unpaced + sent;
}

uint64_t conn_after_transmit(struct conn *c, uint64_t now)
{
    if (c->far)
        ngtcp2_conn_update_pkt_tx_time(c->quic, now);
    return ngtcp2_conn_get_expiry(c->quic);
}
