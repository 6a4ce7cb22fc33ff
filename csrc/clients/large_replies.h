/* large_replies.h: makes a large reply from another worker wait for the memory budget of its client's worker (budget.h).
 *
 * Each worker publishes how much of its budget is free. If the reply to a read does not fit, the serving worker withholds
 * it: it reports only the size, and parks the command with the client's later ones (window.h). When all earlier replies
 * have come, the client's worker waits for that much memory, reserves it, and lets the read run again.
 *
 * A read that has waited for the log, a lock or another node cannot run again, since later commands have passed it. Its
 * reply is refused on arrival if it does not fit.
 */
#ifndef ND_LARGE_REPLIES_H
#define ND_LARGE_REPLIES_H
#include "clients/conn.h"

/* At the serving worker: whether the client's worker has room for a reply of this size. */
bool large_reply_fits(const nd_engine *e, uint32_t worker, size_t size);

/* These run at the client's worker. */
void large_reply_on_withheld(nd_engine *e, conn *c, uint32_t worker, uint32_t seq, uint32_t size);
void large_reply_request_memory(nd_engine *e, conn *c);    /* call if large_reply_is_next */
void large_reply_end_wait(nd_engine *e, conn *c, slot *s); /* call when a slot with a `room` state is answered */

static inline bool large_reply_is_next(const conn *c)
{
    return __builtin_expect(c->head != c->tail && conn_slot_at(c, c->head)->room == ROOM_WANTED, 0);
}
#endif
