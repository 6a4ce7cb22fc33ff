/* batch.c: collects writes into batches, encodes them as log entries and proposes them. apply.c decodes the entries.
 *
 * Entry (little-endian, unaligned):
 *
 *   offset size
 *        0    2  apply level (log format version): the highest that the commands need. From cluster level 8 on, it is
 *                at least the cluster's level (cmd.h). A release that does not know the level halts the group.
 *        2    2  flags: 1 = the entry splits the group (split.h)
 *        4    4  number of commands
 *        8    8  stamp: hybrid logical clock, milliseconds << 16 | logical; increases with each entry of a group
 *       16    8  seed, drawn at random: the only randomness a command may use
 *       24       commands; the first may be nd.time, which sets the time for the others (entry_time.h)
 *
 * Command:
 *        0    2  id of the command (workers/commands; never reused)
 *        2    2  vShard, 65535 = every vShard of the group
 *        4    4  number of arguments, the name included
 *        8       arguments: u32 length, bytes
 */
#include "groups/batch.h"

#include "commands/hash.h"

#include <errno.h>
#include <string.h>

#include "base/slot.h"
#include "channels/tracking.h"
#include "clients/clients.h"
#include "clients/progress.h"
#include "clients/window.h"
#include "commands/cmd_staging.h"
#include "groups/apply.h"
#include "groups/damage.h"
#include "groups/disk_damage.h"
#include "groups/engines/cold_fetch.h"
#include "groups/engines/vector_sets.h"
#include "groups/follower_read.h"
#include "groups/forward.h"
#include "groups/log_tail.h"
#include "groups/mirror.h"
#include "groups/noop_writes.h"
#include "groups/parking.h"
#include "groups/requests/request.h"
#include "groups/split.h"
#include "groups/txn/coordinator.h"
#include "groups/txn_hooks.h"
#include "store/expiry.h"
#include "waiting/blocking.h"

#define POOL_MAX 64
#define PROPOSED_BYTES_MAX 33554432 /* with one more append, this stays below what Raft accepts uncommitted */

/* ---- batches ---- */

batch *batch_new(nd_engine *e, uint32_t number)
{
    batch *b = e->pool;
    if (b) {
        e->pool = b->next;
        e->pool_n--;
        e->pool_bytes -= b->entry.cap + b->reads.cap;
    } else {
        b = calloc(1, sizeof *b);
        ND_ASSERT(b);
    }
    b->next = NULL;
    b->group = number;
    b->index = 0;
    b->term = e->groups[number].shared ? e->groups[number].term : 0;
    b->n_ops = b->commands = 0;
    b->grows = 0;
    b->needs_space = b->is_part = b->joined = b->splits = false;
    b->txns = NULL;
    b->beside = NULL;
    b->level = 1;
    b->reads.len = 0;
    b->opened_us = e->now_us;
    b->start_ms = (uint32_t)progress_now_ms(e);
    b->entry.len = 0;
    bytes_reserve(&b->entry, ENTRY_HEADER);
    b->entry.len = ENTRY_HEADER;
    return b;
}

static void batch_free(batch *b)
{
    free(b->entry.p);
    free(b->reads.p);
    free(b->ops);
    free(b);
}

void batch_recycle(nd_engine *e, batch *b)
{
    e->gathered_bytes -= b->entry.len - ENTRY_HEADER + b->grows;
    e->deferred_bytes -= b->reads.len;
    if (__builtin_expect(b->splits, 0))
        resume_group_after_split(e, &e->groups[b->group]);
    if (b->index) {
        e->groups[b->group].moved_ms = progress_now_ms(e);
        log_tail_adopt_buffer(e, &e->groups[b->group], b);
    }
    size_t held = b->entry.cap + b->reads.cap;
    if (e->pool_n >= POOL_MAX || e->pool_bytes + held > e->cfg.gather_bytes_max / 2) {
        batch_free(b);
        return;
    }
    b->next = e->pool;
    e->pool = b;
    e->pool_n++;
    e->pool_bytes += held;
}

