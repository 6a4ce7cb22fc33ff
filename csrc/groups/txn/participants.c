/* participants.c: see participants.h. */
#include "groups/txn/participants.h"

#include "clients/conn.h"
#include "clients/progress.h"
#include "engine/entry.h"
#include "groups/queues/parking.h"

#include "base/database.h"
#include "base/num.h"
#include "base/slot.h"
#include "groups/rows/fence.h"
#include "groups/rows/run.h"
#include "groups/txn/batch_members.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/execute.h"
#include "groups/upcalls.h"

#define FIRST_RESULTS_BYTES 120
#define FEW_PARTICIPANTS 64
#define SPARE_BYTES_FEW 4096 /* of the buffers that a spare participant keeps, in an array for few */
#define SPARE_BYTES_MANY 1536

static const char WITH_ONCE[] =
    "ERR ONCE and FLUSHALL cannot be in a transaction with a command whose keys span vShards: send them separately";

/* ---- creation and cleanup ---- */

static void free_buffers(participant *p)
{
    free(p->watches.p);
    free(p->reads.p);
    free(p->commands.p);
    free(p->results.p);
    free(p->keys.further);
    *p = (participant){0};
}

static void free_array(participant *parts, uint32_t cap)
{
    for (uint32_t i = 0; i < cap; i++)
        free_buffers(&parts[i]);
    free(parts);
}

/* Keeps the transaction's array of participants for a later one, or frees it. */
static void recycle_array(coordinator *all, dist_txn *s)
{
    const bool has_many = s->cap > FEW_PARTICIPANTS;
    spare_arrays *spares = &all->spares[has_many];
    if (!s->cap || spares->n == (has_many ? SPARE_ARRAYS / 2 : SPARE_ARRAYS)) {
        free_array(s->parts, s->cap);
    } else {
        for (participant *p = s->parts; p < s->parts + s->n; p++)
            if (p->watches.cap + p->reads.cap + p->commands.cap + p->results.cap >
                (has_many ? SPARE_BYTES_MANY : SPARE_BYTES_FEW))
                free_buffers(p);
        spares->v[spares->n++] = (struct spare_array){s->parts, s->cap};
    }
    s->parts = NULL;
    s->cap = 0;
}

static void take_spare_array(spare_arrays *spares, dist_txn *s)
{
    if (!spares->n)
        return;
    s->parts = spares->v[--spares->n].parts;
    s->cap = spares->v[spares->n].cap;
}

static void free_participants(nd_engine *e, dist_txn *s)
{
    ND_ASSERT(!s->optimistic && !s->scripts && !s->batch);
    recycle_array(e->coordinator, s);
    free(s->keys.v);
    free(s->reply.p);
    free(s->record.p);
    free(s->receipts.p);
}

void dist_txns_free_spares(nd_engine *e)
{
    for (spare_arrays *spares = e->coordinator->spares; spares < e->coordinator->spares + 2; spares++)
        for (; spares->n; spares->n--)
            free_array(spares->v[spares->n - 1].parts, spares->v[spares->n - 1].cap);
}

void dist_txns_free(nd_engine *e)
{
    ND_ASSERT(e->coordinator->n == 0);
    dist_txns_free_spares(e);
    free(e->coordinator->v);
}

dist_txn *dist_txn_find(const nd_engine *e, uint32_t id)
{
    dist_txn *s = e->coordinator->cap ? e->coordinator->v[id & (e->coordinator->cap - 1)] : NULL;
    return s && s->id == id ? s : NULL;
}

static void grow_txn_table(coordinator *all)
{
    uint32_t cap = all->cap ? all->cap * 2 : 64;
    dist_txn **v = calloc(cap, sizeof(dist_txn *));
    ND_ASSERT(v);
    for (uint32_t i = 0; i < all->cap; i++)
        if (all->v[i])
            v[all->v[i]->id & (cap - 1)] = all->v[i];
    free(all->v);
    all->v = v;
    all->cap = cap;
}

