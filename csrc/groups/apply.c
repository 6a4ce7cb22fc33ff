/* apply.c: runs reads, and applies committed entries in log order. The entry format is at the top of batch.c. */
#include "groups/apply.h"

#include <errno.h>
#include <string.h>

#include "base/clock.h"
#include "channels/notify.h"
#include "clients/backpressure.h"
#include "clients/clients.h"
#include "clients/costs.h"
#include "clients/window.h"
#include "commands/cmd_check.h"
#include "commands/cmd_staging.h"
#include "groups/changes.h"
#include "groups/damage.h"
#include "groups/disk_damage.h"
#include "groups/engines/cold_fetch.h"
#include "groups/engines/vector_sets.h"
#include "groups/evict.h"
#include "groups/forward.h"
#include "groups/log_tail.h"
#include "groups/mirror.h"
#include "groups/noop_writes.h"
#include "groups/parking.h"
#include "groups/requests/request.h"
#include "groups/split.h"
#include "groups/state_hash.h"
#include "groups/txn/coordinator.h"
#include "groups/txn/locks.h"
#include "groups/txn_hooks.h"
#include "waiting/blocking.h"

#define LOOK_AHEAD 16 /* number of commands whose rows are prefetched together */

static void set_group_range(const nd_engine *e, const nd_cmdrow *row, nd_cmd *c)
{
    if (reads_whole_group(row)) {
        const group *g = vshard_group(e, c->vshard);
        c->vshard_first = g->first;
        c->vshard_last = g->last;
    }
}

/* Returns the maximum size of a reply: it must fit a client's output limit, and a shared-memory message to another
 * worker. */
size_t max_reply_size(const nd_engine *e)
{
    const size_t most = ND_RING_MESSAGE_BYTES_MAX - 64;
    return e->cfg.output_bytes_max < most ? e->cfg.output_bytes_max : most;
}

/* Returns the apply level (log format version) for a write: that of the log entry being applied. If no entry is being
 * applied, the write is a trial run for a future entry, and uses the cluster's level. */
static uint32_t apply_level_for_write(const nd_engine *e) { return e->entry_level ? e->entry_level : e->level; }

void run(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc, const entry_time *when,
         nd_reply *reply)
{
    const int fence = nd_store_fence_state(e->store, vshard);
    if (__builtin_expect(fence != ND_FENCE_OPEN, 0) && fence_rejects_command(e, fence, row, vshard, argv, argc, reply))
        return;
    nd_cmd c = {.store = e->store, /* naming all fields avoids zeroing the whole struct for each command */
                .tab = e->tab,
                .vshard = vshard,
                .vshard_first = vshard,
                .vshard_last = vshard,
                .stamp = when->stamp,
                .now_ms = when->now_ms,
                .seed = when->seed,
                .place = e->place,
                .number = e->command,
                .level = row->flags & ND_CMD_WRITE ? apply_level_for_write(e) : 0,
                .argv = argv,
                .argc = argc,
                .found = 0,
                .missed = 0,
                .paged = 0,
                .reply = reply,
                .max_reply_size = max_reply_size(e),
                .fatal = 0,
                .stopped = false,
                .owes = false,
                .reads = (row->flags & ND_CMD_READ) != 0,
                .lacks = LACKS_NOTHING,
                .parts_bytes = 0,
                .cold = &e->colds->cold,
                .all_indexed = e->level >= ND_LEVEL_UNLABELLED ? e->all_indexed : NULL,
                .reach = e->reach,
                .guard = damage_prepare_guard(e, row->flags & ND_CMD_WRITE, apply_level_for_write(e)),
                .waits = NULL};
    set_group_range(e, row, &c);
    if (__builtin_expect(e->evictor->uses != NULL, 0))
        evict_record_command_access(e, row, argv, argc);
    size_t before = reply->len;
    const bool timed = costs_should_time(e, row);
    uint64_t began_ns = timed ? nd_clock_ns(CLOCK_MONOTONIC) : 0;
    row->fn(&c);
    if (__builtin_expect(disk_has_damage(e), 0) &&
        disk_damage_replace_reply(e, row, vshard, argv, argc, c.fatal, reply, before))
        return;
    if (__builtin_expect(e->guard.found != 0, 0) && damage_handle_corrupt_collection(e, &c, before)) {
        run(e, row, vshard, argv, argc, when, reply);
        return;
    }
    e->lacks = LACKS_NOTHING;
    if (__builtin_expect(c.lacks, 0) && (c.reads || c.stopped)) {
        e->lacks = c.lacks;
        if (c.reads)
            series_reply_if_archived(&c, before);
    }
    if (timed && !c.fatal)
        costs_record_command(e, &(timed_run){row, argv, argc, vshard, reply->len - before, began_ns});
    e->m->by_command[row->number].runs++;
    if ((row->flags & (ND_CMD_READ | ND_CMD_INTERNAL)) == ND_CMD_READ) {
        e->m->keyspace_hits += c.found;
        e->m->keyspace_misses += c.missed;
    }
    e->made += reply->len - before;
    if (c.fatal && !e->fatal)
        e->fatal = c.fatal;
    if (__builtin_expect(c.owes, 0))
        e->owes = true;
}