static void free_batch_list(batch *b)
{
    while (b) {
        batch *next = b->next;
        batch_free(b);
        b = next;
    }
}

void batches_free(nd_engine *e)
{
    for (uint32_t i = 0; i < e->groups_n; i++) {
        free_batch_list(e->groups[i].open);
        free_batch_list(e->groups[i].sealed);
        log_tail_free(e, &e->groups[i]);
        free_batch_list(e->groups[i].flying);
        free(e->groups[i].halted);
        free(e->groups[i].damaged);
    }
    free_batch_list(e->pool);
}

static op *batch_add_op(batch *b)
{
    if (b->n_ops == b->cap_ops) {
        b->cap_ops = b->cap_ops ? b->cap_ops * 2 : 64;
        b->ops = realloc(b->ops, b->cap_ops * sizeof *b->ops);
        ND_ASSERT(b->ops);
    }
    return &b->ops[b->n_ops++];
}

/* Whether a key of the command has the reserved prefix that encodes its database number (SELECT). Releases from before
 * multiple databases must not apply the command: they would not strip the prefix from the keys that SORT names. */
static bool has_database_prefix(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    return (argc > 1 && nd_key_is_reserved(argv[1].ptr, argv[1].len)) ||
           ((row->flags & ND_CMD_TO_DB) && argc > 2 && nd_key_is_reserved(argv[2].ptr, argv[2].len));
}

/* Returns the highest apply level (log format version) needed by the commands that a distributed transaction runs on
 * one vShard, and at least `level`. */
static uint8_t slice_apply_level(const nd_engine *e, const nd_arg *commands, uint8_t level)
{
    for (size_t at = 0; commands->len - at >= COMMAND_HEADER;) {
        const nd_cmdrow *row = nd_cmdtab_by_id(e->tab, get16(commands->ptr + at));
        const uint32_t argc = get32(commands->ptr + at + 4);
        nd_arg *argv = args_decode(commands->ptr + at + COMMAND_HEADER, argc);
        at += logged_command_size(argv, argc);
        const uint8_t wanted = row ? nd_cmdrow_min_apply_level(row, argv, argc) : 0;
        level = wanted > level ? wanted : level;
        free(argv);
    }
    return level;
}

/* Raises the batch's apply level (log format version) to the level that the command needs. For ONCE, the exactly-once
 * wrapper, the wrapped command counts too. */
static void raise_apply_level(const nd_engine *e, batch *b, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    uint32_t at = 0;
    const nd_cmdrow *inner = row->flags & ND_CMD_ONCE ? nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &at) : row;
    uint8_t wanted = inner ? nd_cmdrow_min_apply_level(inner, argv + at, argc - at) : 0;
    uint8_t level = wanted > row->level ? wanted : row->level;
    if (row == e->slice_row && e->level < ND_APPLY_LEVEL) /* otherwise the entry gets the highest level anyway */
        level = slice_apply_level(e, &argv[2], level);
    if (inner && level < ND_LEVEL_DATABASES && __builtin_expect(has_database_prefix(inner, argv + at, argc - at), 0))
        level = ND_LEVEL_DATABASES;
    b->level = level > b->level ? level : b->level;
}

void batch_add(nd_engine *e, batch *b, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    log_encode(&b->entry, row->id, (uint16_t)vshard, argv, argc);
    raise_apply_level(e, b, row, argv, argc);
    b->commands++;
}

/* ---- submit ---- */

static void seal_open_batch(group *g)
{
    batch *b = g->open;
    g->open = NULL;
    if (g->sealed)
        g->sealed_last->next = b;
    else
        g->sealed = b;
    g->sealed_last = b;
}

