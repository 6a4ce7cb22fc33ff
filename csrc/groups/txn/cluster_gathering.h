/* cluster_gathering.h: decides whether the coordinator of a cluster gathers unrelated transactions into common batches,
 * as that of a single node always does (coordinator/batches.h, gathering.h). Pure.
 *
 * Common batches save up to half of the CPU time, but their members all wait for the slowest node among them. So a
 * cluster gathers only while many transactions are under way and the coordinator's worker is short of CPU time. It
 * pauses after a batch that took very long, and when gathering has left the worker idle and lowered the rate.
 */
#ifndef ND_GROUPS_TXN_CLUSTER_GATHERING_H
#define ND_GROUPS_TXN_CLUSTER_GATHERING_H
#include "base/nd.h"

#define CLUSTER_GATHERING_MEMBERS_MIN 16
#define CLUSTER_GATHERING_TICKS 10       /* it goes on for so long after the worker was last busy */
#define CLUSTER_GATHERING_PAUSE_TICKS 30 /* after it has lowered the rate */
#define CLUSTER_GATHERING_SLOW_PAUSES 4  /* after a slow batch, it pauses for so many times that batch's duration */

typedef struct cluster_gathering { /* zeros are the initial state */
    uint64_t begun, ended;         /* counts of transactions, which the caller raises */
    uint32_t ticks_left, paused_ticks;
    uint64_t paused_until_ms;
    uint64_t separate_per_s; /* the rate of transactions in the last tick without gathering */
    struct {
        uint64_t at_us, busy_us, ended;
        bool was_crowded;
    } last_tick;
} cluster_gathering;

/* `busy_us` is cumulative: the time in which the worker ran, or waited for a core. */
void cluster_gathering_tick(cluster_gathering *g, uint64_t now_us, uint64_t busy_us);
void cluster_gathering_note_slow_batch(cluster_gathering *g, uint64_t now_ms, uint64_t took_ms);
bool cluster_gathering_is_on(const cluster_gathering *g, uint64_t now_ms);
#endif
