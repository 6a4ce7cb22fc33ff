/* pipeline.c: decides what a connection's operations wait for, and starts those of the ordered queue (pipeline.h). */
#include "clients/budget.h"
#include "clients/clients.h"
#include "engine/entry.h"
#include "engine/group.h"
#include "groups/engines/cold_fetch.h"
#include "groups/rows/key_sets.h"
#include "turn/front.h"
#include "turn/pipeline_impl.h"

#define GATHERED_BYTES_MAX 65536 /* a larger command is not copied only to wait for the rest of its read */

/* ---- adding operations ---- */

bool pipeline_should_queue(const conn *c)
{
    return (c->head != c->tail || c->piped) && !c->sidecar && !c->waiting && !c->solo && c->quiet < ND_QUIET_NEXT;
}

static bool returns_data(const nd_engine *e, const command *cmd)
{
    uint32_t at;
    const nd_cmdrow *row = nd_cmdtab_unwrap_once(e->tab, cmd->row, cmd->argv, cmd->argc, &at);
    if (!(row->flags & ND_CMD_RETURNS))
        return false;
    return !(row->flags & ND_CMD_VARIABLE_ACCESS) ||
           (acl_key_access(row, cmd->argv + at, cmd->argc - at, 0) & ND_ACL_READ);
}

/* Whether merging could change what the command does. It may reach keys that it does not name. And only outside a
 * transaction can a time series command wait for object storage or change a rule between vShards, or VSIM use its index. */
static bool must_not_be_merged(const nd_engine *e, const nd_cmdrow *row)
{
    const uint32_t reach_further = ND_CMD_INTERNAL | ND_CMD_PATTERNS | ND_CMD_TO_DB;
    const uint32_t alone = ND_TRAIT_CREATES_RULE | ND_TRAIT_DELETES_RULE | (e->colds->used ? ND_TRAIT_SERIES : 0);
    return (row->flags & reach_further) || (row->traits & alone) || row == e->vsim_row;
}

static uint32_t command_traits(const nd_engine *e, const command *cmd)
{
    const nd_cmdrow *row = cmd->row;
    if (is_script(cmd))
        return TRAIT_WRITES | TRAIT_SCRIPTS | TRAIT_PUBLISHES;
    if (row->flags & ND_CMD_PUBSUB)
        return TRAIT_PUBLISHES;
    const uint32_t traits =
        (row->flags & ND_CMD_WRITE ? TRAIT_WRITES : 0) | (returns_data(e, cmd) ? TRAIT_RETURNS_DATA : 0);
    if (must_not_be_merged(e, row))
        return traits | TRAIT_UNMERGED;
    if (needs_workspace(cmd))
        return traits | (row->traits & ND_TRAIT_SERIES ? TRAIT_UNMERGED : TRAIT_SCRIPTS);
    const bool uses_other_rows =
        (row->flags & ND_CMD_ONCE) || (nd_cmdrow_has_keys(row) && !touches_only_named_keys(row));
    return uses_other_rows ? traits | TRAIT_NO_SCRIPTS : traits;
}

static void enqueue_ordered(nd_engine *e, conn *c, operation *o)
{
    const bool may_be_redirected = o->kind != OPERATION_PUBLISH && !conn_forwards_commands(e, c);
    const group *shared = may_be_redirected ? replicated_group_of(e, o->cmd.vshard) : NULL;
    if (shared && !shared->leads) /* the client must get MOVED */
        o->traits |= TRAIT_UNMERGED;
    operation_enqueue(e, c, o, true);
}

static operation *enqueue_ordered_command(nd_engine *e, conn *c, enum operation_kind kind, const command *cmd,
                                          const nd_cmdrow *inner)
{
    const uint32_t traits = command_traits(e, cmd) | (must_not_be_merged(e, inner) ? TRAIT_UNMERGED : 0) |
                            (kind == OPERATION_WIDE ? TRAIT_ALL_SLOTS : 0);
    operation *o = operation_of_command(e, kind, traits, cmd);
    o->inner = inner;
    front_charge_estimated_time(e, c, cmd->row);
    enqueue_ordered(e, c, o);
    return o;
}

