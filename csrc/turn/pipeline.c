/* pipeline.c: queues a connection's operations, and starts them in order (pipeline.h). */
#include "base/slot.h"
#include "channels/pubsub.h"
#include "clients/backpressure.h"
#include "clients/budget.h"
#include "clients/clients.h"
#include "clients/turn_time.h"
#include "commands/txn_records.h"
#include "engine/entry.h"
#include "engine/group.h"
#include "groups/coordinator/intake.h"
#include "groups/queues/parking.h"
#include "groups/rows/key_sets.h"
#include "groups/upcalls.h"
#include "peers/peer.h"
#include "turn/divided.h"
#include "turn/front.h"
#include "turn/pipeline_impl.h"

static const char INTERRUPTED[] = "TRYAGAIN an earlier write of this pipeline has failed; send it again";

/* ---- the queue ---- */

static pipeline *get_or_create_pipeline(nd_engine *e, conn *c)
{
    if (c->pipeline)
        return c->pipeline;
    pipeline *p = c->pipeline = calloc(1, sizeof *p);
    ND_ASSERT(p);
    p->end = &p->first;
    p->exclusive_end = p->wave_end = p->settled_end = c->head;
    c->interrupted = false;
    e->pending++;
    return p;
}

static void link_last(pipeline *p, operation *o)
{
    o->link = p->end;
    *o->link = o;
    p->end = &o->next;
    o->bucket_link = &p->buckets[o->vshard % PIPELINE_BUCKETS];
    o->bucket_next = *o->bucket_link;
    if (o->bucket_next)
        o->bucket_next->bucket_link = &o->bucket_next;
    *o->bucket_link = o;
}

static void dequeue_operation(conn *c, operation *o)
{
    *o->link = o->next;
    if (o->next)
        o->next->link = o->link;
    else
        c->pipeline->end = o->link;
    *o->bucket_link = o->bucket_next;
    if (o->bucket_next)
        o->bucket_next->bucket_link = o->bucket_link;
    c->pipeline_bytes -= o->size;
    free(o);
}

void pipeline_free(nd_engine *e, conn *c)
{
    pipeline *p = c->pipeline;
    if (!p)
        return;
    for (operation *o = p->first, *next; o; o = next) {
        next = o->next;
        dequeue_operation(c, o);
    }
    free(p->reply.p);
    free(p);
    c->pipeline = NULL;
    e->pending--;
}

static operation *operation_new(enum operation_kind kind, uint32_t traits, uint32_t vshard, size_t more)
{
    operation *o = malloc(sizeof *o + more);
    ND_ASSERT(o);
    *o = (operation){.kind = kind, .traits = traits, .vshard = vshard, .size = sizeof *o + more};
    return o;
}

static operation *operation_of_command(const nd_engine *e, enum operation_kind kind, uint32_t traits,
                                       const command *cmd)
{
    const size_t size = logged_command_size(cmd->argv, cmd->argc);
    const uint32_t vshard = cmd->vshard == ND_VSHARD_NONE ? e->vshard_first : cmd->vshard;
    operation *o = operation_new(kind, traits, vshard, cmd->argc * sizeof(nd_arg) + size);
    bytes encoded = {.p = (uint8_t *)(o->argv + cmd->argc), .cap = size};
    log_append_command(&encoded, cmd->row->id, (uint16_t)cmd->vshard, cmd->argv, cmd->argc, size);
    const uint8_t *at = encoded.p + COMMAND_HEADER;
    for (uint32_t i = 0; i < cmd->argc; at += 4 + cmd->argv[i++].len)
        o->argv[i] = (nd_arg){at + 4, cmd->argv[i].len};
    o->cmd = *cmd;
    o->cmd.argv = o->argv;
    o->request = (txn_request){.commands = bytes_view(&encoded), .watches = {encoded.p, 0}, .n = 1, .single = true};
    return o;
}

static void enqueue_operation(nd_engine *e, conn *c, operation *o)
{
    pipeline *p = get_or_create_pipeline(e, c);
    o->seq = c->tail;
    o->patient = conn_forwards_commands(e, c);
    const group *shared = o->patient || o->kind == OPERATION_PUBLISH ? NULL : replicated_group_of(e, o->vshard);
    if (shared && !shared->leads) /* the client must get MOVED */
        o->traits |= TRAIT_ALONE;
    conn_reserve_reply_slot(e, c, operation_writes(o), 0)->state = SLOT_QUEUED;
    if (o->kind == OPERATION_SCRIPT || o->kind == OPERATION_TRANSACTION)
        p->exclusive_end = c->tail;
    link_last(p, o);
    c->pipeline_bytes += o->size;
}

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
 * transaction can a time series command wait for object storage, or VSIM use its index. */
