/* quic_impl.h: between quic.c (the endpoint: routing, turns, events), quic_conn.c (a connection's life) and quic_send.c
 * (send queues, packets, path MTU). Not for callers.
 *
 * Each call from outside reads the clock once: ngtcp2 1.x ends the process when time goes back.
 */
#ifndef ND_QUIC_IMPL_H
#define ND_QUIC_IMPL_H
#include "net/quic.h"
#include "net/quic_compat.h"

#include <gnutls/gnutls.h>
#include <sys/socket.h>

#define MS NGTCP2_MILLISECONDS
#define KIB 1024u
#define MIB (1024u * 1024u)
#define CID_BYTES 8
#define TOKEN_BYTES 16
#define TOKENS 4                 /* stateless reset tokens kept per connection */
#define BATCH_BYTES 65536        /* most bytes in one send call */
#define STREAM_WINDOW (12 * MIB) /* an update comes after half of it, and a whole frame must fit into the rest */
#define CONN_WINDOW (24 * MIB)
#define CLOSED_FOR (1000 * MS) /* how long a closed connection answers packets by repeating its close */
#define CLOSE_REPEATS 8        /* most repeats of the close */

/* A block of a send queue. Its bytes must not move until they are acknowledged, because ngtcp2 points at them. */
struct block {
    struct block *next;
    const uint8_t *data;
    uint32_t len, size; /* size: 0 = borrowed */
    uint8_t own[];
};

/* One of our streams; offsets count from its beginning. */
struct sender {
    int64_t id;
    struct block *head, *tail, *at;
    uint32_t at_offset;
    uint64_t base, written, sent, acked; /* base: the stream offset of `head` */
    uint64_t moved;                      /* when something was acknowledged, or first sent after all had been */
    bool blocked;
};

/* One of the peer's streams. */
struct receiver {
    uint8_t *data;
    uint8_t *outgrown; /* an earlier `data` that the last events still point into */
    uint64_t total;    /* all bytes that have arrived */
    uint32_t len, size;
    uint32_t given; /* bytes delivered by the last events */
    uint32_t rest;  /* remaining bytes of a frame that is delivered in pieces */
    bool begun;     /* the stream's first frame has arrived */
};

struct identity {
    gnutls_certificate_credentials_t credentials;
    uint32_t used; /* references: connections, and the endpoint while it is the newest */
    uint32_t number;
    bool demand;
};

struct flight_limit { /* see adapt_flight_limit */
    uint64_t bytes;   /* 0 until the first round ends */
    uint64_t packets; /* sent in this round */
    uint64_t losses;  /* lost packets at the start of this round */
};

struct conn {
    nd_quic *q;
    uint32_t id, tag, cids; /* tag: part of all its connection ids; cids: ids issued so far */
    ngtcp2_conn *quic;
    gnutls_session_t tls;
    ngtcp2_crypto_conn_ref ref;
    struct identity *shown;
    nd_udp_addr remote;
    ngtcp2_cid first; /* the client's original destination connection id */
    struct sender out[ND_QUIC_STREAMS];
    struct receiver in[ND_QUIC_STREAMS];
    uint8_t tokens[TOKENS][TOKEN_BYTES];
    uint32_t tokens_len;
    uint8_t *chain;
    uint32_t chain_len;
    uint64_t now;               /* the latest time passed to ngtcp2 */
    uint64_t first_unacked_at;  /* arrival of the oldest datagram that we have not answered */
    uint32_t unacked_datagrams; /* datagrams received since `first_unacked_at` */
    uint64_t suspect;           /* time of the first ICMP unreachable */
    uint64_t dead_at; /* when the peer counts as dead, unless an authentic datagram arrives; UINT64_MAX = no deadline */
    uint64_t last_request_at; /* time of the last send outside the control stream */
    bool quiet;               /* see nd_quic_set_slow_keepalive */
    uint32_t datagram, datagram_max;
    uint32_t probing, tries, probe; /* MTU discovery: the size tried, its attempts, and the probe in flight or 0 */
    uint64_t probe_at, holes;
    bool dialled, done, open_reported, admitted, acked, asked, flooded, flood_reported, ended, end_reported;
    bool counted;               /* counted among the incoming handshakes */
    bool listed;                /* in the endpoint's list for this turn */
    bool touched;               /* has data to send, not only acknowledgements */
    bool far;                   /* its path is longer than a LAN's: packets are paced */
    bool more;                  /* has more to send than its quota for one turn */
    bool has_unreported_events; /* has events that are not reported yet */
    bool again;                 /* much was delivered, so another turn must send the peer its credit */
    uint64_t losses;            /* lost packets at the last check */
    struct flight_limit limit;
    uint64_t datagrams_out, datagrams_in;
    uint64_t unpaced;       /* bytes sent since ngtcp2 last paced it */
    uint64_t unsent_credit; /* consumed bytes whose credit may not have been sent */
    int64_t why;
    char text[256];
    uint8_t closing[1280];
    uint32_t closing_len, repeats;
};

