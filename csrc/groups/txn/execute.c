/* execute.c: see execute.h. */
#include "groups/txn/execute.h"

#include <string.h>

#include "channels/pubsub.h"
#include "clients/clients.h"
#include "clients/costs.h"
#include "clients/turn_time.h"
#include "engine/entry.h"
#include "groups/log/batch.h"
#include "groups/log/receipts.h"
#include "groups/rows/run.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/participants.h"
#include "groups/txn/run_limits.h"
#include "groups/txn/timing.h"
#include "groups/vshard/noop_writes.h"
#include "groups/vshard/write.h"
#include "groups/rows/watch.h"

/* ---- watched keys ---- */

int64_t watched_key_valid_until(nd_engine *e, const txn_request *ask, size_t *at, int64_t now_ms)
{
    uint64_t mark;
    uint32_t vshard;
    int existed;
    nd_row row;
    const nd_arg key = next_watch(ask, at, &mark, &vshard, &existed);
    const int found = nd_store_get(e->store, vshard, &key, now_ms, false, &row);
    store_failed(e, found);
    if (found != existed || !watch_is_unchanged(e->watched, vshard, &key, mark))
        return 0;
    return found == 1 && row.expire_ms ? row.expire_ms : INT64_MAX;
}

bool watches_are_unchanged(nd_engine *e, const txn_request *ask, int64_t now_ms)
{
    for (size_t at = 0; at < ask->watches.len;)
        if (!watched_key_valid_until(e, ask, &at, now_ms))
            return false;
    return true;
}

/* ---- running a transaction's commands ---- */

static void run_write(nd_engine *e, const command *c, group *g, nd_reply *reply)
{
    ND_ASSERT(g && g->part);
    batch *b = g->part;
    e->command = b->done++;
    const entry_time when = {b->stamp, b->now_ms, command_seed(b->seed, e->command)};
    if (g->shared && b->index <= nd_store_applied_index(e->store, c->vshard))
        refuse_skipped_proposal(e, g, b, reply);
    else
        txn_apply_write(e, c->row, c->vshard, c->argv, c->argc, &when, reply);
}

/* Runs a command that stays within one vShard, or has no key. */
static void run_single_command(nd_engine *e, const command *c, nd_reply *reply)
{
    group *g = c->vshard == ND_VSHARD_NONE ? NULL : vshard_group(e, c->vshard);
    if (e->coordinator->joined && coordinator_reply(e, c, reply))
        return;
    if (e->coordinator->merged && g) {
        const uint8_t **result = &e->coordinator->merged->next[c->vshard];
        nd_reply_raw(reply, *result + 4, get32(*result));
        *result += 4 + get32(*result);
        return;
    }
    *(c->row->flags & ND_CMD_WRITE ? &e->m->commands_write : &e->m->commands_read) += 1;
    if (g)
        count_group_command(e, c->vshard);
    if (g && g->part && !(c->row->flags & ND_CMD_WRITE) && txn_logs_command(e->clients->served, c))
        g->part->done++;
    if (c->row->flags & ND_CMD_PUBSUB)
        pubsub_run_connectionless_command(e, c->row, c->argv, c->argc, reply);
    else if (!c->row->fn) /* UNWATCH, which has nothing left to do inside EXEC */
        nd_reply_simple(reply, "OK");
    else if (c->row->flags & ND_CMD_WRITE)
        run_write(e, c, g, reply);
    else if (!run_read_under_lease(e, g && g->shared && !g->part && !e->txns->leased ? g : NULL, c->row,
                                   g ? c->vshard : 0, c->argv, c->argc, reply))
        nd_reply_error(reply, e->texts[ND_TEXT_DEPOSED]);
}

/* Runs a command on keys of several vShards, one key at a time. Sums integer replies and concatenates arrays. */
static void run_key_by_key(nd_engine *e, const command *c, part_runner *run_part, nd_reply *reply)
{
    nd_reply *r = &e->txns->part;
    nd_arg argv[ND_CMD_PART_ARGS];
    command part = {.row = c->row, .argv = argv};
    int64_t sum = 0;
    bool sums = false, failed = false;
    size_t start = reply->len;
    for (uint32_t i = 1; i < key_args_end_index(c) && !e->fatal; i += (uint32_t)c->row->key_step) {
        part.argc = single_key_command(c, i, argv, &part.vshard);
        r->len = 0;
        r->resp = reply->resp;
        r->refused = false;
        run_part(e, &part, r);
        reply->refused |= r->refused;
        if (r->len == 0) /* the store failed */
            return;
        if (failed) /* keep the first error as the reply, but run all parts, as they are all in the log */
            continue;
        failed = r->buf[0] == '-';
        if (r->buf[0] == ':') {
            sums = true;
            sum += strtoll((const char *)r->buf + 1, NULL, 10);
        } else if (r->buf[0] == '*') { /* an array of one element */
            if (i == 1)
                nd_reply_array(reply, (key_args_end_index(c) - 1) / (uint32_t)c->row->key_step);
            nd_reply_raw(reply, r->buf + 4, r->len - 4);
        } else { /* +OK, or an error */
            reply->len = start;
            nd_reply_raw(reply, r->buf, r->len);
        }
    }
    if (sums && !failed)
        nd_reply_int(reply, sum);
}

/* A read that is in the log has a place among its entry's commands, even if it does not run here. */
static void skip_read(nd_engine *e, const command *c, const dest *to)
{
    batch *part = vshard_group(e, c->vshard)->part;
    if (part && !e->coordinator->merged && txn_logs_command(to, c))
        part->done++;
}

