/* progress.h: notices that keep the deadline from failing a command that is making progress.
 *
 * A notice travels like the command's reply, any number of times before it, and restarts the deadline at each hop.
 * Other nodes understand it from apply level 10 on.
 */
#ifndef ND_PROGRESS_H
#define ND_PROGRESS_H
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
static inline void progress_send(nd_engine *e, const dest *to, uint8_t notice) { deliver_reply(e, to, &notice, 1); }
/* Returns the time from which the deadline counts after this notice. It may be in the future. */
static inline uint64_t progress_start_ms(const nd_engine *e, uint8_t notice)
{
    return e->now_us / 1000 + (notice == PROGRESS_SLOW ? PROGRESS_GRACE_MS : 0);
}
static inline bool timeout_has_elapsed(uint32_t start_ms, uint32_t now_ms, uint32_t ms)
{
    return (int32_t)(now_ms - start_ms) >= (int32_t)ms;
}
/* Restarts the deadline of a command of this worker, and of its client's later commands at the same worker. */
void progress_restart_deadline(nd_engine *e, const dest *to, uint8_t notice);
#endif