/* A new peer's first datagram, queued for a handshake. */
struct initial_packet {
    struct initial_packet *next;
    nd_udp_addr from;
    uint32_t len;
    uint8_t data[];
};

struct nd_quic {
    nd_udp *udp;
    gnutls_priority_t priority;
    struct identity *identity;
    uint32_t identities; /* number of identities ever set */
    char alpn[32];
    uint8_t secret[32];
    uint32_t limits[ND_QUIC_STREAMS];
    uint64_t peer_timeout; /* 0 = the default */
    struct sockaddr_storage local;
    socklen_t local_len;
    nd_quic_stats stats;
    uint64_t reset_at; /* earliest time for the next stateless reset */
    struct initial_packet *initial_packets, *last_initial_packet;
    uint32_t used; /* slots that were ever taken */
    struct conn *conns[ND_QUIC_CONNS_MAX];
    uint64_t due[ND_QUIC_CONNS_MAX]; /* by slot; UINT64_MAX = none */
    uint32_t listed[ND_QUIC_CONNS_MAX], listed_len;
    nd_udp_datagram in[ND_UDP_RECV_MAX];
    nd_udp_addr from[ND_UDP_RECV_MAX];
    uint8_t batch[BATCH_BYTES];
};

static inline uint32_t conn_table_slot(const struct conn *c) { return c->id % ND_QUIC_CONNS_MAX; }

/* Adds the connection to this turn's work list. */
static inline void add_to_work_list(struct conn *c)
{
    if (!c->listed) {
        c->listed = true;
        c->q->listed[c->q->listed_len++] = conn_table_slot(c);
    }
}

static inline void mark_for_sending(struct conn *c)
{
    c->touched = true;
    add_to_work_list(c);
}

/* quic_conn.c */
/* Creates a connection. `first` is the header of the client's first packet, or NULL when we dial. Returns NULL if the
 * table is full or memory is out. */
struct conn *conn_make(nd_quic *q, const nd_udp_addr *remote, const ngtcp2_pkt_hd *first, uint64_t now);
void conn_release_slot(struct conn *c);
void conn_free_buffers(struct conn *c); /* frees its stream buffers and the peer's certificates */
void conn_receive_packet(struct conn *c, const nd_udp_datagram *d, const nd_udp_addr *from, uint64_t now);
void conn_keep_alive(struct conn *c, uint64_t now); /* sets the time without traffic after which it sends a ping */
void conn_set_reply_deadline(struct conn *c, uint64_t now); /* after sending: sets dead_at if a packet is unanswered */
/* Ends the connection. Its slot is kept for a while to answer late packets. */
void conn_end(struct conn *c, int64_t why, const char *text, uint64_t now);
/* Ends the connection for the error that ngtcp2 gave. */
void conn_end_with_error(struct conn *c, int code, uint64_t now);
void conn_send_close(struct conn *c, const close_error *error, uint64_t now);
void derive_stateless_reset_token(const nd_quic *q, const ngtcp2_cid *cid, uint8_t *token);
void identity_release(struct identity *one);

/* quic_send.c */
int sender_queue_bytes(struct sender *s, const uint8_t *data, uint32_t len, bool borrowed);
void sender_acked(struct sender *s, uint64_t upto, uint64_t now);
void sender_free(struct sender *s);
void conn_transmit(struct conn *c, uint64_t now);
/* Returns when to look at the connection next. Call it after each conn_transmit but the last.
 *
 * ngtcp2 counts the bytes that it writes until it is told that they left, and then delays the next packet in proportion.
 * Near paths are not paced, so it is never told for them. If a near path becomes far, the first delay would cover all
 * that the path ever carried. After UNPACED_MAX bytes it therefore stays unpaced, limited by its congestion window. */
uint64_t conn_after_transmit(struct conn *c, uint64_t now);
bool conn_has_data(const struct conn *c); /* whether it has data that was never sent */
/* Starts path MTU discovery. */
void path_start_mtu_discovery(struct conn *c, uint64_t now);
void path_on_probe_result(struct conn *c, uint64_t size, bool arrived, uint64_t now);
#endif
