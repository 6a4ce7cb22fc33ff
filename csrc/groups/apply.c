/* apply.c: applies committed entries in log order. The entry format is at the top of batch.c. */
#include "groups/apply.h"

#include <errno.h>
#include <string.h>

#include "base/clock.h"
#include "clients/clients.h"
#include "commands/cmd_check.h"
#include "groups/rows/damage.h"
#include "groups/rows/disk_damage.h"
#include "groups/engines/cold_fetch.h"
#include "groups/engines/feed.h"
#include "groups/queues/forward.h"
#include "groups/log/log_tail.h"
#include "groups/log/trailer.h"
#include "groups/vshard/noop_writes.h"
#include "groups/queues/parking.h"
#include "groups/refusal.h"
#include "groups/requests/group_steps.h"
#include "groups/rows/run.h"
#include "groups/split.h"
#include "groups/rows/state_hash.h"
#include "groups/coordinator/coordinator.h"
#include "groups/txn/locks.h"
#include "groups/local/txn.h"
#include "groups/vshard/expiry.h"
#include "groups/vshard/write.h"
#include "waiting/blocking.h"

#define LOOK_AHEAD 16 /* number of commands whose rows are prefetched together */

/* ---- apply ---- */

static void apply_to_vshard(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                            const entry_time *when, nd_reply *reply)
{
    if (__builtin_expect(!(row->flags & ND_CMD_TXN), 1)) {
        txn_apply_write(e, row, vshard, argv, argc, when, reply);
        return;
    }
    nd_feed_row *search = &e->m->feeds[ND_FEED_SEARCH];
    const uint64_t changes = search->changes;
    locks_apply_protocol_command(e, row, vshard, argv, argc, when, reply);
    search->slices += search->changes != changes;
}

/* Applies the group step in e->argv to each of its vShards, by the rules of run_write. */
static void run_group_step(nd_engine *e, const nd_cmdrow *row, group *g, uint32_t argc, const entry_time *when,
                           uint64_t replay_index, nd_reply *reply)
{
    nd_feed_row *search = &e->m->feeds[ND_FEED_SEARCH];
    const uint64_t changes = search->changes;
    nd_arg argv[GROUP_STEP_ARGS_MAX];
    vshard_step step;
    ND_ASSERT(argc <= GROUP_STEP_ARGS_MAX);
    memcpy(argv, e->argv, argc * sizeof *argv);
    locks_prefetch_group_step(e, walk_group_step(e, row, argv), g->rows_end);
    reply->len = 0;
    nd_reply_raw(reply, &(uint8_t){GROUP_STEP_REPLY}, 1);
    for (step_walk w = walk_group_step(e, row, argv); !e->fatal && next_vshard_step(&w, &step);) {
        if (step.vshard >= g->rows_end || (e->ends && replay_index > e->ends[step.vshard]))
            continue;
        const size_t header = reply->len;
        nd_reply_raw(reply, (uint8_t[GROUP_REPLY_HEADER]){0}, GROUP_REPLY_HEADER);
        if (!replay_index || replay_index > nd_store_applied_index(e->store, step.vshard))
            locks_apply_vshard_step(e, row, argv, &step, when, reply);
        else if (!nd_reply_is_unheard(reply))
            refuse_skipped_proposal(e, g, g->flying, reply);
        if (reply->discard)
            continue;
        put16(reply->buf + header, (uint16_t)step.vshard);
        put32(reply->buf + header + 2, (uint32_t)(reply->len - header - GROUP_REPLY_HEADER));
    }
    search->slices += search->changes != changes;
}

/* Applies a write to its vShard (key partition), or to all vShards of the group. A nonzero replay_index is the write's
 * log index: vShards that have already applied it, or whose replay must stop before it (e->ends), are skipped. */
static void run_write(nd_engine *e, const nd_cmdrow *row, group *g, uint32_t vshard, uint32_t argc,
                      const entry_time *when, uint64_t replay_index, nd_reply *reply)
{
    uint32_t first = vshard, last = vshard;
    if (__builtin_expect(is_group_step(e, row), 0)) {
        run_group_step(e, row, g, argc, when, replay_index, reply);
        return;
    }
    if (vshard == ND_VSHARD_NONE) {
        first = g->first;
        last = g->rows_end - 1;
    }
    for (uint32_t v = first; v <= last && v < g->rows_end; v++) {
        if (e->ends && replay_index > e->ends[v])
            continue;
        reply->len = 0; /* a command for a whole group returns only the last vShard's reply */
        if (!replay_index || replay_index > nd_store_applied_index(e->store, v))
            apply_to_vshard(e, row, v, e->argv, argc, when, reply);
        else if (!nd_reply_is_unheard(reply))
            refuse_skipped_proposal(e, g, g->flying, reply);
    }
    if (__builtin_expect(row->fn == cmd_nd_resume, 0))
        damage_resume_halted_group(e, first);
}

