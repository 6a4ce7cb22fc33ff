/* cluster_gathering.h: decides whether the coordinator of a cluster gathers unrelated transactions into common batches,
 * as that of a single node always does (coordinator/batches.h, gathering.h). Pure.
 *
 * Common batches save up to half of the CPU time, but their members all wait for the slowest node among them. So a
 * cluster gathers only while many transactions are under way and the coordinator's worker is short of CPU time.
 *
 * That worker may be busy with other commands, so the rate decides whether gathering goes on. It is measured in
 * periods, which count only the time in which transactions are under way. Gathering begins after a period without it,
 * and pauses when it has fallen behind that period's rate. The pause is so long that the loss stays below 5 % of all
 * transactions. A batch that took very long pauses it at once.
 */
#ifndef ND_GROUPS_TXN_CLUSTER_GATHERING_H
#define ND_GROUPS_TXN_CLUSTER_GATHERING_H
#include "base/nd.h"

#define CLUSTER_GATHERING_MEMBERS_MIN 16
#define CLUSTER_GATHERING_TICKS 10      /* it goes on for so long after the worker was last busy */
#define CLUSTER_GATHERING_PERIODS 50    /* then the rate without it is measured again */
#define CLUSTER_GATHERING_SLOW_PAUSES 4 /* after a slow batch, it pauses for so many times that batch's duration */

typedef struct cluster_gathering { /* zeros are the initial state */
    uint32_t members;              /* transactions under way */
    uint64_t counted_us;           /* the period has the time up to this one */
    struct {
        uint64_t us, ended;
        bool was_crowded;
    } period;
    struct {
        uint64_t at_us, busy_us;
    } last_tick;
    uint32_t busy_ticks_left;
    uint32_t periods_left; /* of gathering; 0 while transactions start separately */
    uint32_t paused_periods;
    uint64_t paused_until_ms;
    int64_t separate_per_s; /* the rate in the last period without gathering */
    int64_t deficit_per_s;  /* the sum of what the later periods lacked of that rate; negative after a gain */
} cluster_gathering;

void cluster_gathering_count_begin(cluster_gathering *g, uint64_t now_us);
void cluster_gathering_count_end(cluster_gathering *g, uint64_t now_us);
/* `busy_us` is cumulative: the time in which the worker ran, or waited for a core. */
void cluster_gathering_tick(cluster_gathering *g, uint64_t now_us, uint64_t busy_us);
void cluster_gathering_note_slow_batch(cluster_gathering *g, uint64_t now_ms, uint64_t took_ms);
bool cluster_gathering_is_on(const cluster_gathering *g, uint64_t now_ms);
#endif
