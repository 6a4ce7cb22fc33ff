/* pipeline_runs.c: sends the commands that wait for one key slot as a run, and divides its reply among them (pipeline.h).
 *
 * A run is a transaction on one vShard, so it waits, travels, is logged and is repeated as a whole, with one receipt. Its
 * leader may answer only its first commands, or ask for a shorter one (groups/txn/run_limits.h). The other commands then
 * stay in their queue. If a run is refused, its commands go one by one, so each fails only for its own reasons.
 */
#include "engine/disturb.h"
#include "engine/group.h"
#include "turn/front.h"
#include "turn/pipeline_impl.h"

/* ---- sending ---- */

static bool may_join_run(const nd_engine *e, const conn *c, const operation *first, const operation *o)
{
    if (o->link || (o->traits & TRAIT_ALONE) || o->patient != first->patient)
        return false;
    /* In a transaction, VSIM could not use its index, nor could a follower serve a read. */
    return o->cmd.row != e->vsim_row && !(c->stale_ms && e->shared_n && !operation_writes(first));
}

/* Returns how many of the slot's commands travel together, and sets *writes.
 *
 * A read that waits for no write or batch needs no log, and can wait for room for its reply, so it stays out of a run with
 * writes if it returns data. At the leader's own worker, such reads gain nothing from a run, and neither do those after the last write. */
static uint32_t choose_run(nd_engine *e, const conn *c, const slot_queue *q, bool *writes)
{
    const operation *first = q->first;
    const bool reads_are_instant = front_leads_vshard(e, first->cmd.vshard);
    const bool reads_may_wait = q->follows_write || batching_is_on(&c->batching);
    bool has_read_data = false;
    uint32_t n = 0, last_write = 0;
    *writes = false;
    if (reads_are_instant && !operation_writes(first))
        return 1;
    for (const operation *o = first; o && n < q->run_max && may_join_run(e, c, first, o); o = o->slot_next) {
        if (operation_writes(o) && has_read_data)
            break;
        n++;
        last_write = operation_writes(o) ? n : last_write;
        has_read_data |= !last_write && !reads_may_wait && (o->cmd.row->flags & ND_CMD_RETURNS);
    }
    *writes = last_write != 0;
    return reads_are_instant ? last_write : n;
}

static enum start send_run(nd_engine *e, conn *c, slot_queue *q, uint32_t n, bool writes)
{
    bytes commands = {0};
    size_t size = 0;
    const operation *o = q->first;
    for (uint32_t i = 0; i < n; i++, o = o->slot_next)
        size += o->request.commands.len;
    bytes_reserve(&commands, size);
    for (o = q->first; commands.len < size; o = o->slot_next)
        bytes_add(&commands, o->request.commands.ptr, o->request.commands.len);
    const txn_request request = {.commands = bytes_view(&commands),
                                 .watches = {commands.p, 0},
                                 .n = n,
                                 .is_run = true,
                                 .is_first_run = q->first->seq == c->head && conn_has_output_room(e, c)};
    q->run_length = (uint16_t)n;
    const enum start result = pipeline_send(
        e, c, q->first,
        &(outgoing){.transaction = &request, .queue = q, .traits = writes ? TRAIT_WRITES : 0, .is_merged = true});
    free(commands.p);
    return result;
}

static enum start start_slot(nd_engine *e, conn *c, slot_queue *q)
{
    operation *o = q->first;
    bool writes = false;
    if (operation_refuse_if_abandoned(e, c, o))
        return START_REFUSED;
    const uint32_t n = o->slot_next ? choose_run(e, c, q, &writes) : 1;
    const uint16_t run_max = q->run_max;
    /* The limit grows before the request is sent, because its reply may come at once and lower it or free the queue. */
    q->run_max = 2 * run_max < OPERATIONS_MAX ? 2 * run_max : OPERATIONS_MAX;
    const enum start result = n > 1
                                  ? send_run(e, c, q, n, writes)
                                  : pipeline_send(e, c, o, &(outgoing){.queue = q, .traits = o->traits & TRAIT_WRITES});
    if (result == START_WAITS) /* or the next attempt would again be too long for the leader, without end */
        q->run_max = run_max;
    return result;
}

/* The connection's oldest command goes first, because it may be the only one for which there is room. */
static slot_queue *next_ready_slot(const conn *c)
{
    const slot *oldest = conn_slot_at(c, c->head);
    slot_queue *q = oldest->state == SLOT_WAITING ? oldest->u.request.queue : NULL;
    return q && q->ready_link ? q : c->pipeline->ready_first;
}

void runs_start_ready(nd_engine *e, conn *c, uint64_t busy_ns)
{
    while (c->pipeline->ready_first) {
        slot_queue *q = next_ready_slot(c);
        if (operation_is_held(c->pipeline, q->first))
            return;
        if (!pipeline_may_start(e, c, q->first, busy_ns) || start_slot(e, c, q) == START_WAITS)
            return;
    }
}

/* ---- replies ---- */

static void divide_reply(nd_engine *e, conn *c, slot_queue *q, nd_arg rest)
{
    reply_skip_line(&rest);
    if (!rest.len) /* not even the first reply has fitted */
        q->run_max = 1;
    for (bool left_out = false; rest.len;) {
        const nd_arg values = reply_take_values(&rest, 1, &left_out);
        operation_answer(e, c, q->first, values.ptr, values.len);
    }
}

/* An outage concerns all commands of the run. Any other refusal may concern only one. */
static void fail_run(nd_engine *e, conn *c, slot_queue *q, const nd_arg *reply)
{
    bytes copy = {0}; /* the reply may be in e->reply */
    bytes_add(&copy, reply->ptr, reply->len);
    const nd_arg error = bytes_view(&copy);
    const bool runs_again = reply_is_refusal(&error) && !reply_is_outage_error(error.ptr, error.len);
    MARK("run-fails");
    const bool writes = conn_slot_at(c, q->first->seq)->write;
    operation *o = q->first;
    for (uint32_t i = 0; i < q->run_length; i++) {
        operation *next = o->slot_next;
        if (runs_again)
            o->traits |= TRAIT_ALONE;
        else
            operation_fail(e, c, o, &error, writes);
        o = next;
    }
    free(copy.p);
}

void run_take_reply(nd_engine *e, conn *c, slot_queue *q, const nd_arg *reply)
{
    if (reply_starts_with(reply, "*")) {
        divide_reply(e, c, q, *reply);
    } else if (reply_starts_with(reply, ":")) {
        const uint64_t fitting = strtoull((const char *)reply->ptr + 1, NULL, 10);
        q->run_max = fitting > 1 ? (uint16_t)fitting : 1;
    } else {
        fail_run(e, c, q, reply);
    }
    pipeline_free_slot(e, c, q);
}