static batch *open_batch(nd_engine *e, group *g, uint32_t number, size_t size)
{
    if (g->open && g->open->commands > 0 &&
        (g->open->entry.len + size > ND_BATCH_BYTES_MAX || g->open->commands >= ND_BATCH_COMMANDS_MAX))
        seal_open_batch(g);
    if (!g->open)
        g->open = batch_new(e, number);
    if (!g->listed) {
        g->listed = true;
        list_push(&e->open_groups, number);
    }
    return g->open;
}

void submit_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                  const dest *to, origin *from)
{
    uint32_t number = group_number_of_vshard(e, vshard);
    group *g = &e->groups[number];
    size_t size = logged_command_size(argv, argc);
    batch *b = open_batch(e, g, number, size);
    op *o = batch_add_op(b);
    *o = (op){.to = *to, .read = false, .vshard = (uint16_t)vshard, .row = row};
    o->offset = log_append_command(&b->entry, row->id, vshard_for_log_entry(row, vshard), argv, argc, size);
    b->commands++;
    /* A distributed transaction cannot fail for a full disk once it commits, so its lock request is checked instead. */
    b->needs_space |= row->flags & ND_CMD_DENYOOM || (row == e->lock_row && lock_request_needs_storage(&argv[2]));
    raise_apply_level(e, b, row, argv, argc);
    uint64_t grows = row->flags & (ND_CMD_GROWS | ND_CMD_ONCE) ? estimate_row_growth(e, row, vshard, argv, argc) : 0;
    b->grows += grows;
    e->gathered_bytes += size + grows;
    e->pending++;
    if (from) {
        from->pending++;
        from->vshards |= 1ull << (vshard & 63);
        from->largest = size > from->largest ? (uint32_t)size : from->largest;
    }
    e->m->commands_write++;
    count_group_command(e, vshard);
}

static void defer_read(nd_engine *e, group *g, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                       const dest *to)
{
    size_t size = logged_command_size(argv, argc);
    if (e->deferred_bytes + size > e->cfg.gather_bytes_max) {
        e->m->overload_refusals++;
        deliver_error(e, to, e->texts[ND_TEXT_OVERLOAD]);
        return;
    }
    /* Attach the read to the group's newest batch of writes, so that it runs after every write that it must see. */
    batch *b = g->open ? g->open : g->sealed ? g->sealed_last : g->flying_last;
    ND_ASSERT(b);
    op *o = batch_add_op(b);
    *o = (op){.to = *to, .read = true, .early = g->open || g->sealed, .vshard = (uint16_t)vshard, .row = row};
    o->offset = log_append_command(&b->reads, row->id, (uint16_t)vshard, argv, argc, size);
    e->deferred_bytes += size;
    e->pending++;
}

const char *not_leader_error(nd_engine *e, const group *g, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                             bool tls, char text[MOVED_BYTES])
{
    uint32_t begin = 0;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &begin);
    uint32_t key = inner ? nd_cmdrow_nth_key_index(inner, argv + begin, argc - begin, 0) : 0;
    const node_address *leader = g->leader ? find_node_address(e, (g->leader - 1) / ND_WORKERS_MAX + 1) : NULL;
    if (!leader || !key)
        return e->texts[ND_TEXT_CLUSTERDOWN];
    const nd_arg *name = &argv[begin + key];
    format_moved_error(leader, (g->leader - 1) % ND_WORKERS_MAX, tls, nd_slot_of(name->ptr, name->len), text,
                       MOVED_BYTES);
    return text;
}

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

/* ---- splits ---- */

void batch_queue_split(nd_engine *e, group *g, const nd_arg argv[2])
{
    if (g->open)
        seal_open_batch(g);
    batch *b = open_batch(e, g, (uint32_t)(g - e->groups), 0);
    batch_add(e, b, e->split_row, g->first, argv, 2);
    e->gathered_bytes += b->entry.len - ENTRY_HEADER;
    b->splits = true;
    seal_open_batch(g);
}

batch *batches_detach_unproposed(group *g)
{
    if (g->open)
        seal_open_batch(g);
    batch *first = g->sealed;
    g->sealed = NULL;
    return first;
}