uint64_t dist_txn_request_start_ms(const nd_engine *e, const dest *to)
{
    const int64_t waited_ms = serial_distance((uint32_t)dist_txn_now(e), deadline_start_ms(e, to));
    return dist_txn_now(e) - (waited_ms > 0 && (uint64_t)waited_ms <= dist_txn_now(e) ? (uint64_t)waited_ms : 0);
}

dist_txn *dist_txn_begin(nd_engine *e, const txn_request *ask, bool writes, const dest *to)
{
    coordinator *all = e->coordinator;
    dist_txn *s = malloc(sizeof *s + ask->commands.len + ask->watches.len);
    ND_ASSERT(s);
    if (2 * all->n >= all->cap)
        grow_txn_table(all);
    do
        all->last_id = all->last_id % (CONN_CALL - 1) + 1;
    while (all->v[all->last_id & (all->cap - 1)]);
    *s = (dist_txn){.id = all->last_id, .to = *to, .writes = writes, .began_ms = dist_txn_request_start_ms(e, to)};
    deadline_begin(e, &s->to);
    s->ask = txn_request_copy(ask, dist_txn_buffers(s));
    s->size = ask->commands.len + ask->watches.len;
    take_spare_array(&all->spares[false], s);
    all->v[s->id & (all->cap - 1)] = s;
    all->n++;
    e->gathered_bytes += s->size;
    e->pending++;
    return s;
}

void dist_txn_mark_answered(nd_engine *e, dist_txn *s)
{
    ND_ASSERT(!s->answered);
    s->answered = true;
    e->pending--;
}

void dist_txn_forget(nd_engine *e, dist_txn *s)
{
    ND_ASSERT(dist_txn_find(e, s->id) == s && e->gathered_bytes >= s->size);
    if (!s->answered)
        dist_txn_mark_answered(e, s);
    e->gathered_bytes -= s->size;
    e->coordinator->v[s->id & (e->coordinator->cap - 1)] = NULL;
    e->coordinator->n--;
    free_participants(e, s);
    free(s);
}

/* ---- participants ---- */

static bytes emptied(const bytes *b) { return (bytes){b->p, 0, b->cap}; }

void participants_reserve(nd_engine *e, dist_txn *s, uint32_t n)
{
    ND_ASSERT(s->n == 0);
    if (n <= FEW_PARTICIPANTS || !e->coordinator->spares[true].n)
        return;
    recycle_array(e->coordinator, s);
    take_spare_array(&e->coordinator->spares[true], s);
}

participant *participant_new(dist_txn *s, uint32_t vshard)
{
    if (s->n == s->cap) {
        s->cap = s->cap ? 2 * s->cap : 4;
        s->parts = realloc(s->parts, s->cap * sizeof *s->parts);
        ND_ASSERT(s->parts);
        memset(s->parts + s->n, 0, (s->cap - s->n) * sizeof *s->parts);
    }
    participant *p = &s->parts[s->n++];
    free(p->keys.further);
    *p = (participant){.vshard = (uint16_t)vshard,
                       .watches = emptied(&p->watches),
                       .reads = emptied(&p->reads),
                       .commands = emptied(&p->commands),
                       .results = emptied(&p->results)};
    return p;
}

participant *participant_of(dist_txn *s, uint16_t *places, uint32_t vshard)
{
    if (places[vshard] == 0) {
        participant_new(s, vshard);
        places[vshard] = (uint16_t)s->n;
    }
    return &s->parts[places[vshard] - 1u];
}

/* Returns where participant_index_table has the vShard's participant. */
static uint32_t table_position(const nd_engine *e, const dist_txn *s, uint32_t vshard)
{
    return s->by_worker ? nd_routing_table_lookup(e->page, vshard).here : vshard;
}