static bool must_not_be_merged(const nd_engine *e, const nd_cmdrow *row)
{
    const uint32_t reach_further = ND_CMD_INTERNAL | ND_CMD_PATTERNS | ND_CMD_TO_DB;
    return (row->flags & reach_further) || (row->traits & ND_TRAIT_SERIES) || row == e->vsim_row;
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
        return traits | TRAIT_ALONE;
    if (needs_workspace(cmd))
        return traits | TRAIT_SCRIPTS;
    const bool uses_other_rows =
        (row->flags & ND_CMD_ONCE) || (nd_cmdrow_has_keys(row) && !touches_only_named_keys(row));
    return uses_other_rows ? traits | TRAIT_NO_SCRIPTS : traits;
}

/* Returns the only key that the command touches, or NULL if there may be more. */
static const nd_arg *sole_key_of_command(const command *cmd)
{
    const nd_cmdrow *row = cmd->row;
    const bool is_single = touches_only_named_keys(row) && !nd_cmdrow_nth_key_index(row, cmd->argv, cmd->argc, 1);
    return is_single ? &cmd->argv[nd_cmdrow_nth_key_index(row, cmd->argv, cmd->argc, 0)] : NULL;
}

/* Whether two commands in one vShard may have a key, a hash tag or a key family in common. */
static bool may_share_keys(const command *a, const command *b)
{
    const nd_arg *keys[2] = {sole_key_of_command(a), sole_key_of_command(b)};
    nd_arg family;
    for (uint32_t i = 0; i < 2; i++)
        if (!keys[i] || memchr(keys[i]->ptr, '{', keys[i]->len) ||
            nd_key_family_of(keys[i]->ptr, keys[i]->len, &family))
            return true;
    return nd_bytes_equal(keys[0], keys[1]);
}

/* With one worker, merging takes fewer rounds than passing, and no locks either. */
static bool allows_overtaking(const nd_engine *e)
{
    return !e->cfg.strict_order && (e->cfg.workers > 1 || e->shared_n);
}

/* Whether a plain command may start before the queued operations. */
static bool may_overtake_queue(const nd_engine *e, const conn *c, const command *cmd, const nd_cmdrow *inner)
{
    const pipeline *p = c->pipeline;
    if (p && seq_before(c->head, p->exclusive_end))
        return false;
    if (!p || !p->first)
        return true;
    /* Large replies could fill the connection's window (window.c), and so block the operation that they passed. */
    if (!allows_overtaking(e) || (inner->flags & ND_CMD_ORDERED) || returns_data(e, cmd))
        return false;
    for (const operation *o = p->buckets[cmd->vshard % PIPELINE_BUCKETS]; o; o = o->bucket_next)
        if (o->kind == OPERATION_PLAIN && o->vshard == cmd->vshard && may_share_keys(&o->cmd, cmd))
            return false;
    return true;
}

bool pipeline_add_plain(nd_engine *e, conn *c, const command *cmd, const nd_cmdrow *inner, bool is_blocked)
{
    if (is_blocked) {
        c->expects_merge = c->writing && !allows_overtaking(e);
        is_blocked = c->writing || pipeline_should_queue(c);
    }
    if (c->sidecar || (!is_blocked && may_overtake_queue(e, c, cmd, inner)))
        return false;
    const uint32_t alone = must_not_be_merged(e, inner) ? TRAIT_ALONE : 0;
    operation *o = operation_of_command(e, OPERATION_PLAIN, command_traits(e, cmd) | alone, cmd);
    o->inner = inner;
    front_charge_estimated_time(e, c, cmd->row);
    enqueue_operation(e, c, o);
    return true;
}