void release_pending_op(nd_engine *e, const op *o)
{
    e->pending--;
    if (o->read)
        return;
    origin *from = find_client_origin(e, &o->to);
    if (from && from->pending && --from->pending == 0) {
        from->vshards = from->promised = from->planned_ns = from->largest = 0;
        if (o->to.src != SRC_LOCAL && !(o->to.src & SRC_REMOTE))
            window_reopen(e, o->to.src - 1u, o->to.conn, from);
    }
}

bool holds_leader_lease(const group *g) { return g->leads && nd_clock_us() < g->lease_us; }

/* Runs a read, and checks the leader lease only afterwards: a replica that lost its leadership during the read could
 * have missed the newest value. */
bool run_read_under_lease(nd_engine *e, const group *g, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                          uint32_t argc, nd_reply *reply)
{
    size_t before = reply->len;
    const entry_time when = time_for_read(e);
    run(e, row, vshard, argv, argc, &when, reply);
    if (!g || holds_leader_lease(g)) {
        if (__builtin_expect(row->fn == cmd_nd_export, 0) && reply->len > before && reply->buf[before] == STAGING_DONE)
            nd_reply_raw(reply, &(uint64_t){changes_key_version(e, vshard, &argv[1])}, 8);
        if (__builtin_expect(e->notify->classes & ND_NOTIFY_MISS, 0))
            notify_missed_keys(e, row, vshard, argv, argc);
        return true;
    }
    reply->len = before;
    return false;
}

/* Runs a read that waited for its client's earlier writes, once those are committed (`committed`) or refused. */
void run_read(nd_engine *e, batch *b, const op *o, bool committed)
{
    if (dest_is_gone(e, &o->to))
        return;
    /* Refuse the read if the client's worker has a backlog of replies. If postponed, it would see later writes. */
    if (peer_is_behind(e, &o->to)) {
        e->m->overload_refusals++;
        deliver_error(e, &o->to, e->texts[ND_TEXT_OVERLOAD]);
        return;
    }
    size_t at = o->offset + 4;
    uint32_t argc = decode_args(e, b->reads.p, b->reads.len, &at);
    ND_ASSERT(argc);
    if (__builtin_expect(e->colds->first != NULL, 0) &&
        cold_fetch_queue_behind_earlier(e, o->row, o->vshard, e->argv, argc, &o->to))
        return;
    e->reply.len = 0;
    e->reply.resp = o->to.resp;
    group *g = replicated_group_of(e, o->vshard);
    /* After the writes commit, the read needs no lease check if it arrived before they were proposed (`early`), or if
     * it precedes a pending group split and the leader lease that the split suspended has not expired. */
    const bool covered = committed && (o->early || (g && g->splitting && nd_clock_us() < g->paused_lease_us));
    if (__builtin_expect(o->row == e->vsim_row, 0) &&
        vector_sets_query(e, covered ? NULL : g, o->vshard, e->argv, argc, read_ms(e), &o->to))
        return;
    const bool leased = run_read_under_lease(e, covered ? NULL : g, o->row, o->vshard, e->argv, argc, &e->reply);
    if (__builtin_expect(e->lacks == LACKS_PARTS, 0))
        cold_fetch_enqueue(e, o->row, o->vshard, e->argv, argc, &o->to);
    else if (leased)
        deliver_reply(e, &o->to, e->reply.buf, e->reply.len);
    else
        forward_to_new_leader(e, g, o->row, o->vshard, e->argv, argc, &o->to);
}

/* ---- apply ---- */

uint64_t command_seed(uint64_t seed, uint32_t n)
{
    uint64_t z = seed + 0x9E3779B97F4A7C15ull * (n + 1);
    z = (z ^ (z >> 30)) * 0xBF58476D1CE4E5B9ull;
    z = (z ^ (z >> 27)) * 0x94D049BB133111EBull;
    return z ^ (z >> 31);
}

void refuse_skipped_proposal(nd_engine *e, group *g, const batch *b, nd_reply *reply)
{
    nd_reply_error(reply, e->texts[ND_TEXT_UNKNOWN]);
    if (g->leads && g->term == b->term)
        g->stopped_at = b->index;
}

static void apply_to_vshard(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                            const entry_time *when, nd_reply *reply)
{
    if (__builtin_expect((row->flags & ND_CMD_TXN) != 0, 0))
        locks_apply_protocol_command(e, row, vshard, argv, argc, when, reply);
    else
        txn_apply_write(e, row, vshard, argv, argc, when, reply);
}

/* Applies a write to its vShard (key partition), or to all vShards of the group. A nonzero replay_index is the write's
 * log index: vShards that have already applied it, or whose replay must stop before it (e->ends), are skipped. */
static void run_write(nd_engine *e, const nd_cmdrow *row, group *g, uint32_t vshard, uint32_t argc,
                      const entry_time *when, uint64_t replay_index, nd_reply *reply)
{
    uint32_t first = vshard, last = vshard;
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
        else if (!reply->discard)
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
            first_key(o[i].read ? &b->reads : &b->entry, o[i].offset + 4, &near[i].key))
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