uint16_t *participant_index_table(nd_engine *e, const dist_txn *s)
{
    uint16_t *places = memset(e->coordinator->place, 0, sizeof e->coordinator->place);
    for (uint32_t i = 0; i < s->n; i++)
        places[table_position(e, s, s->parts[i].vshard)] = (uint16_t)(i + 1);
    return places;
}

static void split_commands_by_vshard(nd_engine *e, dist_txn *s, uint16_t *places)
{
    command c;
    for (command_cursor at = {0}; next_vshard_command(e, &s->ask, &at, &c);) {
        participant *p = participant_of(s, places, table_position(e, s, c.vshard));
        p->vshard = (uint16_t)c.vshard;
        log_encode(s->writes ? &p->commands : &p->reads, c.row->id, (uint16_t)c.vshard, c.argv, c.argc);
    }
}

void participants_regroup_by_vshard(nd_engine *e, dist_txn *s)
{
    ND_ASSERT(s->by_worker && !s->writes);
    s->by_worker = false;
    s->n = 0;
    split_commands_by_vshard(e, s, participant_index_table(e, s));
}

int64_t participants_latest_lock_time(const dist_txn *s)
{
    int64_t latest = 0;
    for (uint32_t i = 0; i < s->n; i++)
        latest = s->parts[i].now_ms > latest ? s->parts[i].now_ms : latest;
    return latest;
}

void participants_add_watches(dist_txn *s, uint16_t *places, const txn_request *ask)
{
    for (size_t at = 0; at < ask->watches.len;) {
        uint64_t mark;
        uint32_t vshard;
        int existed;
        size_t begun = at;
        const nd_arg key = next_watch(ask, &at, &mark, &vshard, &existed);
        participant *p = participant_of(s, places, vshard);
        requested_keys_add(&p->keys, &key, false);
        bytes_add(&p->watches, ask->watches.ptr + begun, at - begun);
    }
}

size_t participants_assign_commands(nd_engine *e, dist_txn *s)
{
    ND_ASSERT(s->n == 0 && s->phase == PHASE_UNSEQUENCED);
    uint16_t *places = participant_index_table(e, s);
    bool once = false;
    command c;
    for (size_t at = 0; next_command(e, &s->ask, &at, &c);) {
        s->needs_space |= (c.row->flags & ND_CMD_DENYOOM) != 0;
        if (needs_workspace(&c))
            s->kind = s->ask.single && element_move_parse(&c, &s->move) ? KIND_ELEMENT_MOVE : KIND_WORKSPACE;
        once |= (c.row->flags & ND_CMD_ONCE) || c.row == e->empty_row;
    }
    if (dist_txn_runs_on_coordinator(s) && once)
        snprintf(s->error, sizeof s->error, "%s", WITH_ONCE);
    if (s->kind == KIND_ELEMENT_MOVE) {
        participant_of(s, places, nd_vshard_of_key(&s->move.from));
        participant_of(s, places, nd_vshard_of_key(&s->move.to));
        element_move_add_reads(e, &s->move, 0, &s->parts[0].reads, &s->parts[1].reads);
    } else if (s->kind == KIND_WORKSPACE) {
        for (size_t at = 0; next_command(e, &s->ask, &at, &c);)
            borrowed_add_command_keys(e, &s->keys, c.row, c.argv, c.argc);
        borrowed_drop_duplicates(&s->keys);
    } else {
        split_commands_by_vshard(e, s, places);
    }
    for (uint32_t i = 0; i < s->keys.n; i++)
        workspace_request_value(e, &s->keys.v[i], &participant_of(s, places, s->keys.v[i].vshard)->reads);
    participants_add_watches(s, places, &s->ask);
    size_t size = 0;
    for (uint32_t i = 0; i < s->n; i++)
        size += PART_HEADER + s->parts[i].commands.len;
    return size;
}

/* ---- requests ---- */