bool pipeline_add_transaction(nd_engine *e, conn *c, const txn_request *request, uint32_t vshard, bool distributed)
{
    uint32_t traits = distributed ? TRAIT_DISTRIBUTED : 0;
    command cmd;
    for (size_t at = 0; next_command(e, request, &at, &cmd);)
        traits |= command_traits(e, &cmd);
    if (request->watches.len || (traits & TRAIT_ALONE))
        return false;
    for (size_t at = 0; next_command(e, request, &at, &cmd);)
        front_charge_estimated_time(e, c, cmd.row);
    operation *o = operation_new(OPERATION_TRANSACTION, traits, vshard, request->commands.len);
    o->request = txn_request_copy(request, (uint8_t *)o->argv);
    enqueue_operation(e, c, o);
    return true;
}

bool pipeline_add_script(nd_engine *e, conn *c, const script_call *call, uint32_t vshard, bool distributed)
{
    uint8_t head[CALL_HEAD_BYTES];
    script_call first = *call;
    command cmd = {.row = e->call_row, .vshard = vshard};
    if (call->lists.len)
        return false;
    first.flags |= CALL_FIRST | CALL_EXCLUSIVE; /* the script will be the first by the time that it starts */
    cmd.argc = call_encode(e, &first, head, &cmd.argv);
    const uint32_t traits = command_traits(e, &cmd) | (distributed ? TRAIT_DISTRIBUTED : 0);
    enqueue_operation(e, c, operation_of_command(e, OPERATION_SCRIPT, traits, &cmd));
    pipeline_wait_for_scripts(e, c);
    return true;
}

void pipeline_wait_for_scripts(nd_engine *e, conn *c)
{
    get_or_create_pipeline(e, c)->exclusive_end = c->tail;
    c->scripts = SCRIPTS_NONE;
}

void pipeline_add_publish(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    const command cmd = {.row = row, .vshard = ND_VSHARD_NONE, .argc = argc, .argv = argv};
    enqueue_operation(e, c, operation_of_command(e, OPERATION_PUBLISH, 0, &cmd));
}

/* ---- answering operations ---- */

void operation_answer(nd_engine *e, conn *c, operation *o, const uint8_t *p, size_t n)
{
    const uint32_t seq = o->seq;
    slot *s = conn_slot_at(c, seq);
    *s = (slot){.state = SLOT_PENDING, .write = operation_writes(o), .cost = s->cost};
    dequeue_operation(c, o);
    deliver_reply(e, &(dest){.conn = c->idx, .gen = c->origin.gen, .seq = seq, .src = SRC_LOCAL}, p, n);
}

void operation_refuse(nd_engine *e, conn *c, operation *o, const char *error)
{
    e->reply.len = 0;
    nd_reply_error(&e->reply, error);
    operation_answer(e, c, o, e->reply.buf, e->reply.len);
}

void run_queued_publish(nd_engine *e, conn *c, operation *o)
{
    e->reply.len = 0;
    pubsub_run_connectionless_command(e, o->cmd.row, o->cmd.argv, o->cmd.argc, &e->reply);
    operation_answer(e, c, o, e->reply.buf, e->reply.len);
}

void pipeline_save_merged_reply(nd_engine *e, conn *c, const uint8_t *p, size_t n)
{
    bytes_add(&c->pipeline->reply, p, n);
    conn_resume(e, c);
}

/* ---- starting operations ---- */

typedef struct outgoing { /* a request, as a command for the worker that takes it */
    command cmd;
    const txn_request *transaction; /* NULL for a plain command, and for a script that is not distributed */
    txn_request prepared;           /* a distributed transaction as it is sent */
    uint32_t traits, worker;
    bool is_merged;
    uint8_t head[TXN_HEAD_BYTES];
    nd_arg argv[4];
} outgoing;

/* Fills in the worker and the command of a request that begins with this operation. */
static void route_request(nd_engine *e, conn *c, const operation *o, outgoing *out)
{
    const bool writes = out->traits & TRAIT_WRITES, distributed = out->traits & TRAIT_DISTRIBUTED;
    if (distributed) {
        out->prepared = divided_prepare_request(e, c, o->seq, out->transaction, writes);
        out->transaction = &out->prepared;
    }
    out->cmd = o->cmd;
    out->cmd.vshard = distributed ? ND_COORDINATOR_VSHARD : o->vshard;
    out->worker = distributed ? coordinator_worker(e, writes, out->transaction)
                              : nd_routing_table_lookup(e->page, o->vshard).here - 1u;
    if (!out->transaction)
        return;
    out->cmd.row = (distributed ? coordinator_encode_request : txn_encode_request)(e, out->transaction, writes,
                                                                                   out->head, out->argv);
    out->cmd.argv = out->argv;
    out->cmd.argc = 4;
}

