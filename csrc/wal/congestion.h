/* congestion.h: decides from the times of writes whether the workers' appends queue at the disk. Pure.
 *
 * They queue if a write takes clearly longer beside others than it does alone. A disk that is fast, or slow but parallel,
 * gains nothing from the journal. Using the journal ends the queue, so it is left now and then to measure again.
 * Workers that wait for a CPU look like a queue too, so the journal is also left when its appends take longer.
 * All workers update one struct without a lock; a lost update only delays a decision. Zeros are the initial state.
 */
#ifndef ND_CONGESTION_H
#define ND_CONGESTION_H
#include "base/nd.h"

#define ND_CONGESTION_SLOW_US 500 /* a shorter wait never counts as queueing */

typedef struct nd_congestion {
    _Atomic uint64_t lone_ns; /* the time of a write that has the disk nearly to itself */
    _Atomic int32_t evidence; /* rises with appends that queued, and falls with the others */
    _Atomic int32_t batches;  /* the journal is used for this many more batches */
    _Atomic int32_t sharing;  /* positive while one of the last few batches had several appends */
    /* Moving averages of the time until a worker sees a small append durable. */
    _Atomic uint64_t direct_ns, journal_ns;
} nd_congestion;

/* Records a small append that a worker wrote itself. `others` writes were in flight when it began. */
void nd_congestion_on_append(nd_congestion *c, uint64_t us, uint32_t others);
void nd_congestion_on_batch(nd_congestion *c, uint64_t us, uint32_t others, uint32_t appends);
void nd_congestion_on_durable(nd_congestion *c, uint64_t us, bool by_journal);
static inline bool nd_congestion_wants_journal(const nd_congestion *c) { return c->batches > 0; }
#endif