/* Finds the first argument after the name of the command encoded at offset `at`. Returns false if there is none. */
static bool first_key(const bytes *from, size_t at, nd_arg *key)
{
    if (get32(from->p + at) < 2)
        return false;
    at += 8 + get32(from->p + at + 4);
    *key = (nd_arg){from->p + at + 4, get32(from->p + at)};
    return true;
}

/* Prefetches the rows of the next commands together, so that their cache misses overlap. Sets near[i] to the location
 * of the i-th command's key, or to {0} if the key was not looked up. */
static void prefetch_rows(nd_engine *e, const batch *b, uint32_t first, nd_placed near[LOOK_AHEAD])
{
    const uint32_t n = b->n_ops - first < LOOK_AHEAD ? b->n_ops - first : LOOK_AHEAD;
    const op *o = &b->ops[first];
    nd_prefetch_list rows;
    rows.n = 0;
    near[0] = (nd_placed){0};
    for (uint32_t i = 0; i < n && n > 1; i++) {
        near[i] = (nd_placed){0};
        if (vshard_for_log_entry(o[i].row, o[i].vshard) != ND_VSHARD_NONE && !(o[i].row->flags & ND_CMD_TXN) &&
            first_key(&b->entry, o[i].offset + 4, &near[i].key))
            near[i].place = nd_store_list_for_prefetch(e->store, &rows, o[i].vshard, ND_TYPE_STRING, &near[i].key);
    }
    nd_store_prefetch_list(&rows);
}

static void finish_batch(nd_engine *e, batch *b)
{
    if (__builtin_expect(b->splits, 0)) {
        const bool applied = split_apply(e, &e->groups[b->group], b->entry.p, b->entry.len, b->index, b->term);
        ND_ASSERT(applied);
    }
    e->waits.backlog.commits++;
    e->waits.backlog.commit_us += e->now_us - b->opened_us;
    batch_recycle(e, b);
}

/* Whether the write that has just run has had no effect, because it needs samples from object storage. */
static bool awaits_cold_data(const nd_engine *e, const nd_cmdrow *row)
{
    return __builtin_expect(e->lacks == LACKS_PARTS, 0) && !(row->flags & ND_CMD_TXN);
}

/* Gives the reply in e->reply to its receipt. A slice whose lock is over has no results, and those of a group step
 * are already kept. */
static void record_reply(nd_engine *e, const group *g, trailer_walk *w, uint32_t index, const command *c)
{
    const nd_arg reply = {e->reply.buf, (uint32_t)e->reply.len};
    const bool is_void = c->row == e->slice_row ? !reply.len || reply.ptr[0] != LOCK_APPLIED
                                                : c->row == e->group_slices_row || awaits_cold_data(e, c->row);
    trailer_take_reply(e, g, w, index, c->vshard, &reply, is_void);
}

static void apply_batch(nd_engine *e, group *g, batch *b)
{
    uint32_t done = b->before;
    nd_placed near[LOOK_AHEAD];
    trailer_walk receipts;
    ND_ASSERT(trailer_begin_walk(&receipts, b->entry.p, b->entry.len));
    e->entry_level = b->level;
    advance_read_stamp(e, b);
    g->now_ms = b->now_ms;
    if (__builtin_expect(b->is_part, 0))
        txns_apply(e, b);
    for (uint32_t k = 0; k < b->n_ops && !e->fatal; k++) {
        const op *o = &b->ops[k];
        if (k % LOOK_AHEAD == 0)
            prefetch_rows(e, b, k, near);
        nd_store_hint_next_key(e->store, &near[k % LOOK_AHEAD]);
        release_pending_op(e, b, o);
        e->clients->served = &o->to;
        const vshard_request req = batch_request_of(e, b, o);
        e->reply.len = 0;
        e->reply.resp = o->to.resp;
        const uint32_t index = e->command = done++;
        e->place = b->index;
        const entry_time when = {b->stamp, b->now_ms, command_seed(b->seed, e->command)};
        run_write(e, o->row, g, vshard_for_log_entry(o->row, o->vshard), req.argc, &when, g->shared ? b->index : 0,
                  &e->reply);
        if (receipts.items.len && trailer_wanted_version(e, g, &receipts, index))
            record_reply(e, g, &receipts, index, &(command){.row = o->row, .vshard = o->vshard});
        noop_record_outcome(e, o->row, o->vshard, req.argc);
        if (__builtin_expect(o->row == e->expire_row, 0)) /* count only deletes that removed a key, not duplicates */
            e->m->store_expired += e->reply.len == 4 && e->reply.buf[1] == '1';
        if (__builtin_expect(o->row == e->evict_row, 0))
            e->m->keys_evicted += e->reply.len == 4 && e->reply.buf[1] == '1';
        if (__builtin_expect(o->row == e->hexpire_row, 0) && e->reply.len && e->reply.buf[0] == ':')
            e->m->fields_expired += strtoull((const char *)e->reply.buf + 1, NULL, 10);
        if (awaits_cold_data(e, o->row))
            cold_fetch_enqueue(e, &req);
        else
            deliver_reply(e, &o->to, e->reply.buf, e->reply.len);
    }
    trailer_end_walk(e, g, &receipts);
    nd_store_hint_next_key(e->store, &(nd_placed){0});
    e->entry_level = 0;
    e->clients->served = NULL;
}