/* Runs a connection's run. Its reply ends before the first read that does not fit, unless a write follows. */
static void execute_run(nd_engine *e, const txn_request *ask, const dest *to, nd_reply *r)
{
    const uint64_t busy_ns = e->busy_ns;
    uint32_t n = 0, unrepeatable = UINT32_MAX; /* is counted only when it matters */
    bool has_ended = false;
    command c;
    for (size_t at = 0; !e->fatal && next_command(e, ask, &at, &c);) {
        const size_t before = r->len;
        n++;
        if (has_ended) {
            skip_read(e, &c, to);
            continue;
        }
        run_single_command(e, &c, r);
        if (c.row->flags & ND_CMD_WRITE)
            noop_record_outcome(e, c.row, c.vshard, c.argc);
        const bool fits = run_has_room_for_read(e, ask, to, r->len);
        if (fits && !turn_time_exceeds_budget(e, e->busy_ns - busy_ns))
            continue;
        unrepeatable = unrepeatable == UINT32_MAX ? run_count_up_to_last_write(e, ask) : unrepeatable;
        has_ended = n >= unrepeatable;
        if (!fits && n > unrepeatable) {
            r->len = before;
        } else if (r->len > run_reply_bytes_max(e)) {
            r->len = before;
            nd_reply_error(r, TXN_LEFT_OUT);
        }
    }
}

void txn_run_commands(nd_engine *e, const txn_request *ask, const dest *to)
{
    nd_reply *r = &e->reply;
    r->len = 0;
    r->resp = to->resp;
    e->clients->served = to;
    if (!ask->single)
        nd_reply_array(r, ask->n);
    if (ask->is_run) {
        execute_run(e, ask, to, r);
        e->clients->served = NULL;
        return;
    }
    const timing_start start = timing_begin(e);
    command c;
    for (size_t at = 0; !e->fatal && next_command(e, ask, &at, &c);) {
        size_t before = r->len;
        txn_run_command(e, &c, run_single_command, r);
        /* Drop only the reply: the writes must not depend on output limits. */
        if (r->len > max_reply_size(e) && r->len - before > sizeof TXN_LEFT_OUT) {
            r->len = before;
            nd_reply_error(r, TXN_LEFT_OUT);
        }
    }
    timing_end_transaction(e, &start, ask, true);
    e->clients->served = NULL;
}

/* Returns false if the command needs the log, or the lease has ended. Otherwise its reply is in e->reply. */
static bool try_without_log(nd_engine *e, const command *c, const dest *to)
{
    if (c->row->flags & ND_CMD_WRITE)
        return noop_is_likely(e, c->row, c->vshard, c->argc) &&
               noop_try_without_logging(e, &(vshard_request){c->row, c->vshard, c->argc, c->argv, to});
    e->reply.len = 0;
    e->m->commands_read++;
    count_group_command(e, c->vshard);
    return run_read_under_lease(e, replicated_group_of(e, c->vshard), c->row, c->vshard, c->argv, c->argc, &e->reply);
}

bool txn_answer_run_without_log(nd_engine *e, const txn_request *ask, const dest *to)
{
    const dest *served = e->clients->served;
    const uint64_t busy_ns = e->busy_ns;
    nd_reply *r = &e->txns->part;
    command c;
    r->len = 0;
    nd_reply_array(r, ask->n);
    const size_t empty = r->len;
    e->reply.resp = to->resp;
    e->clients->served = to;
    for (size_t at = 0; next_command(e, ask, &at, &c) && !turn_time_exceeds_budget(e, e->busy_ns - busy_ns);) {
        const bool is_read = !(c.row->flags & ND_CMD_WRITE);
        if ((is_read && r->len == empty) || !try_without_log(e, &c, to) ||
            (is_read && !run_has_room_for_read(e, ask, to, r->len + e->reply.len)))
            break;
        nd_reply_raw(r, e->reply.buf, e->reply.len);
    }
    e->clients->served = served;
    if (r->len > empty)
        deliver_reply(e, to, r->buf, r->len);
    return r->len > empty;
}

void txn_run(nd_engine *e, const txn_request *ask, const dest *to)
{
    txn_run_commands(e, ask, to);
    if (to->tag)
        receipts_keep(e, vshard_group(e, to->seq),
                      &(receipt){to->tag, RECEIPT_REPLY, {e->reply.buf, (uint32_t)e->reply.len}});
    deliver_reply(e, to, e->reply.buf, e->reply.len);
}

void txn_run_command(nd_engine *e, const command *c, part_runner *run_part, nd_reply *reply)
{
    if (is_split_across_vshards(c))
        run_key_by_key(e, c, run_part, reply);
    else
        run_part(e, c, reply);
}

txn_request txn_commands_to_log(const txn *t)
{
    const txn_request effects = {.commands = bytes_view(&t->effects)};
    return t->tried ? effects : t->ask;
}

void txn_run_effects(nd_engine *e, txn *t)
{
    ND_ASSERT(t->tried);
    command c;
    const txn_request done = txn_commands_to_log(t);
    e->clients->served = &t->to;
    e->costs->is_repeat = t->tried;
    for (size_t at = 0; !e->fatal && next_command(e, &done, &at, &c);) {
        e->reply.len = 0;
        run_single_command(e, &c, &e->reply);
    }
    e->costs->is_repeat = false;
    e->clients->served = NULL;
    deliver_reply(e, &t->to, t->answer.p, t->answer.len);
}