void participants_send_request(nd_engine *e, const dist_txn *s, uint32_t what, uint32_t number, const nd_cmdrow *row,
                               uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    ND_ASSERT(number <= PART_MASK);
    const coordinator *all = e->coordinator;
    const uint32_t tried = (uint32_t)(s && dist_txn_is_sequenced(s) ? s->tx.count : s ? s->tries : 0);
    const bool own = row == all->commit_row || row == all->settled_row || row == all->epoch_row;
    const bool is_clients_request = s && (what == ASK_COORDINATOR || what == ASK_EACH); /* so it has that deadline */
    const dest to = {.conn = CONN_CALL | (s ? s->id : 0),
                     .gen = e->life,
                     .seq = call_seq(tried, what, number),
                     .src = SRC_LOCAL,
                     .resp = s ? s->to.resp : 2,
                     .patient = !own,
                     .start_ms = is_clients_request ? progress_dest_start_ms((uint32_t)s->began_ms) : 0};
    participants_send_with_reply_dest(e, &(vshard_request){row, vshard, argc, argv, &to});
}

void participants_send_with_reply_dest(nd_engine *e, const vshard_request *req)
{
    uint32_t worker = nd_routing_table_lookup(e->page, req->vshard).here - 1u;
    if (worker == e->cfg.self && parking_delays_command(e, req, NULL, NULL))
        return;
    if (worker == e->cfg.self)
        submit(e, req, NULL);
    else if (worker < e->cfg.workers)
        e->coordinator->forward(e, worker, req);
    else
        deliver_error(e, req->to, e->texts[ND_TEXT_TRYAGAIN]);
}

void coordinator_query_outcome(nd_engine *e, uint32_t vshard, const nd_tx *tx)
{
    const nd_cmdrow *row = e->outcome_row;
    const uint16_t about = (uint16_t)vshard;
    participants_send_request(
        e, NULL, ASK_OUTCOME, vshard + 1, row, ND_COORDINATOR_VSHARD,
        (nd_arg[]){command_name_arg(row), {(const uint8_t *)tx, ND_TX_BYTES}, {(const uint8_t *)&about, 2}}, 3);
}

void coordinator_send_without_reply(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                    uint32_t argc)
{
    participants_send_request(e, NULL, ASK_OUTCOME, 0, row, vshard, argv, argc);
}

bool is_coordinator(const nd_engine *e)
{
    const group *g = &e->groups[0];
    return e->coordinator->sequencer && (!g->shared || (g->leads && g->lease_us));
}

bool logs_commit_early(const dist_txn *s)
{
    return s->batch ? !s->batch->judged : s->writes && !dist_txn_runs_on_coordinator(s) && !s->ask.watches.len;
}

void dist_txn_submit_to_sequencer(nd_engine *e, dist_txn *s)
{
    s->is_conditional = logs_commit_early(s);
    uint16_t vshards[ND_VSHARDS];
    ND_ASSERT(e->coordinator->sequencer && s->phase == PHASE_UNSEQUENCED && s->n > 0);
    ND_ASSERT(s->kind != KIND_WORKSPACE && !s->by_worker);
    for (uint32_t i = 0; i < s->n; i++)
        vshards[i] = s->parts[i].vshard;
    s->phase = PHASE_LOCKING;
    e->coordinator->due = true;
    nd_sequencer_add(e->coordinator->sequencer, s->id, vshards, s->n, dist_txn_deadline(e, s->began_ms),
                     logs_commit_early(s));
}

/* ---- replies to the client ---- */

void dist_txn_fail(nd_engine *e, dist_txn *s, const char *error)
{
    deliver_error(e, &s->to, error);
    dist_txn_mark_answered(e, s);
}

void dist_txn_send_reply(nd_engine *e, dist_txn *s)
{
    deliver_reply(e, &s->to, s->reply.p, s->reply.len);
    dist_txn_mark_answered(e, s);
}