static dest dest_of(const nd_engine *e, const conn *c, const operation *o)
{
    dest to = front_reply_destination(e, c);
    to.seq = o->seq;
    to.patient = o->patient;
    return to;
}

/* Returns true if the connection is parked until rows arrive from disk, for this request and those behind it. */
static bool park_for_disk_reads(nd_engine *e, conn *c, const operation *o, const outgoing *out)
{
    probe p;
    const dest to = dest_of(e, c, o);
    if (!e->probes || (out->traits & TRAIT_DISTRIBUTED) || !parking_begin_disk_probe(e, &c->origin, &to, &p))
        return false;
    probe_commands(&p, out->transaction ? &out->transaction->commands : &o->request.commands);
    look_ahead_budget budget = {0};
    p.ahead = !out->is_merged && parking_should_prefetch(&p);
    while (p.ahead && (o = o->next) && parking_spend_lookahead_budget(&budget))
        probe_commands(&p, &o->request.commands);
    return parking_end_disk_probe(&p, &to);
}

enum start { START_SENT, START_WAITS, START_REFUSED };

/* Checks that the request's worker can take it now. START_WAITS: the connection will be resumed. START_REFUSED: the
 * operation was answered and freed. */
static enum start admit_request(nd_engine *e, conn *c, operation *o, const outgoing *out)
{
    const bool is_here = out->worker == e->cfg.self;
    if (out->worker >= e->cfg.workers) {
        operation_refuse(e, c, o, e->texts[ND_TEXT_TRYAGAIN]);
        return START_REFUSED;
    }
    const bool is_full =
        is_here ? (out->traits & TRAIT_WRITES) && write_must_wait(e, out->cmd.row)
                : !front_may_forward(e, out->worker, out->cmd.row, peer_command_bytes(out->cmd.argv, out->cmd.argc));
    if (is_full && is_here && e->waits.backlog.late) {
        e->m->overload_refusals++;
        operation_refuse(e, c, o, e->texts[ND_TEXT_OVERLOAD]);
        return START_REFUSED;
    }
    if (is_full)
        peer_pause_client(e, out->worker, c);
    return is_full || (is_here && park_for_disk_reads(e, c, o, out)) ? START_WAITS : START_SENT;
}

/* Sends a request whose reply goes to the operation's slot. Its deadline begins now. */
static enum start send_request(nd_engine *e, conn *c, operation *o, outgoing *out)
{
    route_request(e, c, o, out);
    const enum start result = admit_request(e, c, o, out);
    if (result != START_SENT)
        return result;
    const command *cmd = &out->cmd;
    const bool writes = out->traits & TRAIT_WRITES;
    const dest to = dest_of(e, c, o);
    slot *s = conn_slot_at(c, o->seq);
    *s = (slot){.state = SLOT_PENDING,
                .write = writes,
                .merged = out->is_merged,
                .cost = s->cost,
                .start_ms = (uint32_t)(e->now_us / 1000)};
    const vshard_request req = {cmd->row, cmd->vshard, cmd->argc, cmd->argv, &to};
    if (out->worker != e->cfg.self) {
        peer_account_command(e, s, out->worker, peer_command_bytes(cmd->argv, cmd->argc));
        peer_forward(e, out->worker, &req);
    } else if (out->traits & TRAIT_DISTRIBUTED) {
        coordinator_submit(e, out->transaction, writes, &to);
    } else {
        submit(e, &req, &c->origin);
    }
    return START_SENT;
}

static void start_merged_transaction(nd_engine *e, conn *c, const merge *m)
{
    pipeline *p = c->pipeline;
    bytes commands = {0};
    const txn_request request = merge_encode_transaction(e, c, m, &commands);
    outgoing out = {.transaction = &request, .traits = m->traits, .is_merged = true};
    if (send_request(e, c, p->first, &out) == START_SENT)
        p->merged = *m;
    free(commands.p);
}

