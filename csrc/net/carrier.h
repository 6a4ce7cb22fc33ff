/* carrier.h: the lanes' transport (quic.h) as a table of functions, for code that is built without ngtcp2.
 *
 * A lane's state is shared by its owner (transport/lane.py) and the worker's turn (turn/wake.h), since both write to
 * it.
 */
#ifndef ND_CARRIER_H
#define ND_CARRIER_H
#include "base/nd.h"

/* cffi:begin */
enum {
    /* The handshake is done, but the peer is not admitted yet. data: its certificates, each as u32 length and DER;
     * code: 1 = it dialled; stream: the number of the identity that we presented. */
    ND_QUIC_OPEN = 1,
    ND_QUIC_FRAMES, /* data: whole frames of one stream, or pieces of an oversized one */
    /* Data was acknowledged. Reported once after nd_quic_backlog or nd_quic_acked found unacknowledged data, or after a
     * borrowed write. */
    ND_QUIC_ACKED,
    ND_QUIC_FLOOD, /* the peer used an unknown stream, or ended or reset one */
    ND_QUIC_CLOSED /* code: the peer's application code, or -1; data: the reason as text */
};
typedef struct nd_quic nd_quic;

typedef struct nd_quic_event {
    uint32_t conn, kind, stream, len;
    const uint8_t *data;
    int64_t code;
} nd_quic_event;

typedef struct nd_stream_bytes { /* all zero if the connection is gone */
    uint64_t written, acked;
    uint64_t received, delivered; /* bytes are delivered once their frame is complete */
} nd_stream_bytes;

typedef struct nd_carrier {
    nd_quic *endpoint;
    int (*read)(nd_quic *endpoint, nd_quic_event *events, uint32_t max);
    int64_t (*write)(nd_quic *endpoint, uint32_t conn, uint32_t stream, const uint8_t *data, uint32_t len,
                     int borrowed);
    uint64_t (*send)(nd_quic *endpoint);
    int32_t timer;       /* a timerfd that fires when it is time to read and send */
    uint64_t armed, own; /* the timer's expiry, and the owner's own deadline, in ns on send's clock */
    uint64_t frames_in, bytes_in, frames_out, bytes_out; /* traffic that bypassed the owner */
    /* Like nd_quic_backlog, it asks for the event ND_QUIC_ACKED. */
    nd_stream_bytes (*count_bytes)(nd_quic *endpoint, uint32_t conn, uint32_t stream);
} nd_carrier;
int nd_carrier_deadline_passed(const nd_carrier *c); /* whether the owner's deadline has passed */
/* Whether the timer has expired. After a stall, read before sending, or live peers would be taken for dead. */
int nd_carrier_timer_expired(const nd_carrier *c);
void nd_carrier_arm_timer(nd_carrier *c, uint64_t due); /* `due` is the result of send */

/* A lane's state for each traffic class except bulk. */
typedef struct nd_lane {
    uint32_t conn;   /* the connection in use; 0 = there is none */
    uint32_t begun;  /* bitmap of the classes with a partly received message */
    int64_t room[3]; /* bytes that may be written at once, as far as is known; 0 while others wait */
} nd_lane;
/* cffi:end */
#endif
