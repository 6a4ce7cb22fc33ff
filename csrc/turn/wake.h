/* wake.h: runs a worker's whole turn in one call, as long as nothing unusual happens.
 *
 * A turn reads the lanes, the disk and the clients, applies what is committed, starts the next append and sends the
 * replies. It handles client commands, including forwarded ones (groups/queues/forward.h), Raft bundles (groups/raft_bundle.h)
 * and ordinary appends. It leaves everything else untouched and reports it in the returned bits.
 *
 * Python lends the log while only records wait there (RaftLog.lend), and takes it back before it uses it, so only one of
 * them runs the log at a time. The log is lent in one of two states: raft/fast_path.h runs the groups, which have
 * members elsewhere, or every group is alone, as on a single node, and a durable entry is committed.
 *
 * Only `reap_append` learns that an append is durable. Nothing that depends on the append leaves before that: no
 * response to a leader, no commit and no reply.
 */
#ifndef ND_WAKE_H
#define ND_WAKE_H
#include "base/clock.h"
#include "net/carrier.h"
#include "raft/fast_path.h"
#include "turn/turn.h"
#include "wal/wal_index.h"
#include "wal/walio.h"

/* cffi:begin */
/* The descriptors that are readable. */
#define ND_WAKE_LANES 1
#define ND_WAKE_CLIENTS 2
#define ND_WAKE_BELL 4 /* the rings between processes; always watched with ND_WAKE_EDGE */
#define ND_WAKE_DISK 8
#define ND_WAKE_LOOP 16 /* those of Python's event loop */
#define ND_WAKE_EDGE 32 /* for nd_wake_watch_fd: each signal counts once, and nobody reads the descriptor */

/* Result bits, in addition to ND_TURN_*. */
#define ND_WAKE_BACK 256        /* Python must take the log back, and continue with the waiting records */
#define ND_WAKE_LEFT 512        /* nd_wake_next_unhandled has messages; implies ND_WAKE_BACK */
#define ND_WAKE_TOLD 1024       /* nd_wake_unhandled_events has lane events, or a timer of the lanes is due */
#define ND_WAKE_COMMITTED 2048  /* entries were applied */
#define ND_WAKE_UNDONE 4096     /* nothing was done: the log is not lent, or Python must check the clocks */
#define ND_WAKE_CHECKPOINT 8192 /* a checkpoint may be due: the changed rows are at their bound, or a segment is full */

typedef struct nd_wake nd_wake;

/* The log's state, which passes between Python and C. */
typedef struct nd_wake_log {
    uint64_t turn, flying, durable; /* the newest turn that is open, submitted, durable */
    uint64_t segment;               /* the segment being written */
    uint32_t busy;                  /* an append is in flight */
    /* Records that wait for the next append. C's stay valid until the log is lent again. Python must keep the payloads
     * of its own until `flying` has changed. */
    uint32_t n;
    nd_wal_rec *recs;
    const uint64_t *terms; /* by group, borrowed, if every group is alone; else NULL, and the next two are unused */
    uint64_t *ends;        /* last index by group, borrowed */
    /* How many of nd_engine_sealed_records are not durable: in flight if `busy`, else too large for this path. */
    uint32_t proposed;
} nd_wake_log;

/* A message for Python: the fast path did not take it, or could not send it. */
typedef struct nd_wake_message {
    uint32_t member, stream, type;
    uint32_t came;      /* 1 for a received message, which is either a Raft bundle or malformed */
    uint32_t numbers_n; /* for a received bundle: the indexes of the messages that are left */
    const uint32_t *numbers;
    const uint8_t *body; /* a bundle; or one nd_fast_path_msg alone, whose entries are in the log's files only */
    uint64_t len;
    uint32_t alone;
} nd_wake_message;

/* Called when a turn leaves work for Python. `what` has the readable descriptors, and `bits` is nd_wake_run's
 * result. */
typedef void (*nd_wake_rest)(void *owner, uint32_t what, int32_t bits);

/* All arguments must outlive the result. `last` has each group's highest appended index. Returns NULL if memory is
 * out. */
nd_wake *nd_wake_new(nd_engine *e, nd_fast_path *s, nd_walio *io, nd_wal_index *wal_index, uint64_t *last);
void nd_wake_free(nd_wake *w);
void nd_wake_set_transport(nd_wake *w, nd_carrier *carrier); /* borrowed; without an endpoint there are no lanes */
void nd_wake_set_lane(nd_wake *w, uint32_t member, nd_lane *lane); /* sets the member's lane; NULL removes it */
/* Sets whether Python has queued messages for other nodes. If so, C sends none ahead of them, and reports new ones
 * with ND_TURN_REMOTE. */
void nd_wake_set_messages_queued(nd_wake *w, uint32_t waits);
void nd_wake_lend_log(nd_wake *w, const nd_wake_log *log);
void nd_wake_reclaim_log(nd_wake *w, nd_wake_log *log);
/* Adds fd to the engine's epoll set. `what` is the descriptor's ND_WAKE_* bit. Returns 0 or -errno. */
int nd_wake_watch_fd(nd_wake *w, int fd, uint32_t what);
void nd_wake_set_callback(nd_wake *w, nd_time *time, nd_wake_rest rest, void *owner); /* borrowed */
void nd_wake_report_commits(nd_wake *w, uint32_t commits); /* whether applied entries alone cause a call of `rest` */
/* Runs one or a few turns for what is readable now, and calls `rest` if work is left. */
void nd_wake_on_readable(nd_wake *w);
int nd_wake_busy(const nd_wake *w); /* while it is lent: an append is in flight */
/* Runs a turn while the log is lent. `time_ms` judges expiry. Returns result bits, or a fatal -errno. */
int nd_wake_run(nd_wake *w, uint32_t what, uint64_t now_us, uint64_t time_ms);
int nd_wake_next_unhandled(nd_wake *w, nd_wake_message *out); /* 1 = *out filled, good until the next run; 0 = none */
/* Returns the lane events that are left for Python. They are valid until the lanes are read again. */
const nd_quic_event *nd_wake_unhandled_events(const nd_wake *w, uint32_t *n);
/* cffi:end */

uint32_t nd_wake_wait(nd_wake *w, int timeout_ms);  /* returns the readable descriptors, for the next function */
bool nd_wake_run_ready(nd_wake *w, uint32_t ready); /* as nd_wake_on_readable; true if Python's loop may have work */
#endif
