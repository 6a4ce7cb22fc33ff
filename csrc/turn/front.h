/* front.h: dispatches a client's command: answers it, adds it to a batch for the log, or forwards it to the worker
 * that has its keys.
 *
 * The dispatching functions of this directory return false under backpressure. The command then stays in the input,
 * and is parsed again when the connection resumes.
 */
#ifndef ND_FRONT_H
#define ND_FRONT_H
#include "clients/backpressure.h"
#include "clients/turn_time.h"
#include "engine/group.h"
#include "groups/requests/request.h"

#define OUTPUT_PER_TURN 8388608 /* reply bytes of one turn, once for new input and once for input that was kept */

/* Whether other clients go first, after a connection has been served since e->busy_ns was `busy_ns`. */
static inline bool front_turn_is_spent(const nd_engine *e, uint64_t busy_ns)
{
    return e->made > OUTPUT_PER_TURN || turn_time_exceeds_budget(e, e->busy_ns - busy_ns);
}

/* Charges a command that will run later to the connection's time budget. */
static inline void front_charge_estimated_time(const nd_engine *e, conn *c, const nd_cmdrow *row)
{
    if (__builtin_expect((row->flags & (ND_CMD_TIMED | ND_CMD_TXN)) == ND_CMD_TIMED, 0))
        c->planned_ns = (c->head == c->tail ? 0 : c->planned_ns) + turn_time_estimate(e, row);
}

/* Whether the worker has room for a command of this size. Some room is reserved for reads, which overtake waiting
 * writes. */
static inline bool front_may_forward(nd_engine *e, uint32_t worker, const nd_cmdrow *row, size_t size)
{
    return peer_has_room(e, worker, size + (row->flags & ND_CMD_WRITE ? e->cfg.forward_bytes_max / 4 : 0));
}

static inline bool front_leads_vshard(nd_engine *e, uint32_t vshard)
{
    if (vshard < e->vshard_first || vshard > e->vshard_last)
        return false;
    const group *shared = replicated_group_of(e, vshard);
    return !shared || shared->leads;
}

bool front_dispatch(nd_engine *e, conn *c, const nd_arg *argv, uint32_t argc);
void front_protocol_error(nd_engine *e, conn *c); /* replies with c->scan.error, and closes the connection */
/* Routes a command by its keys. */
bool front_route_by_keys(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* Sends the current command to another worker. `key_slot`: as for pipeline_begin_request. */
bool front_forward(nd_engine *e, conn *c, uint32_t worker, uint32_t key_slot, const command *cmd);
dest front_reply_destination(const nd_engine *e,
                             const conn *c);          /* returns the reply's destination for the current command */
bool front_wait_for_log_space(nd_engine *e, conn *c); /* call for a write that finds the log full */
#endif
