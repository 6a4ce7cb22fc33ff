/* submit.c: routes a request at the worker that has its vShard. Lower layers call it too, so upcalls.h declares it. */
#include "clients/clients.h"
#include "clients/window.h"
#include "commands/cmd_staging.h"
#include "engine/disturb.h"
#include "groups/log/batch.h"
#include "groups/rows/damage.h"
#include "groups/rows/disk_damage.h"
#include "groups/engines/cold_fetch.h"
#include "groups/engines/vector_sets.h"
#include "groups/vshard/follower_read.h"
#include "groups/queues/forward.h"
#include "groups/queues/questions.h"
#include "groups/vshard/noop_writes.h"
#include "groups/rows/fence.h"
#include "groups/rows/run.h"
#include "groups/coordinator/coordinator.h"
#include "groups/txn/locks.h"
#include "groups/local/txn.h"
#include "groups/upcalls.h"

void dispatch_txn_request(nd_engine *e, const vshard_request *req)
{
    if (!locks_handle_request(e, req) && !coordinator_handle_request(e, req) && !questions_handle_request(e, req) &&
        !follower_read_handle_request(e, req->row, req->to))
        txn_handle_request(e, req);
}

/* Rejects a command for a halted group: replies with `error` and returns true. Returns false if `error` is NULL (not
 * halted), or if the command reads the whole group, as DBSIZE does. */
static bool refuse_if_group_halted(nd_engine *e, const nd_cmdrow *row, const char *error, const dest *to)
{
    if (!error || reads_whole_group(row))
        return false;
    e->m->halted_refusals++;
    deliver_error(e, to, error);
    return true;
}

void submit(nd_engine *e, const vshard_request *req, origin *from)
{
    group *shared = replicated_group_of(e, req->vshard);
    if (DELAYS(e, "worker-delays", req))
        return;
    if (__builtin_expect((req->row->flags & (ND_CMD_TXN | ND_CMD_PYTHON)) != 0, 0)) {
        const bool waits = shared && (!shared->leads || !shared->lease_us || shared->away.first);
        if (req->row->flags & ND_CMD_PYTHON)
            clients_queue_request(e, req->argv, req->argc, req->to);
        else if (waits && coordinator_needs_leader(e, req->row))
            forward_enqueue(e, shared, req);
        else
            dispatch_txn_request(e, req);
        return;
    }
    if (__builtin_expect(e->halted_n != 0, 0) &&
        !(shared && req->to->patient) && /* a command that can be forwarded goes to another replica instead */
        refuse_if_group_halted(e, req->row, vshard_group(e, req->vshard)->halted, req->to))
        return;
    /* Commands cannot run here on a follower, behind queued commands, or on a new leader that has no lease yet. The
     * lease comes with the leader's first commit, which later writes would have to wait for anyway. */
    bool elsewhere = shared && (!shared->leads || !shared->lease_us || shared->away.first);
    if (__builtin_expect(req->to->stale && elsewhere && !shared->leads, 0) && follower_read_serve(e, shared, req))
        return;
    if (elsewhere && (req->to->patient || shared->leads)) /* queue it: only a leased leader knows the current locks */
        forward_enqueue(e, shared, req);
    else if (elsewhere && !shared->leads)
        deliver_error(
            e, req->to,
            not_leader_error(e, shared, req->row, req->argv, req->argc, req->to->tls, (char[MOVED_BYTES]){0}));
    else
        submit_as_leader(e, req, from);
}

/* Returns the error for a command whose group has a damaged key, or whose vShard is damaged on disk; else NULL. */
static const char *damage_refusal(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard)
{
    const char *halted = __builtin_expect(e->halted_n != 0, 0) ? vshard_group(e, vshard)->damaged : NULL;
    return halted && !damage_allows_command(e, row) ? halted : disk_damage_refusal(e, row, vshard);
}

/* Adds a write to the log, unless it is refused, changes nothing or must wait. */
static void check_and_submit_write(nd_engine *e, const vshard_request *req, origin *from)
{
    if (!may_log_request(e, req->to)) {
        forward_reply_leadership_lost(e, req->to);
        return;
    }
    const char *fenced = error_if_vshard_fenced(e, req->row, req->vshard, req->argv);
    if (fenced) {
        deliver_error(e, req->to, fenced);
        return;
    }
    if (cold_fetch_may_be_needed(e, req->row, req->vshard, req->argv) && noop_needs_cold_data(e, req)) {
        /* Fetch the samples it needs from object storage before logging. */
        cold_fetch_enqueue(e, req);
        return;
    }
    if (req->row->fn == cmd_nd_stage && postpone_step_for_checkpoint(e, req->to))
        return;
    const bool refused = e->refuse >= 0 && (req->row->flags & ND_CMD_DENYOOM);
    if ((refused || noop_is_likely(e, req->row, req->vshard, req->argc)) && noop_try_without_logging(e, req)) {
        deliver_reply(e, req->to, e->reply.buf, e->reply.len);
        return;
    }
    if (refused) {
        e->m->overload_refusals++;
        deliver_error(e, req->to, e->texts[e->refuse]);
        return;
    }
    if (from)
        window_reserve_for_command(e, req->row, req->vshard, req->argv, req->argc, from);
    submit_write(e, req, from);
}

void submit_as_leader(nd_engine *e, const vshard_request *req, origin *from)
{
    const group *shared = replicated_group_of(e, req->vshard);
    if (refuse_if_group_halted(e, req->row, damage_refusal(e, req->row, req->vshard), req->to))
        return;
    if (__builtin_expect(split_outdates_command(vshard_group(e, req->vshard), req->row, req->to), 0)) {
        split_refuse_outdated_command(e, vshard_group(e, req->vshard), req->to);
        return;
    }
    uint32_t locked =
        __builtin_expect(e->locked_n != 0, 0) ? locks_blocking_vshard(e, req->row, req->vshard) : ND_VSHARD_NONE;
    if (__builtin_expect(locked != ND_VSHARD_NONE, 0) &&
        !locks_allow_command(e, req->row, req->vshard, req->argv, req->argc)) {
        locks_enqueue(e, locked, req);
        return;
    }
    if (req->row->flags & ND_CMD_WRITE) {
        check_and_submit_write(e, req, from);
        return;
    }
    e->m->commands_read++;
    count_group_command(e, req->vshard);
    /* Only the queue's first command gets here while others wait, and the lease held when it left the queue. No row has
     * changed since, so it needs no second check. */
    if (shared && shared->away.first)
        shared = NULL;
    if (__builtin_expect(req->row == e->vsim_row, 0) && vector_sets_query(e, shared, req, read_ms(e)))
        return;
    nd_reply *r = &e->reply;
    r->len = 0;
    r->resp = req->to->resp;
    const dest *before = e->clients->served;
    e->clients->served = req->to;
    bool leased = run_read_under_lease(e, shared, req->row, req->vshard, req->argv, req->argc, r);
    e->clients->served = before;
    if (__builtin_expect(e->lacks == LACKS_PARTS, 0))
        cold_fetch_enqueue(e, req);
    else if (leased)
        deliver_reply(e, req->to, r->buf, r->len);
    else if (req->to->patient || req->to->src & SRC_REMOTE)
        forward_enqueue(e, vshard_group(e, req->vshard), req);
    else
        deliver_error(e, req->to, e->texts[ND_TEXT_DEPOSED]);
}