static int replay_entry(nd_engine *e, const nd_wal_rec *rec, bool keeps_receipts);

/* Applies the entry at `index` of a replicated group. First retries or fails this worker's proposals that another
 * leader overwrote: once an entry of a later term is committed at or before their index, they can never be
 * committed. */
static int apply_replicated(nd_engine *e, group *g, uint32_t number, uint64_t index)
{
    log_tail_entry *x = log_tail_at(&g->tail, index);
    ND_ASSERT(x && index == g->applied + 1);
    if (__builtin_expect(disk_damage_in_group(e, g), 0)) {
        g->stopped_at = index;
        return 0;
    }
    retry_overwritten_batches(e, g, index, x->term);
    uint64_t term = x->term;
    const int64_t before_ms = g->now_ms;
    batch *b = g->flying;
    if (b && b->index == index && b->term == term) {
        apply_batch(e, g, b);
        g->flying = b->next;
        finish_batch(e, b);
    } else if (x->kind == ND_WAL_DATA) {
        nd_wal_rec rec = {
            .group = number, .index = index, .term = term, .kind = ND_WAL_DATA, .data = x->p, .len = x->len};
        const uint64_t began_us = e->probes ? nd_clock_us() : 0;
        int rc = replay_entry(e, &rec, true);
        if (began_us)
            e->m->apply_pauses += apply_pace_record(&e->parking->pace, began_us, nd_clock_us());
        if (rc == -EBADMSG && !e->fatal) {
            g->stopped_at = index;
            return 0;
        }
        if (rc < 0)
            return rc;
    }
    g->applied = index;
    g->applied_term = term;
    state_hash_record_if_due(e, g, before_ms);
    return e->fatal;
}

/* Applies the next log entry of an unreplicated group, where every entry is one of this worker's own batches. */
static int apply_unreplicated(nd_engine *e, group *g, uint64_t index)
{
    batch *b = g->flying;
    ND_ASSERT(b && b->index == index && index == g->applied + 1);
    apply_batch(e, g, b);
    if (e->fatal)
        return e->fatal;
    g->applied = index;
    g->applied_term = b->term;
    g->flying = b->next;
    finish_batch(e, b);
    return 0;
}

bool nd_engine_is_store_full(const nd_engine *e) { return nd_store_is_full(e->store) != 0; }

static bool is_data_of_other_leader(const log_tail_entry *x) { return x && x->kind == ND_WAL_DATA && !x->own; }

static bool awaits_rows(const nd_engine *e, group *g)
{
    const log_tail_entry *x = e->probes ? log_tail_at(&g->tail, g->applied + 1) : NULL;
    return is_data_of_other_leader(x) && apply_pace_delays(&e->parking->pace, nd_clock_us(), x->is_fetching);
}

bool nd_engine_awaits_rows(nd_engine *e, uint32_t number) { return awaits_rows(e, &e->groups[number]); }

static bool must_postpone(const nd_engine *e, group *g, uint64_t index)
{
    return g->postponed || awaits_rows(e, g) ||
           (nd_engine_is_store_full(e) && is_data_of_other_leader(log_tail_at(&g->tail, index)));
}

uint32_t nd_engine_take_postponed(nd_engine *e, nd_commit *out)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < e->groups_n; i++) {
        group *g = &e->groups[i];
        if (g->postponed)
            out[n++] = (nd_commit){i, g->applied + 1, g->postponed};
        g->postponed = 0;
    }
    return n;
}