/* Whether the ordered queue, or an operation for all slots, holds back a new plain command. */
static bool is_behind_ordered_operation(const conn *c)
{
    return c->pipeline->first || seq_before(c->head, c->pipeline->exclusive_end);
}

/* Whether a command for a free slot waits for the rest of its read or batch, which may bring more for that slot. */
static bool waits_for_more_input(const nd_engine *e, const conn *c, const plain_command *plain)
{
    if (e->probes && c->pipeline->ready_first) /* the input must not wait for the disk before those are sent */
        return true;
    const bool joins_batch = batching_is_on(&c->batching) && e->clients->served;
    if (plain->is_instant || !(e->rest_n || joins_batch) || c->waiting || c->solo || c->scan.pos > GATHERED_BYTES_MAX)
        return false;
    if (joins_batch)
        return true;
    return plain->cmd.row->key_first != 1 || lookahead_slot_may_recur(e, &e->pipelines->ahead, plain->key_slot);
}

static void wait_in_slot_queue(conn *c, operation *o)
{
    slot *s = conn_slot_at(c, o->seq);
    s->state = SLOT_WAITING;
    s->u.request.queue = o->queue;
}

bool pipeline_add_plain(nd_engine *e, conn *c, const plain_command *plain, bool is_blocked)
{
    const command *cmd = &plain->cmd;
    pipeline *p = pipeline_of(e, c);
    const slot_queue *q = slot_queue_find(p, plain->key_slot);
    if (is_blocked) {
        c->expects_merge = c->writing;
        is_blocked = c->writing || pipeline_should_queue(c);
    }
    if (is_blocked || is_behind_ordered_operation(c)) {
        slot_queue_append(e, p, plain->key_slot, enqueue_ordered_command(e, c, OPERATION_PLAIN, cmd, plain->inner));
        return true;
    }
    if (!q && !waits_for_more_input(e, c, plain))
        return false;
    if (q && q->is_busy && q->follows_write)
        pipeline_note_conflict(c);
    operation *o = operation_of_command(e, OPERATION_PLAIN, cmd->row->flags & ND_CMD_WRITE ? TRAIT_WRITES : 0, cmd);
    front_charge_estimated_time(e, c, cmd->row);
    operation_enqueue(e, c, o, false);
    slot_queue_append(e, p, plain->key_slot, o);
    wait_in_slot_queue(c, o);
    return true;
}

void pipeline_add_wide(nd_engine *e, conn *c, const command *cmd, const nd_cmdrow *inner)
{
    enqueue_ordered_command(e, c, OPERATION_WIDE, cmd, inner);
}

bool pipeline_add_transaction(nd_engine *e, conn *c, const txn_request *request, uint32_t vshard, bool distributed)
{
    uint32_t traits = TRAIT_ALL_SLOTS | (distributed ? TRAIT_DISTRIBUTED : 0);
    command cmd;
    for (size_t at = 0; next_command(e, request, &at, &cmd);)
        traits |= command_traits(e, &cmd);
    if (request->watches.len || (traits & TRAIT_UNMERGED))
        return false;
    for (size_t at = 0; next_command(e, request, &at, &cmd);)
        front_charge_estimated_time(e, c, cmd.row);
    operation *o = operation_new(e, OPERATION_TRANSACTION, traits, request->commands.len);
    o->request = txn_request_copy(request, (uint8_t *)o->argv);
    o->cmd = (command){.vshard = vshard};
    enqueue_ordered(e, c, o);
    return true;
}

