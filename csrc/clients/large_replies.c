/* large_replies.c: see large_replies.h. */
#include "clients/large_replies.h"

#include "clients/backpressure.h"
#include "clients/budget.h"
#include "clients/window.h"

bool large_reply_fits(const nd_engine *e, uint32_t worker, size_t size)
{
    if (!e->node)
        return true;
    const uint64_t room = __atomic_load_n(&nd_shm_metrics(e->node, worker + 1)->client_room, __ATOMIC_RELAXED);
    const uint64_t unsent = e->backpressure[worker].behind + nd_ringset_queued_bytes(e->rings, worker + 1);
    return unsent + size <= room / (e->cfg.workers - 1);
}

void large_reply_on_withheld(nd_engine *e, conn *c, uint32_t worker, uint32_t seq, uint32_t size)
{
    if (!conn_slot_is_pending(c, seq)) { /* it has timed out, but later commands wait behind it */
        window_grant_room(e, c, worker);
        return;
    }
    slot *s = conn_slot_at(c, seq);
    s->room = ROOM_WANTED;
    s->u.request.withheld_bytes = size;
    conn_resume(e, c);
}

void large_reply_request_memory(nd_engine *e, conn *c)
{
    slot *s = conn_slot_at(c, c->head);
    const int answer =
        waits_for(&c->wait, WAIT_MEMORY) ? BUDGET_WAIT : budget_request_memory(e, c, s->u.request.withheld_bytes, true);
    if (answer == BUDGET_NO) {
        const dest to = {.conn = c->idx, .gen = c->origin.gen, .seq = c->head, .src = SRC_LOCAL};
        deliver_error(e, &to, e->texts[ND_TEXT_OVERLOAD]);
    } else if (answer == BUDGET_YES) {
        s->room = ROOM_GRANTED;
        c->reserved = s->u.request.withheld_bytes;
        budget_update_conn_memory(e, c);
        window_grant_room(e, c, s->peer - 1u);
    }
}

void large_reply_end_wait(nd_engine *e, conn *c, slot *s)
{
    if (s->room == ROOM_WANTED)
        window_grant_room(e, c, s->peer - 1u);
    if (s == conn_slot_at(c, c->head))
        c->reserved = 0;
    s->room = ROOM_UNCHECKED;
}