/* Prefetches for the steps of distributed transactions in all groups together, as each entry has only a few. */
static void prefetch_transaction_steps(nd_engine *e, const nd_commit *commits, uint32_t n)
{
    nd_prefetch_list rows;
    rows.n = 0;
    for (uint32_t i = 0; i < n; i++) {
        ND_ASSERT(commits[i].group < e->groups_n);
        if (e->groups[commits[i].group].flying)
            locks_list_rows_for_prefetch(e, e->groups[commits[i].group].flying, &rows);
    }
    nd_store_prefetch_list(&rows);
}

int nd_engine_commit(nd_engine *e, const nd_commit *commits, uint32_t n, uint64_t now_us)
{
    int stopped = 0;
    ND_ASSERT(!nd_store_has_savepoint(e->store)); /* no undo log may be active: it would undo committed writes */
    e->now_us = now_us;
    if (e->locked_n)
        prefetch_transaction_steps(e, commits, n);
    for (uint32_t i = 0; i < n; i++) {
        ND_ASSERT(commits[i].group < e->groups_n);
        group *g = &e->groups[commits[i].group];
        for (uint64_t index = commits[i].first; index <= commits[i].last && !g->stopped_at; index++) {
            if (g->shared && must_postpone(e, g, index)) {
                g->postponed = commits[i].last;
                stopped = ND_TURN_STOPPED;
                break;
            }
            int rc = g->shared ? apply_replicated(e, g, commits[i].group, index) : apply_unreplicated(e, g, index);
            if (rc < 0)
                return rc;
        }
        if (g->stopped_at) {
            discard_entries_up_to(e, g, commits[i].last);
            stopped = ND_TURN_STOPPED;
        }
    }
    for (uint32_t i = 0; e->splits.len && i < n; i++) {
        forward_dispatch(e, &e->groups[commits[i].group]);
        stopped = ND_TURN_STOPPED;
    }
    blocking_serve_ready(e);
    coordinator_advance(e);
    submit_orphan_page_cleanup(e);
    return stopped | (e->open_groups.n || txns_are_queued(e) ? ND_TURN_PROPOSE : 0);
}

/* ---- replay ---- */

void nd_engine_set_replay_limits(nd_engine *e, const uint64_t *indexes)
{
    e->ends = malloc(ND_VSHARDS * sizeof *e->ends);
    ND_ASSERT(e->ends);
    memcpy(e->ends, indexes, ND_VSHARDS * sizeof *e->ends);
}

/* Whether the vShard (key partition) may once have belonged to the group. A lagging replica can give vShards to a
 * split-off group before it applies the split's entry, and then still meets their commands in earlier entries. */
static bool may_have_owned_vshard(const nd_engine *e, const group *g, uint32_t vshard)
{
    const uint32_t per = ND_VSHARDS / e->cfg.groups;
    return vshard >= g->first && (vshard < g->rows_end || vshard / per == g->first / per);
}

/* Decodes the command at *at into e->argv and advances *at. Returns its row of the command table, or NULL if this
 * release cannot apply the command. */
static const nd_cmdrow *replay_command(nd_engine *e, const nd_wal_rec *rec, size_t *at, uint32_t *vshard,
                                       uint32_t *argc)
{
    if (rec->len - *at < COMMAND_HEADER)
        return NULL;
    const group *g = &e->groups[rec->group];
    const nd_cmdrow *row = nd_cmdtab_by_id(e->tab, get16(rec->data + *at));
    *vshard = get16(rec->data + *at + 2);
    *at += 4;
    *argc = decode_args(e, rec->data, rec->len, at);
    if (!row || !row->fn || !*argc || (*vshard != ND_VSHARD_NONE && !may_have_owned_vshard(e, g, *vshard)))
        return NULL;
    uint32_t begin;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, e->argv, *argc, &begin);
    return inner && inner->fn && nd_cmdrow_arity_fits(inner, *argc - begin) ? row : NULL;
}

/* Runs a command of an entry, with its arguments in e->argv. A read is there only for its transaction's receipt. */
static void replay_with_receipt(nd_engine *e, const nd_wal_rec *rec, const command *c, const entry_time *when,
                                trailer_walk *receipts)
{
    group *g = &e->groups[rec->group];
    nd_reply *r = &e->reply;
    const uint32_t index = e->command;
    const uint8_t resp = trailer_wanted_version(e, g, receipts, index);
    r->len = 0;
    r->resp = resp ? resp : r->resp;
    r->is_receipt = resp;
    r->discard = !resp;
    e->lacks = LACKS_NOTHING;
    if (c->row->flags & ND_CMD_WRITE)
        run_write(e, c->row, g, c->vshard, c->argc, when, rec->index, r);
    else if (resp && c->vshard < g->rows_end && rec->index > nd_store_applied_index(e->store, c->vshard))
        run(e, c->row, c->vshard, e->argv, c->argc, when, r);
    r->is_receipt = r->discard = false;
    if (resp)
        record_reply(e, g, receipts, index, c);
}

