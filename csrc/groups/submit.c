/* submit.c: routes a request at the worker that has its vShard. Lower layers call it too, so upcalls.h declares it. */
#include "clients/clients.h"
#include "clients/window.h"
#include "commands/cmd_staging.h"
#include "groups/log/batch.h"
#include "groups/rows/damage.h"
#include "groups/rows/disk_damage.h"
#include "groups/engines/cold_fetch.h"
#include "groups/engines/vector_sets.h"
#include "groups/vshard/follower_read.h"
#include "groups/queues/forward.h"
#include "groups/vshard/noop_writes.h"
#include "groups/rows/fence.h"
#include "groups/rows/run.h"
#include "groups/coordinator/coordinator.h"
#include "groups/txn/locks.h"
#include "groups/local/txn.h"
#include "groups/upcalls.h"

void dispatch_txn_request(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                          const dest *to)
{
    if (!locks_handle_request(e, row, vshard, argv, argc, to) &&
        !coordinator_handle_request(e, row, vshard, argv, argc, to) && !follower_read_handle_request(e, row, to))
        txn_handle_request(e, row, argv, argc, to);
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

void submit(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc, const dest *to,
            origin *from)
{
    group *shared = replicated_group_of(e, vshard);
    if (__builtin_expect((row->flags & (ND_CMD_TXN | ND_CMD_PYTHON)) != 0, 0)) {
        const bool waits = shared && (!shared->leads || !shared->lease_us || shared->away.first);
        if (row->flags & ND_CMD_PYTHON)
            clients_queue_request(e, argv, argc, to);
        else if (waits && coordinator_needs_leader(e, row))
            forward_enqueue(e, shared, row, vshard, argv, argc, to);
        else
            dispatch_txn_request(e, row, vshard, argv, argc, to);
        return;
    }
    if (__builtin_expect(e->halted_n != 0, 0) &&
        !(shared && to->patient) && /* a command that can be forwarded goes to another replica instead */
        refuse_if_group_halted(e, row, vshard_group(e, vshard)->halted, to))
        return;
    /* Commands cannot run here on a follower, behind queued commands, or on a new leader that has no lease yet. The
     * lease comes with the leader's first commit, which later writes would have to wait for anyway. */
    bool elsewhere = shared && (!shared->leads || !shared->lease_us || shared->away.first);
    if (__builtin_expect(to->stale && elsewhere && !shared->leads, 0) &&
        follower_read_serve(e, shared, row, vshard, argv, argc, to))
        return;
    if (elsewhere && (to->patient || shared->leads)) /* queue it: only a leased leader knows the current locks */
        forward_enqueue(e, shared, row, vshard, argv, argc, to);
    else if (elsewhere && !shared->leads)
        deliver_error(e, to, not_leader_error(e, shared, row, argv, argc, to->tls, (char[MOVED_BYTES]){0}));
    else
        submit_as_leader(e, row, vshard, argv, argc, to, from);
}

/* Returns the error for a command whose group has a damaged key, or whose vShard is damaged on disk; else NULL. */
static const char *damage_refusal(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard)
{
    const char *halted = __builtin_expect(e->halted_n != 0, 0) ? vshard_group(e, vshard)->damaged : NULL;
    return halted && !damage_allows_command(e, row) ? halted : disk_damage_refusal(e, row, vshard);
}

/* Adds a write to the log, unless it is refused, changes nothing or must wait. */
static void check_and_submit_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                   uint32_t argc, const dest *to, origin *from)
{
    const char *fenced = error_if_vshard_fenced(e, row, vshard, argv);
    if (fenced) {
        deliver_error(e, to, fenced);
        return;
    }
    if (cold_fetch_may_be_needed(e, row, vshard, argv) && noop_needs_cold_data(e, row, vshard, argv, argc, to)) {
        /* Fetch the samples it needs from object storage before logging, so the client's commands stay in order. */
        cold_fetch_enqueue(e, row, vshard, argv, argc, to);
        return;
    }
    if (row->fn == cmd_nd_stage && postpone_step_for_checkpoint(e, to))
        return;
    const bool refused = e->refuse >= 0 && (row->flags & ND_CMD_DENYOOM);
    if ((refused || noop_is_likely(e, row, vshard, argc)) &&
        noop_try_without_logging(e, row, vshard, argv, argc, to, from))
        return;
    if (refused) {
        e->m->overload_refusals++;
        deliver_error(e, to, e->texts[e->refuse]);
        return;
    }
    if (from)
        window_reserve_for_command(e, row, vshard, argv, argc, from);
    submit_write(e, row, vshard, argv, argc, to, from);
}

void submit_as_leader(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                      const dest *to, origin *from)
{
    const group *shared = replicated_group_of(e, vshard);
    if (refuse_if_group_halted(e, row, damage_refusal(e, row, vshard), to))
        return;
    if (__builtin_expect(split_outdates_command(vshard_group(e, vshard), row, to), 0)) {
        split_refuse_outdated_command(e, vshard_group(e, vshard), to);
        return;
    }
    uint32_t locked = __builtin_expect(e->locked_n != 0, 0) ? locks_blocking_vshard(e, row, vshard) : ND_VSHARD_NONE;
    if (__builtin_expect(locked != ND_VSHARD_NONE, 0) && !locks_allow_command(e, row, vshard, argv, argc, to)) {
        locks_enqueue(e, locked, row, vshard, argv, argc, to);
        return;
    }
    if (__builtin_expect(e->colds->first != NULL, 0) && cold_fetch_queue_behind_earlier(e, row, vshard, argv, argc, to))
        return;
    if (row->flags & ND_CMD_WRITE) {
        check_and_submit_write(e, row, vshard, argv, argc, to, from);
        return;
    }
    e->m->commands_read++;
    count_group_command(e, vshard);
    if (from && from->pending && (from->vshards >> (vshard & 63) & 1)) {
        group *g = vshard_group(e, vshard);
        if (g->open || g->sealed || g->flying) {
            window_reserve_for_command(e, row, vshard, argv, argc, from);
            defer_read(e, g, row, vshard, argv, argc, to);
            return;
        }
    }
    if (__builtin_expect(row == e->vsim_row, 0) && vector_sets_query(e, shared, vshard, argv, argc, read_ms(e), to))
        return;
    nd_reply *r = &e->reply;
    r->len = 0;
    r->resp = to->resp;
    const dest *before = e->clients->served;
    e->clients->served = to;
    bool leased = run_read_under_lease(e, shared, row, vshard, argv, argc, r);
    e->clients->served = before;
    if (__builtin_expect(e->lacks == LACKS_PARTS, 0))
        cold_fetch_enqueue(e, row, vshard, argv, argc, to);
    else if (leased)
        deliver_reply(e, to, r->buf, r->len);
    else if (to->patient || to->src & SRC_REMOTE)
        forward_enqueue(e, vshard_group(e, vshard), row, vshard, argv, argc, to);
    else
        deliver_error(e, to, e->texts[ND_TEXT_DEPOSED]);
}