void batches_requeue_for_leader(nd_engine *e, group *g, batch *b)
{
    for (batch *next; b; b = next) {
        next = b->next;
        forward_requeue_batch(e, g, b, e->texts[ND_TEXT_DEPOSED]);
        batch_recycle(e, b);
    }
}

static void resubmit_command(nd_engine *e, batch *b, const op *o)
{
    group *g = vshard_group(e, o->vshard);
    const bytes *from = o->read ? &b->reads : &b->entry;
    size_t at = o->offset + 4;
    const uint32_t argc = decode_args(e, from->p, from->len, &at);
    if (split_outdates_command(g, o->row, &o->to))
        split_refuse_outdated_command(e, g, &o->to);
    else if (!o->read)
        submit_write(e, o->row, o->vshard, e->argv, argc, &o->to, find_client_origin(e, &o->to));
    else if (g->open || g->sealed)
        defer_read(e, g, o->row, o->vshard, e->argv, argc, &o->to);
    else
        run_read(e, b, o, false);
    release_pending_op(e, o);
}

void batches_resubmit(nd_engine *e, batch *b)
{
    for (batch *next; b; b = next) {
        next = b->next;
        for (uint32_t k = 0; k < b->n_ops; k++)
            resubmit_command(e, b, &b->ops[k]);
        batch_recycle(e, b);
    }
}

/* Whether the group's log ends with a split entry that is not yet applied. No entry may be appended until it is. */
static bool awaits_split(const group *g) { return g->splitting && g->flying && g->flying_last->splits; }

/* Whether the group has proposed so much that further batches must wait. All nodes together may admit more. */
static bool awaits_commits(const nd_engine *e, const group *g)
{
    size_t size = 0;
    for (const batch *b = g->flying; b && e->gathered_bytes > PROPOSED_BYTES_MAX; b = b->next)
        size += b->entry.len;
    return size > PROPOSED_BYTES_MAX;
}

/* ---- seal, propose ---- */

static void finalize_log_entry(nd_engine *e, batch *b, uint64_t stamp, uint64_t seed)
{
    group *g = &e->groups[b->group];
    stamp = stamp > g->stamp ? stamp : g->stamp + 1;
    g->stamp = stamp;
    entry_time_set_expiry_clock(e, b, stamp);
    /* Use at least the cluster's log format version, because the version that a write needs can depend on the stored
     * value, as for RENAME of a graph. */
    if (e->level >= ND_LEVEL_LONG_OFFSETS && b->level < e->level)
        b->level = (uint8_t)e->level;
    uint8_t *p = b->entry.p;
    put16(p, b->level);
    put16(p + 2, b->splits ? ND_ENTRY_SPLITS : 0);
    put32(p + 4, b->commands);
    put64(p + 8, stamp);
    put64(p + 16, seed);
    b->stamp = stamp;
    b->seed = seed;
}

void batch_build_log_record(nd_engine *e, uint32_t i, uint64_t stamp, uint64_t seed)
{
    batch *b = e->rec_batches[i];
    finalize_log_entry(e, b, stamp, seed);
    e->recs[i] = (nd_wal_rec){.type = ND_WAL_ENTRY,
                              .kind = ND_WAL_DATA,
                              .group = b->group,
                              .data = b->entry.p,
                              .len = (uint32_t)b->entry.len};
}

nd_wal_rec *nd_engine_sealed_records(nd_engine *e) { return e->recs; }

/* Rotates the list of groups with pending writes, if `first` is still at its head. This keeps the other groups from
 * starving, because only the head is sure to get an entry into the next log append. */
static void rotate_pending_groups(list *groups, uint32_t first)
{
    if (groups->n < 2 || groups->v[0] != first)
        return;
    memmove(groups->v, groups->v + 1, (groups->n - 1) * sizeof first);
    groups->v[groups->n - 1] = first;
}

/* Requeues the commands of batches from an earlier term, so that they are checked again: another leader may have let a
 * transaction lock their keys in the meantime. */