bool is_left_out_of_txn_error(const nd_arg *result)
{
    static const char left_out[] = "-" TXN_LEFT_OUT "\r\n";
    return nd_bytes_equal(result, &(nd_arg){(const uint8_t *)left_out, sizeof left_out - 1});
}

bool result_is_refusal(const nd_arg *result)
{
    return result->len >= 3 && result->ptr[0] == '-' && !is_left_out_of_txn_error(result);
}

void log_refused_write(nd_engine *e, uint32_t vshard, const nd_arg *stored_key)
{
    char name[sizeof((nd_event *)0)->text] = "";
    const nd_arg key = nd_db_strip_prefix(stored_key);
    for (uint32_t i = 0; i < key.len && i + 1 < sizeof name; i++)
        name[i] = key.ptr[i] >= ' ' && key.ptr[i] < 127 ? (char)key.ptr[i] : '?';
    nd_engine_log_event(e, ND_EVENT_WRITE_REFUSED, vshard, 0, name);
}

const char *report_partial_commit(nd_engine *e, const nd_arg *refusal, char text[DAMAGE_TEXT_BYTES])
{
    e->m->transactions_damaged++;
    snprintf(text, DAMAGE_TEXT_BYTES, "ERR this transaction was applied only in part, and its keys are damaged: %.*s",
             (int)refusal->len - 3, (const char *)refusal->ptr + 1);
    return text;
}

/* Returns how many writes the participants refused, and the last error in *error. Lost results count as accepted. */
static uint32_t count_refused_writes(nd_engine *e, dist_txn *s, bool logs, nd_arg *error)
{
    uint32_t n = 0;
    for (participant *p = s->parts; p < s->parts + s->n; p++) {
        const txn_request slice = {.commands = p->slice};
        command c;
        p->at = 0;
        for (size_t at = 0; p->applied && p->at < p->results.len && next_command(e, &slice, &at, &c);) {
            if (c.row == e->time_row) /* the internal command that sets the time has no reply */
                continue;
            const nd_arg result = next_result(p);
            if (!result_is_refusal(&result))
                continue;
            n++;
            *error = result;
            if (logs)
                log_refused_write(e, c.vshard, &c.argv[nd_cmdrow_nth_key_index(c.row, c.argv, c.argc, 0)]);
        }
    }
    return n;
}

void dist_txn_reply_applied(nd_engine *e, dist_txn *s)
{
    nd_arg error = {0};
    char text[DAMAGE_TEXT_BYTES];
    if (count_refused_writes(e, s, false, &error) <= s->failing_writes) {
        dist_txn_send_reply(e, s);
        return;
    }
    count_refused_writes(e, s, true, &error);
    dist_txn_fail(e, s, report_partial_commit(e, &error, text));
}

void participants_merge_replies(nd_engine *e, dist_txn *s)
{
    ND_ASSERT(!e->coordinator->joined && !s->batch);
    bool lost = false;
    for (uint32_t i = 0; i < s->n; i++)
        lost |= s->parts[i].lost;
    if (lost) {
        dist_txn_fail(e, s, e->texts[ND_TEXT_UNKNOWN]);
        return;
    }
    (void)participant_index_table(e, s); /* fills the table of participants by vShard, which coordinator_reply uses */
    e->coordinator->joined = s;
    txn_run_commands(e, &s->ask, &s->to);
    e->coordinator->joined = NULL;
    deliver_reply(e, &s->to, e->reply.buf, e->reply.len);
    dist_txn_mark_answered(e, s);
}

bool coordinator_reply(nd_engine *e, const command *c, nd_reply *reply)
{
    dist_txn *s = e->coordinator->joined;
    if (!nd_cmdrow_has_keys(c->row) && !(c->row->flags & ND_CMD_ONCE))
        return false;
    if (dist_txn_runs_on_coordinator(s)) {
        workspace_run(e, &e->coordinator->workspace, c->row, c->argv, c->argc, reply);
        return true;
    }
    participant *p = &s->parts[e->coordinator->place[table_position(e, s, c->vshard)] - 1u];
    const nd_arg result = next_result(p);
    nd_reply_raw(reply, result.ptr, result.len);
    return true;
}

