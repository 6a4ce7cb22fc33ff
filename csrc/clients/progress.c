/* progress.c: see progress.h. */
#include "clients/progress.h"

#include "clients/window.h"

void progress_restart_deadline(nd_engine *e, const dest *to, uint8_t notice)
{
    const uint32_t start_ms = (uint32_t)progress_start_ms(e, notice);
    if (to->conn & CONN_CALL) {
        for (uint32_t i = 0; i < e->calls_n; i++)
            if (e->calls[i].token == (to->conn & ~CONN_CALL))
                e->calls[i].start_ms = start_ms;
        return;
    }
    conn *c = e->conns[to->conn];
    if (!c || c->origin.gen != to->gen || !conn_slot_is_pending(c, to->seq))
        return;
    const uint32_t owner = c->slots[to->seq & (c->slots_cap - 1)].peer;
    if (owner)
        window_add_unacknowledged(e, c, owner - 1, 1);
    for (uint32_t q = to->seq; q != c->tail; q++) {
        slot *s = &c->slots[q & (c->slots_cap - 1)];
        if (s->state == SLOT_PENDING && s->peer == owner)
            s->start_ms = start_ms;
    }
}