static void requeue_old_term_batches(nd_engine *e, group *g)
{
    while (g->sealed && g->sealed->term && g->sealed->term != g->term) {
        batch *b = g->sealed;
        g->sealed = b->next;
        forward_requeue_batch(e, g, b, e->texts[ND_TEXT_DEPOSED]);
        batch_recycle(e, b);
        e->went_on = true;
    }
}

/* Takes batches from every group that has pending writes, until the log append reaches its size limit. */
int nd_engine_seal_batches(nd_engine *e, uint64_t stamp, uint64_t seed, uint64_t now_us, uint32_t alone)
{
    size_t total = 0;
    e->waits.backlog.sealed_ms = progress_now_ms(e);
    uint32_t n = txns_are_queued(e) ? txns_add_to_log_append(e, stamp, seed, alone, &total) : 0, kept = 0;
    uint32_t first = e->open_groups.n ? e->open_groups.v[0] : 0;
    for (uint32_t i = 0; i < e->open_groups.n; i++) {
        uint32_t number = e->open_groups.v[i];
        group *g = &e->groups[number];
        if (__builtin_expect(txns_block_group(e, number) || awaits_split(g) || awaits_commits(e, g), 0)) {
            e->open_groups.v[kept++] = number;
            continue;
        }
        if (g->open && g->open->commands > 0 && !g->sealed)
            seal_open_batch(g);
        if (g->shared)
            requeue_old_term_batches(e, g);
        batch *b = g->sealed;
        while (b && n < ND_GROUPS_MAX && (n == 0 || total + b->entry.len <= 2 * ND_BATCH_BYTES_MAX)) {
            e->rec_batches[n] = b;
            batch_build_log_record(e, n, stamp, seed + n);
            n++;
            total += b->entry.len;
            b = b->splits ? NULL : b->next;
        }
        if (b || g->open || g->splitting)
            e->open_groups.v[kept++] = number;
        else
            g->listed = false;
    }
    e->open_groups.n = kept;
    rotate_pending_groups(&e->open_groups, first);
    for (uint32_t i = 0; i < e->groups_n && e->went_on; i++)
        if (e->groups[i].away.returned)
            forward_dispatch(e, &e->groups[i]);
    e->recs_n = n;
    if (n) {
        e->m->batches += n;
        e->m->batch_bytes += total;
    }
    return (int)n;
}

int nd_engine_sealed_needs_space(nd_engine *e)
{
    for (uint32_t i = 0; i < e->recs_n; i++)
        if (e->rec_batches[i]->needs_space)
            return 1;
    return 0;
}

/* Removes a batch from the front of its group's queue of batches that wait to be proposed. */
static void dequeue_sealed(nd_engine *e, batch *b)
{
    group *g = &e->groups[b->group];
    if (b->is_part)
        return; /* a batch that holds transactions is never in that queue */
    ND_ASSERT(g->sealed == b);
    g->sealed = b->next;
    b->next = NULL;
}

/* Fails the batch's writes with the error `text`. The reads that waited for these writes run on the current rows, or
 * fail too if the group is halted. */
void refuse_batch(nd_engine *e, batch *b, const char *text)
{
    const char *halted = e->groups[b->group].halted;
    for (uint32_t k = 0; k < b->n_ops; k++) {
        const op *o = &b->ops[k];
        release_pending_op(e, o);
        if (o->read && !halted)
            run_read(e, b, o, false);
        else
            deliver_error(e, &o->to, o->read ? halted : text);
    }
    txns_refuse_all_in_batch(e, b, text);
    batch_recycle(e, b);
}

