/* progress.c: see progress.h. */
#include "clients/progress.h"

#include "base/serial.h"
#include "clients/admission.h"
#include "clients/window.h"

#define NOTICE_INTERVAL_MS_MAX 250 /* notices also keep the coordinator from repeating its requests */

void progress_send(nd_engine *e, const dest *to, uint8_t notice)
{
    if (to->start_ms && !deadline_is_overdue(e, to))
        renewals_record(&e->renewals, to, (uint32_t)progress_start_ms(e, notice));
    deliver_reply(e, to, &notice, 1);
}

bool progress_restart_wait(nd_engine *e, uint32_t *start_ms, uint64_t moved_ms)
{
    const uint64_t now_ms = progress_now_ms(e);
    const int64_t waited_ms = serial_distance((uint32_t)now_ms, *start_ms); /* at most a deadline ago */
    const nd_timeouts *timeouts = &e->waits.timeouts;
    if (waited_ms < timeouts->notice_ms && waited_ms < NOTICE_INTERVAL_MS_MAX)
        return false;
    e->waits.backlog.has_overdue |= waited_ms >= timeouts->command_ms;
    /* Near the deadline, the notice might arrive after the client has had its error and gone on. */
    if (moved_ms + (uint64_t)waited_ms <= now_ms || waited_ms >= timeouts->last_notice_ms)
        return false;
    *start_ms = (uint32_t)now_ms;
    return true;
}

void deadline_renew(nd_engine *e, const dest *to, uint64_t moved_ms)
{
    if (progress_restart_wait(e, &(uint32_t){deadline_start_ms(e, to)}, moved_ms) && !deadline_is_overdue(e, to))
        progress_send(e, to, PROGRESS_MADE);
}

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
    slot *s = conn_slot_at(c, to->seq);
    s->start_ms = start_ms;
    if (s->peer)
        window_add_unacknowledged(e, c, s->peer - 1u, 1);
    if (notice == PROGRESS_SLOW) /* it may take minutes, in which others need the room */
        admission_release(e, c, s);
}
