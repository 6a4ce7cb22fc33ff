/* waits.h: which of a worker's connections wait for room, in which queue, and the state that decides it. Pure.
 *
 * A connection that is in any queue is not read. It enters one only through wait_begin, and leaves only through
 * wait_end. It may be in several at once, but waits for at most one other worker. The header that is named beside each
 * queue decides when that happens. turn/wait_report.h measures the waits.
 */
#ifndef ND_WAITS_H
#define ND_WAITS_H
#include "engine/drain_rate.h"
#include "engine/timeouts.h"

enum wait_for {
    WAIT_ADMISSION,   /* clients/admission.h */
    WAIT_MEMORY,      /* clients/budget.h */
    WAIT_BACKLOG,     /* room in this worker's log or store: clients/backpressure.h */
    WAIT_SUBSCRIBERS, /* channels/publishers.h */
    WAIT_SIDECAR,     /* groups/engines/pacing.h */
    WAIT_WORKER,      /* plus the number of the worker that lacks room: clients/backpressure.h */
    WAIT_KINDS
};

typedef struct conn_waits { /* a connection's part; it begins as zero */
    uint8_t kinds;          /* a bit for each kind of queue that it is in */
    uint8_t worker;         /* with WAIT_WORKER */
    bool has_turn;          /* it has waited for admission, and may exceed its share */
    uint64_t admitted;      /* the cost of its commands in flight */
    uint64_t wanted;        /* with WAIT_ADMISSION, the cost of its next command */
    uint64_t ticket;        /* its place in the order of admission; 0 once it was admitted */
    struct conn_waits *next[WAIT_KINDS], *previous[WAIT_KINDS];
} conn_waits;

typedef struct conn_queue { /* oldest first */
    conn_waits *first, *last;
    uint32_t n;
} conn_queue;

typedef struct admission {
    uint64_t bytes, limit; /* the cost of the work in flight, and its limit */
    uint64_t measured;     /* the part of the limit that follows the rate of completions */
    uint64_t completed;    /* the cost of all completed work, of which the next three are earlier values */
    uint64_t completed_at_tick, completed_at_turn, completed_at_batch;
    uint64_t tick_us, batch_us, tickets;
    drain_rate drain;
    uint64_t reserve_full_at; /* the value of `completed` at which the reserve for lone commands is full again */
    uint64_t lifted_until_us; /* the limit does not apply until then */
    uint32_t latency_ms;      /* how long a write takes that waits for no other */
    uint32_t distance_ms;     /* the time that a write may spend between nodes, without any queue */
    uint32_t window_began_ms; /* `latency_ms` is the minimum since the window before this one began */
    uint32_t window_min_ms;   /* the minimum in this window */
    uint32_t active;          /* connections with work in flight */
    uint32_t contenders;      /* connections that were active or waiting when some were last resumed */
    bool eased;               /* work has completed since they were last checked */
} admission;

typedef struct wait_state {
    nd_timeouts timeouts;
    uint32_t cpu_lag_ms; /* clients/cpu_lag.h */
    admission admission;
    struct {
        uint64_t bytes;           /* memory used by all clients' buffers */
        bool eased;               /* memory was freed since the waiting clients were last checked */
        uint64_t moved_us;        /* when a client last finished with a large buffer */
        const conn_waits *exempt; /* it may exceed the budget, because waiting clients hold all of it */
    } budget;
    struct {
        uint64_t gather_max;         /* writes wait above this: gather_bytes_max, or half of it while any wait */
        uint64_t sealed_ms;          /* when the log was last ready for an append */
        uint64_t drained_ms;         /* when the store last had room, or a checkpoint made progress towards it */
        uint64_t store_writes;       /* nd_store_write_count at the last tick */
        uint64_t commits, commit_us; /* the applied batches, and their total time since their first writes */
        uint32_t rounds;             /* how often waiting writers were resumed; rotates who goes first */
        bool store_full;             /* writes that need space wait for a checkpoint */
        bool store_overflows;        /* the store went far beyond its limit, and is still full */
        bool has_overdue;            /* this tick has found a queued command that is past its deadline */
        bool late;                   /* the backlog or the store is full and stuck, so writes are refused */
    } backlog;
    struct {
        uint64_t moved_ms; /* when no receiver was last behind, or the backlog shrank */
        uint64_t backlog;  /* the largest backlog at the last check */
    } publishers;
    uint64_t polled_us;   /* when the sockets were last polled (clients/latency.h) */
    uint64_t poll_gap_us; /* the time between the last two polls */
    conn_queue queues[WAIT_WORKER + ND_WORKERS_MAX];
} wait_state;

static inline bool waits_for(const conn_waits *who, enum wait_for kind) { return who->kinds >> kind & 1; }
/* Whether the connection waits for room further on, which also holds up the commands that were admitted. */
static inline bool waits_downstream(const conn_waits *who) { return who->kinds >> WAIT_BACKLOG; }

/* Puts the connection at the end of the queue. In that for admission, it keeps its earlier place until it is admitted. */
void wait_begin(wait_state *w, conn_waits *who, uint32_t queue);
void wait_end(wait_state *w, conn_waits *who, enum wait_for kind); /* it must be in such a queue */
void wait_end_all(wait_state *w, conn_waits *who);
void wait_check_invariants(const wait_state *w); /* walks all queues */

static inline void wait_add_admitted(wait_state *w, conn_waits *who, uint32_t cost)
{
    w->admission.active += !who->admitted;
    w->admission.bytes += cost;
    who->admitted += cost;
    who->ticket = 0;
}

static inline void wait_remove_admitted(wait_state *w, conn_waits *who, uint32_t cost)
{
    ND_ASSERT(cost <= who->admitted && who->admitted <= w->admission.bytes);
    w->admission.bytes -= cost;
    who->admitted -= cost;
    w->admission.active -= !who->admitted;
    w->admission.eased = true;
}
#endif