static void apply_batch(nd_engine *e, group *g, batch *b)
{
    uint32_t done = b->before;
    nd_placed near[LOOK_AHEAD];
    e->entry_level = b->level;
    advance_read_stamp(e, b);
    g->now_ms = b->now_ms;
    if (__builtin_expect(b->is_part, 0))
        txns_apply(e, b); /* reads may wait for this batch too, as for any other that is in flight */
    for (uint32_t k = 0; k < b->n_ops && !e->fatal; k++) {
        const op *o = &b->ops[k];
        if (k % LOOK_AHEAD == 0)
            prefetch_rows(e, b, k, near);
        nd_store_hint_next_key(e->store, &near[k % LOOK_AHEAD]);
        release_pending_op(e, o);
        e->clients->served = &o->to;
        if (o->read) {
            run_read(e, b, o, true);
            continue;
        }
        size_t at = o->offset + 4;
        uint32_t argc = decode_args(e, b->entry.p, b->entry.len, &at);
        ND_ASSERT(argc);
        e->reply.len = 0;
        e->reply.resp = o->to.resp;
        e->command = done++;
        e->place = b->index;
        const entry_time when = {b->stamp, b->now_ms, command_seed(b->seed, e->command)};
        run_write(e, o->row, g, vshard_for_log_entry(o->row, o->vshard), argc, &when, g->shared ? b->index : 0,
                  &e->reply);
        noop_record_outcome(e, o->row, o->vshard, argc);
        if (__builtin_expect(o->row == e->expire_row, 0)) /* count only deletes that removed a key, not duplicates */
            e->m->store_expired += e->reply.len == 4 && e->reply.buf[1] == '1';
        if (__builtin_expect(o->row == e->evict_row, 0))
            e->m->keys_evicted += e->reply.len == 4 && e->reply.buf[1] == '1';
        if (__builtin_expect(o->row == e->hexpire_row, 0) && e->reply.len && e->reply.buf[0] == ':')
            e->m->fields_expired += strtoull((const char *)e->reply.buf + 1, NULL, 10);
        if (__builtin_expect(e->lacks == LACKS_PARTS, 0))
            cold_fetch_enqueue(e, o->row, o->vshard, e->argv, argc, &o->to);
        else
            deliver_reply(e, &o->to, e->reply.buf, e->reply.len);
    }
    nd_store_hint_next_key(e->store, &(nd_placed){0});
    e->entry_level = 0;
    e->clients->served = NULL;
}

static int replay_entry(nd_engine *e, const nd_wal_rec *rec);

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
    while (g->flying && (g->flying->term < x->term || g->flying->index < index)) {
        batch *b = g->flying;
        g->flying = b->next;
        retry_overwritten_batch(e, b);
    }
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
        int rc = replay_entry(e, &rec);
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
            log_tail_discard_up_to(e, g, commits[i].last);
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

/* Decodes and applies a log entry. All commands are validated first: if the entry were applied in part, a newer version
 * that understands all of it would apply that part again. */
static int replay_entry(nd_engine *e, const nd_wal_rec *rec)
{
    group *g = &e->groups[rec->group];
    if (rec->len < ENTRY_HEADER || get16(rec->data) == 0 || get16(rec->data) > ND_APPLY_LEVEL)
        return -EBADMSG;
    uint32_t commands = get32(rec->data + 4);
    const uint64_t stamp = get64(rec->data + 8), seed = get64(rec->data + 16);
    int64_t now_ms = (int64_t)(stamp >> 16);
    uint32_t vshard, argc;
    size_t at = ENTRY_HEADER;
    for (uint32_t k = 0; k < commands; k++)
        if (!replay_command(e, rec, &at, &vshard, &argc))
            return -EBADMSG;
    at = ENTRY_HEADER;
    for (uint32_t k = 0; k < commands; k++) {
        const nd_cmdrow *row = replay_command(e, rec, &at, &vshard, &argc);
        e->reply.discard = true;
        e->command = k;
        if (row == e->time_row)
            now_ms = entry_time_parse(&e->argv[1]);
        const entry_time when = {stamp, now_ms, command_seed(seed, k)};
        e->entry_level = get16(rec->data);
        run_write(e, row, g, vshard, argc, &when, rec->index, &e->reply);
        e->entry_level = 0;
        e->reply.discard = false;
        if (e->fatal)
            return e->fatal;
    }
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
        int rc = recs[i].kind == ND_WAL_DATA      ? replay_entry(e, &recs[i])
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

uint64_t nd_engine_reach(nd_engine *e, uint32_t number)
{
    uint64_t reach = 0;
    for (uint32_t v = e->groups[number].first; v < e->groups[number].rows_end; v++) {
        const uint64_t index = nd_store_applied_index(e->store, v);
        reach = index > reach ? index : reach;
    }
    return reach;
}

void nd_engine_applied_set(nd_engine *e, uint32_t number, uint64_t index, uint64_t term)
{
    e->groups[number].applied = index;
    e->groups[number].applied_term = term;
}
