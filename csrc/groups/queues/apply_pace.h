/* apply_pace.h: keeps a follower's loop responsive while the entries that it applies wait for the disk. Pure.
 *
 * A follower starts to fetch an entry's rows when it appends the entry (parking.h). If the commit comes first, the loop
 * reads them itself, which is usually brief. But a follower with a colder cache than the majority gets ever more
 * entries in each turn, until its peers take it for dead. So once such entries take most of the loop's time, it pauses
 * them for a moment. For a while after that, each entry waits until its rows have been fetched.
 */
#ifndef ND_APPLY_PACE_H
#define ND_APPLY_PACE_H
#include "base/nd.h"

#define APPLY_EXCESS_US_MAX 50000
#define APPLY_PAUSE_US 5000
#define APPLY_WARY_US 1000000

typedef struct apply_pace { /* begins as zero */
    uint64_t excess_us;     /* by how much the recent time in these entries exceeds the time between them */
    uint64_t ended_us;      /* when the last one was applied */
    uint64_t paused_us;     /* when the last pause began */
} apply_pace;

/* Returns whether a pause begins. */
static inline bool apply_pace_record(apply_pace *p, uint64_t began_us, uint64_t ended_us)
{
    const uint64_t between_us = began_us - p->ended_us;
    p->excess_us = (p->excess_us > between_us ? p->excess_us - between_us : 0) + ended_us - began_us;
    p->ended_us = ended_us;
    if (p->excess_us <= APPLY_EXCESS_US_MAX)
        return false;
    *p = (apply_pace){.ended_us = ended_us, .paused_us = ended_us};
    return true;
}

static inline bool apply_pace_delays(const apply_pace *p, uint64_t now_us, bool is_fetching)
{
    return p->paused_us && now_us - p->paused_us < (is_fetching ? APPLY_WARY_US : APPLY_PAUSE_US);
}
#endif