bool parallel_step_add(const nd_engine *e, parallel_step *step, const operation *o)
{
    const bool is_plain = o->kind == OPERATION_PLAIN;
    if (step->n && (step->is_closed || !is_plain))
        return false;
    if (is_plain && operation_writes(o)) {
        if (step->writes && must_wait_for_pending_writes(e, &step->run, o->inner, o->vshard))
            return false;
        pending_writes_add(&step->run, step->writes++ == 0, o->inner, o->vshard);
    }
    step->is_closed = !is_plain;
    step->n++;
    return true;
}

/* Whether the connection may start another operation in this turn, in which it began at `busy_ns`. */
static bool may_start_another_operation(nd_engine *e, conn *c, const operation *o, uint64_t busy_ns)
{
    if (c->cut || waits_downstream(&c->wait) || c->origin.fetch.waits || e->fatal)
        return false;
    /* If only later replies take up the room, they wait for this one. */
    if (!conn_has_output_room(e, c) && (o->seq != c->head || c->out.len > c->sent)) {
        c->full = true;
        return false;
    }
    if (!front_turn_is_spent(e, busy_ns))
        return true;
    conn_resume(e, c);
    return false;
}

/* After a write has failed for lack of a worker or leader, strict order forbids all later ones. Otherwise plain commands
 * keep the deadline of their arrival, so that they do not wait out one deadline after another. */
static bool is_abandoned(const nd_engine *e, const conn *c, const operation *o)
{
    if (!c->interrupted)
        return false;
    const uint32_t waited_ms = (uint32_t)(e->now_us / 1000) - conn_slot_at(c, o->seq)->start_ms;
    return e->cfg.strict_order || (o->kind == OPERATION_PLAIN && waited_ms >= e->waits.timeouts.command_ms);
}

/* Starts the first operation, and those that may run in parallel with it. */
static void start_parallel_operations(nd_engine *e, conn *c, uint64_t busy_ns)
{
    const pipeline *p = c->pipeline;
    parallel_step step = {0};
    for (operation *o; (o = p->first) && seq_before(o->seq, p->settled_end);) {
        if (!parallel_step_add(e, &step, o) || !may_start_another_operation(e, c, o, busy_ns))
            return;
        const bool is_transaction = o->kind == OPERATION_TRANSACTION || (o->traits & TRAIT_DISTRIBUTED);
        outgoing out = {.transaction = is_transaction ? &o->request : NULL, .traits = o->traits};
        if (send_request(e, c, o, &out) != START_SENT)
            return;
        dequeue_operation(c, o);
    }
}

/* Whether the first operation's turn has come. It also waits for the commands that passed it while its wave was
 * read, so that the operations between them can start together with it. */
static bool is_ready_to_start(const conn *c, const operation *first)
{
    pipeline *p = c->pipeline;
    if (!seq_before(first->seq, p->wave_end))
        p->wave_end = c->tail;
    if (first->seq != c->head)
        return false;
    if (seq_before(p->settled_end, c->head))
        p->settled_end = c->head;
    while (p->settled_end != c->tail && conn_slot_at(c, p->settled_end)->state != SLOT_PENDING)
        p->settled_end++;
    return !seq_before(p->settled_end, p->wave_end);
}

static void start_first_operation(nd_engine *e, conn *c, operation *o, uint64_t busy_ns)
{
    if (is_abandoned(e, c, o)) {
        operation_refuse(e, c, o, INTERRUPTED);
        return;
    }
    if (o->kind == OPERATION_PUBLISH) {
        run_queued_publish(e, c, o);
        return;
    }
    const merge m = choose_operations_to_merge(e, c);
    if (m.n)
        start_merged_transaction(e, c, &m);
    else
        start_parallel_operations(e, c, busy_ns);
}

void pipeline_advance(nd_engine *e, conn *c)
{
    pipeline *p = c->pipeline;
    const uint64_t busy_ns = e->busy_ns;
    if (p->reply.p)
        finish_merged_transaction(e, c);
    for (operation *o;
         !p->merged.n && (o = p->first) && is_ready_to_start(c, o) && may_start_another_operation(e, c, o, busy_ns);)
        start_first_operation(e, c, o, busy_ns);
    if (seq_before(p->exclusive_end, c->head)) /* keep it comparable when sequence numbers wrap around */
        p->exclusive_end = c->head;
    if (!p->first && p->exclusive_end == c->head)
        pipeline_free(e, c);
    budget_update_conn_memory(e, c);
}