bool pipeline_add_script(nd_engine *e, conn *c, const script_call *call, uint32_t vshard, bool distributed)
{
    uint8_t head[CALL_HEAD_BYTES];
    command cmd = {.row = e->call_row, .vshard = vshard};
    if (call->lists.len)
        return false;
    cmd.argc = call_encode(e, call, head, &cmd.argv);
    const uint32_t traits = command_traits(e, &cmd) | TRAIT_ALL_SLOTS | (distributed ? TRAIT_DISTRIBUTED : 0);
    enqueue_ordered(e, c, operation_of_command(e, OPERATION_SCRIPT, traits, &cmd));
    return true;
}

void pipeline_add_publish(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    const command cmd = {.row = row, .vshard = ND_VSHARD_NONE, .argc = argc, .argv = argv};
    enqueue_ordered(e, c, operation_of_command(e, OPERATION_PUBLISH, 0, &cmd));
}

/* ---- starting the ordered queue's operations ---- */

static void start_merged_transaction(nd_engine *e, conn *c, const merge *m)
{
    pipeline *p = c->pipeline;
    bytes commands = {0};
    const txn_request request = merge_encode_transaction(e, c, m, &commands);
    p->merged = *m;
    const outgoing out = {.transaction = &request, .traits = m->traits, .is_merged = true};
    if (pipeline_send(e, c, p->first, &out) != START_SENT)
        p->merged = (merge){0};
    free(commands.p);
}

/* Lets the first plain commands, which may run in parallel, wait only for their slots. */
static void release_parallel_commands(nd_engine *e, conn *c)
{
    pipeline *p = c->pipeline;
    parallel_step step = {0};
    for (operation *o; (o = p->first) && parallel_step_add(c, &step, o);) {
        operation_leave_ordered_queue(c, o);
        wait_in_slot_queue(c, o);
        slot_queue_update(e, p, o->queue);
    }
}

/* Returns false if the operation must wait for room. */
static bool start_first_operation(nd_engine *e, conn *c, operation *o)
{
    if (operation_refuse_if_abandoned(e, c, o))
        return true;
    if (o->kind == OPERATION_PUBLISH) {
        run_queued_publish(e, c, o);
        return true;
    }
    const merge m = choose_operations_to_merge(e, c);
    if (m.n) {
        start_merged_transaction(e, c, &m);
        return c->pipeline->first != o;
    }
    if (o->kind == OPERATION_PLAIN) {
        release_parallel_commands(e, c);
        return true;
    }
    const bool is_transaction = o->kind == OPERATION_TRANSACTION || (o->traits & TRAIT_DISTRIBUTED);
    const outgoing out = {.transaction = is_transaction ? &o->request : NULL, .traits = o->traits};
    return pipeline_send(e, c, o, &out) != START_WAITS;
}

/* Keeps a position comparable when sequence numbers wrap around. */
static void keep_up_with_head(const conn *c, uint32_t *seq) { *seq = seq_before(*seq, c->head) ? c->head : *seq; }

void pipeline_advance(nd_engine *e, conn *c)
{
    pipeline *p = c->pipeline;
    const uint64_t busy_ns = e->busy_ns;
    if (p->reply.p)
        finish_merged_transaction(e, c);
    pipeline_hold_or_start_batch(e, c);
    for (bool has_started = true; has_started;) {
        runs_start_ready(e, c, busy_ns);
        operation *o = p->first;
        has_started = o && !p->merged.n && o->seq == c->head && pipeline_may_start(e, c, o, busy_ns) &&
                      start_first_operation(e, c, o);
    }
    keep_up_with_head(c, &p->exclusive_end);
    keep_up_with_head(c, &p->sent_end);
    budget_update_conn_memory(e, c);
}

void pipeline_take_merged_reply(nd_engine *e, conn *c, slot *s, const uint8_t *p, size_t n)
{
    slot_queue *q = s->u.request.queue;
    s->state = q ? SLOT_WAITING : SLOT_QUEUED;
    s->merged = false;
    s->peer = 0;
    if (q)
        run_take_reply(e, c, q, &(nd_arg){p, (uint32_t)n});
    else
        bytes_add(&c->pipeline->reply, p, n);
    if (c->pipeline_bytes)
        conn_resume(e, c);
}