void retry_overwritten_batch(nd_engine *e, batch *b)
{
    for (uint32_t k = 0; k < b->n_ops; k++) {
        const op *o = &b->ops[k];
        size_t at = o->offset + 4;
        release_pending_op(e, o);
        uint32_t argc =
            o->read ? decode_args(e, b->reads.p, b->reads.len, &at) : decode_args(e, b->entry.p, b->entry.len, &at);
        if (progress_is_overdue(e, &o->to, b->start_ms))
            deliver_error(e, &o->to, e->texts[ND_TEXT_DEPOSED]);
        else
            forward_to_new_leader(e, &e->groups[b->group], o->row, o->vshard, e->argv, argc, &o->to);
    }
    txns_forward_to_new_leader(e, b);
    batch_recycle(e, b);
}

uint32_t nd_engine_on_batches_proposed(nd_engine *e, uint32_t n)
{
    ND_ASSERT(n == e->recs_n);
    uint32_t refused = 0;
    for (uint32_t i = 0; i < n; i++) {
        batch *b = e->rec_batches[i];
        group *g = &e->groups[b->group];
        dequeue_sealed(e, b);
        if (e->recs[i].index == 0) {
            uint64_t text = e->recs[i].term;
            ND_ASSERT(text < ND_TEXTS && !b->joined);
            if (text == ND_TEXT_HALTED)
                e->m->halted_refusals += b->commands;
            else
                e->m->overload_refusals += b->commands;
            refused++;
            if (text != ND_TEXT_DEPOSED || !g->shared) {
                refuse_batch(e, b, text == ND_TEXT_HALTED && g->halted ? g->halted : e->texts[text]);
                continue;
            }
            g->away.declined = true;
            if (b->is_part)
                txns_forward_to_new_leader(e, b);
            else
                forward_requeue_batch(e, g, b, e->texts[text]);
            batch_recycle(e, b);
            continue;
        }
        b->index = e->recs[i].index;
        b->term = e->recs[i].term;
        g->moved_ms = g->flying ? g->moved_ms : progress_now_ms(e);
        if (g->flying)
            g->flying_last->next = b;
        else
            g->flying = b;
        g->flying_last = b;
        if (g->shared)
            log_tail_add_proposed(e, g, b);
        nd_hist_add(&e->m->batch_commands, b->commands);
    }
    e->recs_n = 0;
    for (uint32_t i = 0; i < n && e->shared_n; i++)
        forward_dispatch(e, &e->groups[e->recs[i].group]);
    return refused;
}

void nd_engine_refuse_sealed(nd_engine *e, uint32_t text)
{
    for (uint32_t i = 0; i < e->recs_n; i++) {
        batch *b = e->rec_batches[i];
        dequeue_sealed(e, b);
        e->m->overload_refusals += b->commands;
        refuse_batch(e, b, e->texts[text]);
    }
    e->recs_n = 0;
}

void nd_engine_halt(nd_engine *e, uint32_t number, const char *text)
{
    ND_ASSERT(number < e->groups_n && e->recs_n == 0);
    group *g = &e->groups[number];
    if (g->halted)
        return;
    g->halted = strdup(text);
    ND_ASSERT(g->halted);
    e->halted_n++;
    while (g->flying) {
        batch *b = g->flying;
        g->flying = b->next;
        refuse_batch(e, b, e->texts[ND_TEXT_UNKNOWN]);
    }
    blocking_on_all_keys_changed(e); /* clients that are blocked on its keys get the error */
    tracking_on_missed_changes(e);
}

/* ---- pages of deleted collections ---- */

/* Whether this worker may propose expiry or eviction deletes in the vShard. A leader must first hold a lease: only then
 * has it received the other members' clock readings, from which the time for key expiry is chosen. */
bool may_propose_deletes(nd_engine *e, uint32_t vshard)
{
    const group *g = replicated_group_of(e, vshard);
    bool locked = e->locked_n && locks_blocking_vshard(e, e->expire_row, vshard) != ND_VSHARD_NONE;
    return !halted_vshard_error(e, vshard) && !locked && (!g || (g->leads && g->lease_us)) &&
           nd_store_fence_state(e->store, vshard) == ND_FENCE_OPEN;
}

