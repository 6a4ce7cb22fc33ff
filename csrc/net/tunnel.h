/* tunnel.h: carries a UDP socket's datagrams for one peer over a TCP connection too, for networks that drop UDP.
 *
 * Each datagram follows its length, a little-endian u16. An empty one says that its sender receives the peer's UDP.
 * A probe is a datagram of zeros, of the size that QUIC needs. Only probes count as a peer's UDP.
 * Nothing waits: a datagram that the connection has no room for is lost, as on any network. This is in C because turns
 * send and receive without Python. nodedb_node/transport/tunnels.py opens and closes the connections.
 */
#ifndef ND_TUNNEL_H
#define ND_TUNNEL_H
#include "net/udp.h"

/* cffi:begin */
#define ND_TUNNEL_BUFFER_BYTES 131072 /* room for the largest datagram behind a partial one */

typedef struct nd_tunnel {
    struct nd_tunnel *next;
    nd_udp_addr peer;
    int fd, epoll;
    bool broken;                    /* the connection has ended, and is no longer watched */
    bool hears_udp, peer_hears_udp; /* the owner may clear these */
    uint32_t in_len, in_delivered, out_len;
    uint8_t in[ND_TUNNEL_BUFFER_BYTES], out[ND_TUNNEL_BUFFER_BYTES];
} nd_tunnel;

/* Adds a zeroed tunnel on a connected socket of u's family, and has `epoll` watch it. All three are borrowed until
 * nd_tunnel_detach, which must not be called while received datagrams are in use. Returns 0 or -errno. */
int nd_tunnel_attach(nd_udp *u, nd_tunnel *t, int fd, int epoll);
void nd_tunnel_detach(nd_udp *u, nd_tunnel *t);
void nd_tunnel_confirm_udp(nd_tunnel *t);                /* sends the empty datagram */
void nd_tunnel_probe_udp(nd_udp *u, const nd_tunnel *t); /* sends a probe by UDP and by the tunnel */
/* cffi:end */

/* ---- between udp.c and tunnel.c ---- */

nd_tunnel **nd_udp_tunnels(nd_udp *u);
nd_tunnel *nd_tunnel_find(nd_tunnel *first, const nd_udp_addr *peer); /* NULL unless it has a working one */
/* Notes a datagram that the peer has sent by UDP. Returns whether it is a probe, which the caller drops. */
bool nd_tunnel_on_udp(nd_tunnel *t, const uint8_t *data, uint32_t len);
void nd_tunnel_send(nd_tunnel *t, const uint8_t *data, uint32_t len, uint32_t segment);
/* Reads what has come, and returns the number of datagrams. Those beyond `room` are lost. */
uint32_t nd_tunnel_receive(nd_tunnel *t, nd_udp_datagram *out, uint32_t room, uint32_t sender);
#endif
