/* closed.h: tracks the time up to which a follower's replica is complete, so that it can serve stale reads. Pure.
 *
 * The follower sends the leader a request, and records the time. The reply names the last entry that the leader had
 * applied while no other node could lead, so it covers every write acknowledged before the request. A follower that has
 * applied this entry has all those writes. Only the follower's own clock is used, so clock skew does not matter.
 */
#ifndef ND_CLOSED_H
#define ND_CLOSED_H
#include "base/nd.h"

#define ND_CLOSED_MARKS 4

typedef struct nd_closed_mark {
    uint64_t asked_us, index;
    int64_t now_ms; /* the leader's time for deciding expiry */
} nd_closed_mark;

typedef struct nd_closed { /* one per group */
    uint32_t n;
    nd_closed_mark marks[ND_CLOSED_MARKS]; /* oldest first; the first may already be reached */
} nd_closed;

/* Records the leader's reply. One to an older request than the newest known is ignored. */
void nd_closed_timestamp_add(nd_closed *c, uint64_t applied, const nd_closed_mark *mark);
/* Returns the newest mark at or below the applied index, or NULL. */
const nd_closed_mark *nd_closed_timestamp_latest_applied(nd_closed *c, uint64_t applied);
#endif
