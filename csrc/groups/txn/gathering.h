/* gathering.h: decides how long the coordinator waits for the clients that it has just answered. Pure.
 *
 * In a round, each worker syncs the slices of one batch together with the locks of the next (batches.h). A client that
 * sends a transaction upon its reply misses the round that begins with that reply, so each transaction takes three
 * rounds. If the round waits for those clients, it takes two rounds and two waits, and a third of the syncs is saved.
 *
 * So a wait pays if it is shorter than half a sync. While the cores are contended, a longer one pays too, since it
 * leaves the core to others and saves CPU time. Waits are suspended if too few clients come back in time.
 */
#ifndef ND_GROUPS_TXN_GATHERING_H
#define ND_GROUPS_TXN_GATHERING_H
#include "base/nd.h"

#define GATHERING_US_MAX 2000        /* the longest wait */
#define GATHERING_SAMPLE 32          /* so many waits are judged together */
#define GATHERING_SUSPENDED_TICKS 10 /* for how long futile waits are suspended */

typedef struct gathering_totals { /* counters of the coordinator's worker */
    uint64_t appends, append_us, cpu_us, run_queue_us;
} gathering_totals;

typedef struct gathering {
    uint64_t until_us;         /* when the current wait ends; 0 if there is none */
    uint32_t missing;          /* transactions that it still expects */
    uint32_t limit_us;         /* of a wait; 0 until a sync was measured */
    uint32_t waits;            /* in the current sample */
    uint32_t expected, missed; /* their transactions, and those that came too late */
    uint32_t suspended_ticks;
    gathering_totals totals; /* as of the last tick */
} gathering;

void gathering_tick(gathering *g, const gathering_totals *now); /* sets the limit of later waits */
/* Begins a wait for so many transactions, unless one is under way or waits do not pay. Returns whether it did. */
bool gathering_begin(gathering *g, uint64_t now_us, uint32_t answered);
static inline void gathering_count_arrival(gathering *g) { g->missing -= g->missing > 0; }
/* Ends the wait if the clients are back or its time is over. Returns whether it did. */
bool gathering_try_end(gathering *g, uint64_t now_us);
#endif
