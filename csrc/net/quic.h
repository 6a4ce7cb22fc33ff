/* quic.h: QUIC connections of lanes on ngtcp2 and GnuTLS: one UDP socket, many connections, two calls per turn.
 *
 * nd_quic_read receives datagrams and returns events; between it and nd_quic_send, which sends all that is due, the
 * owner verifies peers, replies and writes. Four one-way streams in each direction, one for each class of
 * csrc/net/frame.h. Whole frames are returned in place, valid until the next nd_quic_read; the credit for them goes to
 * the peer only then. Bytes of a stream come after nd_quic_admit_peer, so the owner has verified the peer's certificates
 * before. Until then a peer can make this keep one handshake's state and what came in the same turn, no more. One
 * thread. An extension of its own: it is built where ngtcp2 is.
 */
#ifndef ND_QUIC_H
#define ND_QUIC_H
#include "net/carrier.h"
#include "net/udp.h"

/* cffi:begin */
#define ND_QUIC_STREAMS 4
#define ND_QUIC_CONNS_MAX 4096
#define ND_QUIC_HANDSHAKES_MAX 256 /* limit on concurrent incoming handshakes, and on queued first datagrams */
#define ND_QUIC_HANDSHAKES_TURN 8  /* handshakes begun per turn; one costs as much as a hundred datagrams */
#define ND_QUIC_DATAGRAM_MIN 1200  /* the size that every path carries */
#define ND_QUIC_DATAGRAM_MAX 8900  /* the largest size that MTU discovery tries */

typedef struct nd_quic_stats {
    uint64_t handshakes;      /* completed */
    uint64_t handshakes_late; /* timed out */
    uint64_t strangers;       /* datagrams that belong to no connection */
    uint64_t resets_in, resets_out;
    uint64_t holes;        /* times that a path's MTU shrank */
    uint64_t lost_packets; /* only those with stream data */
    uint32_t handshaking;  /* incoming handshakes in progress */
    uint32_t waiting;      /* first datagrams of new peers in the queue */
} nd_quic_stats;

typedef struct nd_quic_conn_stats {
    uint64_t rtt_ns, window, in_flight;
    uint64_t min_rtt_ns;                  /* 0 = not measured */
    uint64_t datagrams_out, datagrams_in; /* without the MTU probes that were sent */
    uint64_t stalled_ns;                  /* the longest wait of a stream for an acknowledgement */
    uint32_t datagram_bytes;              /* the datagram size currently in use */
    nd_udp_addr remote;
} nd_quic_conn_stats;

/* Opens an endpoint. fd and udp: a bound socket, borrowed until close. secret: 32 bytes for reset tokens, the same in
 * the node's next start. limits: the largest body of a frame by stream. 0 or -errno. */
int nd_quic_open(int fd, nd_udp *udp, const char *alpn, const uint8_t *secret, const uint32_t *limits, nd_quic **out);
void nd_quic_close(nd_quic *q); /* does not notify the peers */
void nd_quic_as_carrier(nd_quic *q, nd_carrier *out);
/* Sets the PEM certificates and key for later handshakes. `demand` requests the peer's certificate. Returns the
 * identity's number, or -EINVAL or -ENOMEM without changing anything. */
int nd_quic_set_identity(nd_quic *q, const char *certificates, const char *key, int demand);
/* Connects to a numeric host. Returns the connection's number, or 0 if the table is full or the address is invalid. */
uint32_t nd_quic_dial(nd_quic *q, const char *host, uint16_t port);
void nd_quic_admit_peer(nd_quic *q, uint32_t conn);
/* A quiet connection is pinged after 5 s without traffic instead of 0.3 s, if the peer's idle limit allows that. After it has sent on a stream
 * other than the first, the pause begins at 0.3 s again and doubles. */
void nd_quic_set_slow_keepalive(nd_quic *q, uint32_t conn, int quiet);
void nd_quic_set_peer_timeout(nd_quic *q, uint64_t ns); /* raises the time after which a silent peer counts as dead */
/* Queues bytes on a stream. `borrowed` bytes must stay valid until nd_quic_acked covers them; others are copied.
 * Returns their end offset in the stream, -ENOTCONN or -ENOMEM. */
int64_t nd_quic_write(nd_quic *q, uint32_t conn, uint32_t stream, const uint8_t *data, uint32_t len, int borrowed);
uint64_t nd_quic_acked(nd_quic *q, uint32_t conn, uint32_t stream);
/* Returns the bytes written but not yet acknowledged. */
uint64_t nd_quic_backlog(nd_quic *q, uint32_t conn, uint32_t stream);
/* Ends the connection; what was written goes first. No event follows. */
void nd_quic_close_connection(nd_quic *q, uint32_t conn, uint64_t code, const char *text);
/* Receives datagrams. Returns the number of events, or -errno if the socket is broken. */
int nd_quic_read(nd_quic *q, nd_quic_event *events, uint32_t max);
/* Receives datagrams and handles timers, but keeps all events for the next nd_quic_read; those of the last one stay
 * valid. For an owner that is too busy to take any. The peers' credit bounds what is kept. 0 or -errno. */
int nd_quic_receive(nd_quic *q);
/* Sends all that is due. Returns when to call nd_quic_read next, in ns on CLOCK_MONOTONIC; 0 = at once. */
uint64_t nd_quic_send(nd_quic *q);
void nd_quic_stats_get(const nd_quic *q, nd_quic_stats *out);
int nd_quic_conn_stats_get(nd_quic *q, uint32_t conn, nd_quic_conn_stats *out); /* 0 or -ENOTCONN */
/* cffi:end */
#endif