void submit_orphan_page_cleanup(nd_engine *e)
{
    uint32_t vshard = nd_store_orphans_next(e->store, 0);
    while (vshard < ND_VSHARDS && !may_propose_deletes(e, vshard))
        vshard = nd_store_orphans_next(e->store, vshard + 1);
    if (vshard == ND_VSHARDS || !e->free_row || e->parking->frees)
        return;
    const nd_arg name = command_name_arg(e->free_row);
    parking_submit_background(e, e->free_row, vshard, &name, 1);
}

/* ---- expiry ---- */

typedef struct sweep_ctx {
    nd_engine *e;
    bytes found; /* the expired keys, each as u32 vShard, i64 expiry time in ms, u32 key length, key */
} sweep_ctx;

static void collect_expired_key(void *ctx, uint32_t vshard, const nd_arg *key, int64_t expire_ms)
{
    sweep_ctx *s = ctx;
    uint8_t *p = bytes_reserve(&s->found, 16 + key->len);
    put32(p, vshard);
    put64(p + 4, (uint64_t)expire_ms);
    put32(p + 12, key->len);
    memcpy(p + 16, key->ptr, key->len);
    s->found.len += 16 + key->len;
}

static bool may_expire_keys_in_vshard(void *ctx, uint32_t vshard)
{
    return may_propose_deletes(((sweep_ctx *)ctx)->e, vshard);
}

/* Prefetches from disk the internal row that holds the expiry time of a hash's fields. The command that deletes expired
 * fields (nd.hexpire) writes this row without listing it as a key, so the usual prefetch would miss it. */
static void prefetch_hash_expiry_row(nd_engine *e, uint32_t vshard, const nd_arg *clock)
{
    if (!e->probes || !nd_store_begin_deferring_reads(e->store))
        return;
    (void)nd_store_get(e->store, vshard, clock, INT64_MIN, false, &(nd_row){0});
    (void)nd_store_fetch_deferred_reads(e->store, NULL);
}

int nd_engine_sweep_expired(nd_engine *e, uint64_t stamp, uint64_t now_us, uint32_t due_max, uint32_t rows_max)
{
    ND_ASSERT(e->expire_row);
    e->now_us = now_us;
    if (e->clients->pause != ND_PAUSE_NONE)
        return 0; /* reads already miss the expired keys */
    if (e->gathered_bytes > e->cfg.gather_bytes_max)
        return 0; /* the log has a backlog: keys whose deletes are still queued would be found again and again */
    sweep_ctx s = {.e = e};
    const int64_t now_ms = (int64_t)(stamp >> 16);
    /* While many earlier deletes wait for rows from disk, skip the disk scan but report that work is left. */
    int found = rows_max && e->parking->own >= rows_max
                    ? (int)rows_max
                    : nd_store_find_expired_on_disk(e->store, now_ms, rows_max, may_expire_keys_in_vshard,
                                                    collect_expired_key, &s);
    if (found >= 0)
        found += (int)nd_store_find_expired(e->store, now_ms, due_max, collect_expired_key, &s);
    for (size_t at = 0; at < s.found.len;) {
        const uint8_t *p = s.found.p + at;
        char text[24];
        int n = snprintf(text, sizeof text, "%lld", (long long)get64(p + 4));
        uint32_t next = 16 + get32(p + 12);
        if (!may_propose_deletes(e, get32(p))) {
            at += next;
            continue;
        }
        nd_arg key = {p + 16, get32(p + 12)};
        const bool fields = hash_key_from_expiry_row(&key); /* only some fields of a hash have expired, not the key */
        if (fields)
            prefetch_hash_expiry_row(e, get32(p), &(nd_arg){p + 16, get32(p + 12)});
        const nd_cmdrow *row = fields ? e->hexpire_row : e->expire_row;
        nd_arg argv[3] = {command_name_arg(row), key, {(const uint8_t *)text, (uint32_t)n}};
        parking_submit_background(e, row, get32(p), argv, fields ? 2 : 3);
        at += next;
    }
    free(s.found.p);
    return found;
}
