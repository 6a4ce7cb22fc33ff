/* batch.c: collects writes into batches, and encodes them as log entries. apply.c decodes the entries.
 *
 * Entry (little-endian, unaligned):
 *
 *   offset size
 *        0    2  apply level (log format version): the cluster's (cmd.h), or below level 8 the highest that the
 *                commands need. A release that does not know the level halts the group.
 *        2    2  flags: 1 = the entry splits the group (split.h); 2 = a trailer follows the commands (trailer.h)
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
#include "groups/log/batch.h"

#include <errno.h>
#include <string.h>

#include "clients/progress.h"
#include "clients/window.h"
#include "engine/entry.h"
#include "engine/remotes.h"
#include "groups/log/log_tail.h"
#include "groups/log/trailer.h"
#include "groups/requests/group_steps.h"
#include "groups/requests/request.h"
#include "groups/upcalls.h"
#include "store/rowhash.h"

#define POOL_MAX 64

/* ---- batches ---- */

batch *batch_new(nd_engine *e, uint32_t number)
{
    batch *b = e->pool;
    if (b) {
        e->pool = b->next;
        e->pool_n--;
        e->pool_bytes -= b->entry.cap + b->trailer.cap;
    } else {
        b = calloc(1, sizeof *b);
        ND_ASSERT(b);
    }
    b->next = NULL;
    b->number = ++e->batches_n;
    b->group = number;
    b->index = 0;
    b->term = e->groups[number].shared ? e->groups[number].term : 0;
    b->n_ops = b->commands = 0;
    b->grows = 0;
    b->needs_space = b->is_part = b->joined = b->splits = false;
    b->txns = NULL;
    b->beside = NULL;
    b->trailer.len = 0;
    b->opened_us = e->now_us;
    b->start_ms = (uint32_t)progress_now_ms(e);
    b->has_stalled = false;
    b->entry.len = 0;
    bytes_reserve(&b->entry, ENTRY_HEADER);
    b->entry.len = ENTRY_HEADER;
    return b;
}

static void batch_free(batch *b)
{
    free(b->entry.p);
    free(b->trailer.p);
    free(b->ops);
    free(b);
}

