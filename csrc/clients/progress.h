/* progress.h: the deadline of a command measures a lack of progress.
 *
 * The client's worker fails a command that it has heard nothing of for deadline_ms. Every queue in which a command can
 * wait records when it last moved, and calls deadline_renew for its commands at each tick and as they leave. That sends
 * a notice to those that have waited for a while, if the queue has moved meanwhile. Commands that finish soon cost none.
 *
 * A request has one deadline, which it takes from queue to queue in its `dest`. Only a notice restarts it.
 * A notice travels like the command's reply, any number of times before it, and restarts the deadline at each hop.
 */
#ifndef ND_PROGRESS_H
#define ND_PROGRESS_H
#include "base/serial.h"
#include "clients/conn.h"

/* Long enough for any single computation. The sender ends it with PROGRESS_MADE if the command stops progressing. */
#define PROGRESS_GRACE_MS 300000

enum progress { /* a notice is one of these bytes */
                PROGRESS_MADE = '.',
                PROGRESS_SLOW =
                    ',' /* the next step may keep its worker busy, so PROGRESS_GRACE_MS is added to the deadline */
};

static inline bool is_progress_notice(const uint8_t *p, size_t n)
{
    return n == 1 && (p[0] == PROGRESS_MADE || p[0] == PROGRESS_SLOW);
}
void progress_send(nd_engine *e, const dest *to, uint8_t notice);
/* Returns the time from which the deadline counts after this notice. It may be in the future. */
static inline uint64_t progress_start_ms(const nd_engine *e, uint8_t notice)
{
    return e->now_us / 1000 + (notice == PROGRESS_SLOW ? PROGRESS_GRACE_MS : 0);
}
/* A wait ends at its deadline, long before the clock has gone half way round. */
static inline bool timeout_has_elapsed(uint32_t start_ms, uint32_t now_ms, uint32_t ms)
{
    return serial_distance(now_ms, start_ms) >= (int32_t)ms;
}
static inline uint64_t progress_now_ms(const nd_engine *e) { return e->now_us / 1000; }
/* Returns a time as dest.start_ms has it, which is never 0. */
static inline uint32_t progress_dest_start_ms(uint32_t start_ms) { return start_ms ? start_ms : UINT32_MAX; }

/* ---- a request's deadline ---- */

/* A queue calls this on its copy of the request. It starts the deadline of one that has none yet. */
static inline void deadline_begin(const nd_engine *e, dest *to)
{
    if (!to->start_ms)
        to->start_ms = progress_dest_start_ms((uint32_t)progress_now_ms(e));
}
/* Returns when the request was sent, or else the time of the last notice that was in time. */
static inline uint32_t deadline_start_ms(const nd_engine *e, const dest *to)
{
    return to->start_ms ? renewals_start_ms(&e->renewals, to) : (uint32_t)progress_now_ms(e);
}
/* Whether the request has made no progress for `ms`, one of the timeouts of engine/timeouts.h. */
static inline bool deadline_has_elapsed(const nd_engine *e, const dest *to, uint32_t ms)
{
    return timeout_has_elapsed(deadline_start_ms(e, to), (uint32_t)progress_now_ms(e), ms);
}
/* Whether the request's client may get UNKNOWN before a notice could reach it. Its next read must settle the outcome, so
 * a write must then neither enter a batch nor go to another node. Another node's write counts from its arrival, and so
 * is overdue earlier. */
static inline bool deadline_is_overdue(const nd_engine *e, const dest *to)
{
    return deadline_has_elapsed(e, to, to->tag ? e->waits.timeouts.locks_ms : e->waits.timeouts.last_notice_ms);
}
/* Sends a notice if one is due, for a request in a queue that last moved at moved_ms. */
void deadline_renew(nd_engine *e, const dest *to, uint64_t moved_ms);

/* Restarts a wait that began at *start_ms, in a queue that last moved at moved_ms, if a notice is due. Returns true if
 * so, and the caller must send it. A wait beyond the deadline sets e->waits.backlog.has_overdue. */
bool progress_restart_wait(nd_engine *e, uint32_t *start_ms, uint64_t moved_ms);
/* Takes a notice for a command of this worker's own clients or calls. */
void progress_restart_deadline(nd_engine *e, const dest *to, uint8_t notice);
#endif
