/* admission.h: admits the work that can finish soon, and leaves the rest in the clients' sockets.
 *
 * A write counts from its dispatch to its reply, at the client's worker, and so do the commands behind it. The rate of
 * replies thus reflects whatever is slowest: a disk, a link, the coordinator or a CPU. The limit on work in flight is
 * a minimum plus what completes in a short time. Queues further on stay short, and need not refuse anything. The minimum
 * leaves room for bursts, and shrinks where it would take long to drain (engine/drain_rate.h).
 * The time that a write needs without any queue, for its sync and the distance between nodes, is allowed in addition.
 *
 * A connection may always use an equal share of the limit, and send one small command. Beyond that, connections take
 * turns as room appears, in batches. A round of turns can take seconds, so a part of the throughput is reserved for
 * commands of medium size from connections with nothing in flight.
 *
 * A command that waits here has no deadline. So when admitted work stalls, the limit is lifted for a while: the waiting
 * commands then either run or get their errors, within the limits on memory (backpressure.h). While a worker
 * lacks CPU time (cpu_lag.h), the limit stays in force and its minimum shrinks.
 */
#ifndef ND_ADMISSION_H
#define ND_ADMISSION_H
#include "clients/conn.h"

/* The cost of a command is its size, plus these bytes for its handling. */
#define ADMISSION_COMMAND_BYTES 64
#define ADMISSION_SCRIPT_BYTES 512
/* In a cluster, reads count too, with the size of the connection's recent replies. This is the first estimate. */
#define ADMISSION_REPLY_BYTES 8192

static inline bool admission_is_contended(const nd_engine *e)
{
    return __builtin_expect(e->waits.admission.bytes >= e->waits.admission.limit || e->waits.queues[WAIT_ADMISSION].n,
                            0);
}

/* Decides on the connection's next command, under contention. If it returns false, the connection is not served until
 * its turn comes. */
bool admission_request(wait_state *w, conn_waits *who, size_t cost);
/* Charges c->uncharged to the connection's newest slot. */
void admission_charge(nd_engine *e, conn *c);
void admission_release(nd_engine *e, conn *c, slot *s);                      /* the unanswered slot no longer counts */
void admission_complete(nd_engine *e, conn *c, slot *s, size_t reply_bytes); /* the same, because its reply has come */
/* Takes the time of a write that was admitted while nothing else was in flight. */
void admission_record_latency(admission *a, uint32_t now_ms, uint32_t took_ms, bool was_joined);
/* Whether the waiting connections may resume. They do so together, so that they share appends and packets. */
bool admission_is_batch_due(const admission *a, uint64_t now_us);
void admission_lift_limit(nd_engine *e);
void admission_resume_waiting(nd_engine *e); /* call at the end of each turn */
void admission_update_limit(nd_engine *e);   /* call at the start, and about every 100 ms */
#endif