/* Decodes and applies a log entry. All commands are validated first: if the entry were applied in part, a newer version
 * that understands all of it would apply that part again. */
static int replay_entry(nd_engine *e, const nd_wal_rec *rec, bool keeps_receipts)
{
    group *g = &e->groups[rec->group];
    if (rec->len < ENTRY_HEADER || get16(rec->data) == 0 || get16(rec->data) > ND_APPLY_LEVEL)
        return -EBADMSG;
    uint32_t commands = get32(rec->data + 4);
    const uint64_t stamp = get64(rec->data + 8), seed = get64(rec->data + 16);
    int64_t now_ms = (int64_t)(stamp >> 16);
    command c;
    trailer_walk receipts;
    size_t at = ENTRY_HEADER;
    for (uint32_t k = 0; k < commands; k++)
        if (!replay_command(e, rec, &at, &c.vshard, &c.argc))
            return -EBADMSG;
    if (!trailer_begin_walk(&receipts, rec->data, rec->len))
        return -EBADMSG;
    if (!keeps_receipts && receipts.items.len) {
        receipts.items.len = 0;
        receipts_mark_incomplete(e, g);
    }
    at = ENTRY_HEADER;
    e->entry_level = get16(rec->data);
    for (uint32_t k = 0; k < commands && !e->fatal; k++) {
        c.row = replay_command(e, rec, &at, &c.vshard, &c.argc);
        e->command = k;
        if (c.row == e->time_row)
            now_ms = entry_time_parse(&e->argv[1]);
        replay_with_receipt(e, rec, &c, &(entry_time){stamp, now_ms, command_seed(seed, k)}, &receipts);
    }
    e->entry_level = 0;
    trailer_end_walk(e, g, &receipts);
    if (e->fatal)
        return e->fatal;
    e->newest = stamp > e->newest ? stamp : e->newest;
    g->stamp = stamp > g->stamp ? stamp : g->stamp;
    g->now_ms = now_ms;
    if (is_split_entry(rec->data) && !split_apply(e, g, rec->data, rec->len, rec->index, rec->term))
        return -EBADMSG;
    return 0;
}

int nd_engine_replay(nd_engine *e, const nd_wal_rec *recs, uint32_t n)
{
    ND_ASSERT(!nd_store_has_savepoint(e->store));
    for (uint32_t i = 0; i < n; i++) {
        if (recs[i].type != ND_WAL_ENTRY)
            continue;
        if (recs[i].group >= e->groups_n || !e->groups[recs[i].group].mine)
            return -EBADMSG;
        group *g = &e->groups[recs[i].group];
        if (recs[i].index <= g->applied || g->stopped_at)
            continue;
        if (recs[i].index != g->applied + 1)
            return -EBADMSG;
        int rc = recs[i].kind == ND_WAL_DATA      ? replay_entry(e, &recs[i], false)
                 : recs[i].kind > ND_WAL_KIND_MAX ? -EBADMSG
                                                  : 0;
        if (rc == -EBADMSG && !e->fatal) {
            g->stopped_at = recs[i].index;
            continue;
        }
        if (rc < 0)
            return rc;
        g->applied = recs[i].index;
        g->applied_term = recs[i].term;
        if (recs[i].kind == ND_WAL_DATA && nd_store_is_full(e->store))
            return (int)i + 1;
    }
    return (int)n;
}

uint64_t nd_engine_failed_entry_index(nd_engine *e, uint32_t number) { return e->groups[number].stopped_at; }

uint64_t nd_engine_newest_timestamp(nd_engine *e) { return e->newest; }

uint64_t nd_engine_applied_index(nd_engine *e, uint32_t number) { return e->groups[number].applied; }

uint64_t nd_engine_applied_term(nd_engine *e, uint32_t number) { return e->groups[number].applied_term; }

void nd_engine_applied_set(nd_engine *e, uint32_t number, uint64_t index, uint64_t term)
{
    e->groups[number].applied = index;
    e->groups[number].applied_term = term;
    receipts_mark_incomplete(e, &e->groups[number]);
}
