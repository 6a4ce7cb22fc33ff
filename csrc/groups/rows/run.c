/* run.c: see run.h. */
#include "groups/rows/run.h"

#include "base/clock.h"
#include "channels/notify.h"
#include "clients/costs.h"
#include "commands/cmd_staging.h"
#include "commands/series/cold.h"
#include "groups/rows/access_history.h"
#include "groups/rows/damage.h"
#include "groups/rows/disk_damage.h"
#include "groups/rows/fence.h"
#include "groups/rows/watch.h"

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
                .cold = e->cold,
                .all_indexed = e->all_indexed,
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

uint64_t command_seed(uint64_t seed, uint32_t n)
{
    uint64_t z = seed + 0x9E3779B97F4A7C15ull * (n + 1);
    z = (z ^ (z >> 30)) * 0xBF58476D1CE4E5B9ull;
    z = (z ^ (z >> 27)) * 0x94D049BB133111EBull;
    return z ^ (z >> 31);
}