void batch_recycle(nd_engine *e, batch *b)
{
    e->gathered_bytes -= b->entry.len - ENTRY_HEADER + b->grows;
    if (__builtin_expect(b->splits, 0))
        resume_group_after_split(e, &e->groups[b->group]);
    if (b->index) {
        e->groups[b->group].moved_ms = progress_now_ms(e);
        log_tail_adopt_buffer(e, &e->groups[b->group], b);
    }
    size_t held = b->entry.cap + b->trailer.cap;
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

static op *batch_add_op(nd_engine *e, batch *b, const vshard_request *req, origin *from)
{
    if (b->n_ops == b->cap_ops) {
        b->cap_ops = b->cap_ops ? b->cap_ops * 2 : 64;
        b->ops = realloc(b->ops, b->cap_ops * sizeof *b->ops);
        ND_ASSERT(b->ops);
    }
    op *o = &b->ops[b->n_ops++];
    *o = (op){.to = *req->to, .is_counted = from != NULL, .vshard = (uint16_t)req->vshard, .row = req->row};
    deadline_begin(e, &o->to);
    e->pending++;
    if (from)
        from->pending++;
    return o;
}

void batch_add(batch *b, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    log_encode(&b->entry, row->id, (uint16_t)vshard, argv, argc);
    b->commands++;
}

/* ---- collecting ---- */

void seal_open_batch(group *g)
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

bool group_has_batch_up_to(const group *g, uint64_t number)
{
    for (const batch *b = g->flying; b; b = b->next) /* a batch of transactions may precede an older one */
        if (b->number <= number)
            return true;
    return (g->sealed && g->sealed->number <= number) || (g->open && g->open->number <= number);
}

uint64_t slice_receipt_tag(const nd_arg *tx, uint32_t vshard)
{
    return nd_mix64(nd_mix64(get64(tx->ptr)) + get64(tx->ptr + 8) * ND_VSHARDS + vshard) | 1ull << 63;
}

/* Returns the tag of the write's receipt, or 0. A slice has one wherever it comes from, for the next coordinator. That of a
 * group step only makes the replicas compute its results, of which each vShard then keeps its own. */
static uint64_t receipt_tag_of(const nd_engine *e, const group *g, const vshard_request *req)
{
    if (req->row != e->slice_row && req->row != e->group_slices_row)
        return req->to->tag;
    const bool has_results = g->shared && req->argv[req->argc - 1].len;
    return has_results ? slice_receipt_tag(&req->argv[1], req->vshard) : 0;
}

static bool takes_locks(const nd_engine *e, const nd_cmdrow *row)
{
    return row == e->lock_row || row == e->group_locks_row;
}

/* Adds `change` to the counts of unapplied lock requests, in the vShards that this one locks. */
static void count_lock_request(nd_engine *e, const batch *b, const op *o, int change)
{
    if (o->row == e->lock_row) {
        e->unapplied_locks[o->vshard] += (uint32_t)change;
        return;
    }
    const uint8_t *arg = b->entry.p + o->offset + COMMAND_HEADER; /* the caller may be using e->argv */
    for (uint32_t i = 0; i < 3; i++)
        arg += 4 + get32(arg);
    vshard_step lock;
    for (step_walk w = walk_group_locks(&(nd_arg){arg + 4, get32(arg)}); next_vshard_step(&w, &lock);)
        e->unapplied_locks[lock.vshard] += (uint32_t)change;
}

void submit_write(nd_engine *e, const vshard_request *req, origin *from)
{
    uint32_t number = group_number_of_vshard(e, req->vshard);
    group *g = &e->groups[number];
    size_t size = logged_command_size(req->argv, req->argc);
    batch *b = open_batch(e, g, number, size);
    op *o = batch_add_op(e, b, req, from);
    o->offset = log_append_command(&b->entry, req->row->id, vshard_for_log_entry(req->row, req->vshard), req->argv,
                                   req->argc, size);
    if (takes_locks(e, o->row))
        count_lock_request(e, b, o, 1);
    const uint64_t tag = receipt_tag_of(e, g, req);
    if (tag)
        trailer_add_command(&b->trailer, tag, req->to->resp, b->commands);
    b->commands++;
    /* A distributed transaction cannot fail for a full disk once it commits, so its lock request is checked instead. */
    b->needs_space |=
        req->row->flags & ND_CMD_DENYOOM || (takes_locks(e, req->row) && lock_request_needs_storage(&req->argv[2]));
    uint64_t grows = req->row->flags & (ND_CMD_GROWS | ND_CMD_ONCE)
                         ? estimate_row_growth(e, req->row, req->vshard, req->argv, req->argc)
                         : 0;
    b->grows += grows;
    e->gathered_bytes += size + grows;
    e->m->commands_write++;
    count_group_command(e, req->vshard);
}

void release_pending_op(nd_engine *e, const batch *b, const op *o)
{
    e->pending--;
    if (takes_locks(e, o->row))
        count_lock_request(e, b, o, -1);
    if (!o->is_counted)
        return;
    origin *from = find_client_origin(e, &o->to);
    if (from && from->pending && --from->pending == 0) {
        from->promised = from->planned_ns = 0;
        if (o->to.src != SRC_LOCAL && !(o->to.src & SRC_REMOTE))
            window_reopen(e, o->to.src - 1u, o->to.conn, from);
    }
}

/* ---- splits ---- */

void batch_queue_split(nd_engine *e, group *g, const nd_arg argv[2])
{
    if (g->open)
        seal_open_batch(g);
    batch *b = open_batch(e, g, (uint32_t)(g - e->groups), 0);
    batch_add(b, e->split_row, g->first, argv, 2);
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

/* ---- log records ---- */

void advance_read_stamp(nd_engine *e, const batch *b)
{
    uint64_t seen = b->before ? (uint64_t)b->now_ms << 16 : b->stamp;
    e->stamp = seen > e->stamp ? seen : e->stamp;
    e->newest = b->stamp > e->newest ? b->stamp : e->newest;
}

/* Inserts `size` bytes after the entry's header and returns them. Moves the commands and adjusts their offsets. */
static uint8_t *insert_after_header(batch *b, size_t size)
{
    bytes_reserve(&b->entry, size);
    uint8_t *p = b->entry.p + ENTRY_HEADER;
    memmove(p + size, p, b->entry.len - ENTRY_HEADER);
    b->entry.len += size;
    for (uint32_t i = 0; i < b->n_ops; i++)
        b->ops[i].offset += (uint32_t)size;
    return p;
}

/* Sets the time that a batch of writes uses for key expiry, just before the batch is logged. By default this is the
 * entry's timestamp. If a different time is in force, a command that records it (nd.time) is inserted first. */
static void entry_time_set_expiry_clock(nd_engine *e, batch *b, uint64_t stamp)
{
    b->now_ms = (int64_t)(stamp >> 16);
    b->before = 0;
    if (!e->seal_ms)
        return;
    char text[24];
    int n = snprintf(text, sizeof text, "%lld", (long long)e->seal_ms);
    const nd_arg argv[2] = {command_name_arg(e->time_row), {(const uint8_t *)text, (uint32_t)n}};
    bytes command = {0};
    log_encode(&command, e->time_row->id, (uint16_t)e->groups[b->group].first, argv, 2);
    memcpy(insert_after_header(b, command.len), command.p, command.len);
    e->gathered_bytes += command.len;
    free(command.p);
    b->commands++;
    b->before = 1;
    b->now_ms = e->seal_ms;
}

static void finalize_log_entry(nd_engine *e, batch *b, uint64_t stamp, uint64_t seed)
{
    group *g = &e->groups[b->group];
    stamp = stamp > g->stamp ? stamp : g->stamp + 1;
    g->stamp = stamp;
    entry_time_set_expiry_clock(e, b, stamp);
    b->level = (uint8_t)e->level;
    uint8_t *p = b->entry.p;
    put16(p, b->level);
    put16(p + 2, b->splits ? ND_ENTRY_SPLITS : 0);
    put32(p + 4, b->commands);
    put64(p + 8, stamp);
    put64(p + 16, seed);
    if (b->trailer.len) {
        const size_t before = b->entry.len;
        trailer_append(&b->entry, &b->trailer, b->before);
        e->gathered_bytes += b->entry.len - before;
    }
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

/* ---- progress ---- */

bool batch_is_stalled(const nd_engine *e, const batch *b)
{
    return b->has_stalled || timeout_has_elapsed(b->start_ms, (uint32_t)progress_now_ms(e), e->waits.timeouts.locks_ms);
}

uint64_t batches_moved_ms(const nd_engine *e, const group *g)
{
    return g->flying ? remotes_moved_ms(e, g->first, g->moved_ms) : e->waits.backlog.sealed_ms;
}

bool postpone_step_for_checkpoint(nd_engine *e, const dest *to)
{
    if (!e->waits.backlog.store_overflows)
        return false;
    if (!e->waits.backlog.late)
        progress_send(e, to, PROGRESS_MADE);
    deliver_error(e, to, e->texts[ND_TEXT_TRYAGAIN]);
    return true;
}