void participant_results(participant *p, const uint8_t *from, size_t n)
{
    p->results.len = p->at = 0;
    if (!n)
        return;
    if (!p->results.p) { /* a batch has hundreds of short results, which should share few pages */
        p->results = (bytes){malloc(FIRST_RESULTS_BYTES), 0, FIRST_RESULTS_BYTES};
        ND_ASSERT(p->results.p);
    }
    bytes_add(&p->results, from, n);
}

nd_arg next_result(participant *p)
{
    const uint8_t *at = p->results.p + p->at;
    const size_t left = p->results.len - p->at;
    ND_ASSERT(left >= 4 && left - 4 >= get32(at));
    p->at += 4 + get32(at);
    return (nd_arg){at + 4, get32(at)};
}

/* ---- commands that need several vShards at once ---- */

/* Whether this worker's rows of the vShard are still those that the optimistic read saw. */
static bool rows_unchanged_since_read(const nd_engine *e, const participant *p)
{
    const group *g = vshard_group(e, p->vshard);
    return g->mine && !e->shared_n && e->locks->changes[p->vshard] == p->changes;
}

bool dist_txn_read_fetched_values(nd_engine *e, dist_txn *s)
{
    ND_ASSERT(s->kind == KIND_WORKSPACE && !s->writes);
    const uint16_t *places = participant_index_table(e, s);
    workspace *w = workspace_acquire(e, s->validation.latest_ms > read_ms(e) ? s->validation.latest_ms : read_ms(e));
    const char *error = NULL;
    for (uint32_t i = 0; i < s->keys.n && !error && !e->fatal; i++) {
        participant *p = &s->parts[places[s->keys.v[i].vshard] - 1u];
        const nd_arg value = next_result(p);
        error = workspace_load_fetched_value(e, w, &s->keys.v[i], &value, s->error);
        if (s->keys.v[i].partial && !rows_unchanged_since_read(e, p))
            w->partials.real = NULL;
    }
    /* The pages at hand often suffice, as for XREAD. But a transaction may publish, so it must not run in vain. */
    bool readable = error || w->partials.real || s->ask.single;
    if (readable && !error) {
        e->coordinator->joined = s;
        txn_run_commands(e, &s->ask, &s->to);
        e->coordinator->joined = NULL;
        bytes_add(&s->reply, e->reply.buf, e->reply.len);
        readable = w->partials.real || !w->partials.missed;
    }
    workspace_release(e, w);
    if (error)
        dist_txn_fail(e, s, error);
    else if (readable)
        dist_txn_send_reply(e, s);
    return readable;
}

void dist_txn_plan_element_move(nd_engine *e, dist_txn *s)
{
    ND_ASSERT(s->kind == KIND_ELEMENT_MOVE && s->n >= 2);
    participant *from = &s->parts[0], *to = &s->parts[1];
    size_t size = 0;
    from->commands.len = to->commands.len = s->reply.len = 0;
    e->reply.resp = s->to.resp;
    element_move_compute_writes(e, &s->move, &from->results, &to->results, &from->commands, &to->commands);
    bytes_add(&s->reply, e->reply.buf, e->reply.len);
    for (uint32_t i = 0; i < s->n; i++)
        size += s->parts[i].commands.len ? PART_HEADER + s->parts[i].commands.len : 0;
    if (size > TXN_BYTES_MAX)
        dist_txn_fail(e, s, DIST_TXN_TOO_LARGE);
    else if (size && s->fenced)
        dist_txn_fail(e, s, FENCE_READONLY);
    else if (size == 0)
        dist_txn_send_reply(e, s);
}
