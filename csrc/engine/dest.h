/* dest.h: the source of a command: where its reply goes, and what its client has under way. */
#ifndef ND_DEST_H
#define ND_DEST_H
#include "engine/buffers.h"

#define SRC_LOCAL 0       /* a connection of this worker; 1..workers: a connection of worker src - 1 */
#define SRC_REMOTE 0x8000 /* flag in dest.src for a command from another node; the low bits index e->remotes */
#define CONN_CALL \
    0x80000000u /* in place of a connection: a call, made by Python if seq is 0; the low bits are its token */

#define STALE_UNIT_MS 10

/* Where a reply goes. */
typedef struct dest {
    uint32_t conn, gen, seq;
    uint16_t src;
    uint8_t resp;
    bool tls;     /* the client's connection speaks TLS */
    bool patient; /* the client cannot follow MOVED, so its commands are forwarded to the leader */
    bool is_read; /* another node has forwarded it, and may send it again even if it has run */
    union {
        uint16_t stale; /* allowed staleness of reads, in STALE_UNIT_MS; 0 = none */
        uint16_t end;   /* for a command on a whole group: the group's end as the sender knows it; 0 = any */
    };
    uint32_t start_ms; /* when its deadline began (clients/progress.h); 0 until a worker's own request first waits */
    uint32_t term;     /* with a `tag`: the low bits of the only term in which it may be logged */
    uint64_t tag; /* only for a write of another node that gets a receipt (groups/queues/questions.h); otherwise 0 */
} dest;

/* How long a command has been waiting for rows from disk (groups/queues/parking.h). */
typedef struct fetch_progress {
    bool waits;                  /* a disk fetch for the command is in progress */
    uint32_t rounds;             /* fetches so far */
    uint64_t stamp;              /* timestamp of the command's trial runs */
    uint64_t began_ns, spent_ns; /* start of the current probe, and time of the earlier ones */
} fetch_progress;

/* Whether the client's worker has memory for a large reply (clients/large_replies.h). */
enum reply_room { ROOM_UNCHECKED, ROOM_WANTED, ROOM_GRANTED };

/* One source of commands: a connection here, one of a peer, or a worker of another node. */
typedef struct origin {
    uint32_t gen;
    uint32_t pending;    /* commands in batches */
    uint32_t waiting;    /* a peer's commands that wait for room */
    uint32_t oldest_seq; /* with has_oldest: the command whose reply a peer's client needs first (window.c) */
    bool has_oldest;
    uint64_t promised;   /* upper bound on the pending commands' reply bytes (window.c); cleared when none is left */
    uint64_t planned_ns; /* estimated time of the pending commands (turn_time.h); cleared likewise */
    uint64_t spent_ns;   /* measured time of a peer's connection since it last had to wait for another turn */
    uint64_t owed;       /* reply bytes that a peer's client has not read yet */
    bytes parked;        /* commands that wait until the client reads its replies, from parked_at on */
    size_t parked_at;
    uint64_t moved_ms;    /* when a command of a peer's client last made progress (clients/progress.h) */
    fetch_progress fetch; /* disk fetch for its next command, which blocks all later ones */
    enum reply_room room; /* for its next command, likewise */
} origin;
#endif
