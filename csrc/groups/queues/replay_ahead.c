/* replay_ahead.c: see replay_ahead.h. */
#include "groups/queues/replay_ahead.h"

#include "engine/entry.h"
#include "engine/group.h"
#include "groups/log/trailer.h"
#include "groups/queues/parking.h"
#include "store/page_cache.h"

#define STEP_COMMANDS 1024 /* a replay waits for the disk about once in each step */
#define STEP_BYTES (1u << 20)

static uint32_t count_commands(const nd_wal_rec *rec)
{
    const bool is_data = rec->type == ND_WAL_ENTRY && rec->kind == ND_WAL_DATA && rec->len >= ENTRY_HEADER;
    return is_data ? get32(rec->data + 4) : 0;
}

static void probe_entry(nd_engine *e, const nd_wal_rec *rec)
{
    if (count_commands(rec) == 0 || get16(rec->data) > ND_APPLY_LEVEL || rec->group >= e->groups_n ||
        rec->index <= e->groups[rec->group].applied)
        return;
    fetch_progress progress = {.stamp = get64(rec->data + 8)};
    const probe p = {
        .e = e, .state = &e->parking->prober, .progress = &progress, .follows = true, .replay_index = rec->index};
    const nd_arg commands = entry_commands(rec->data, rec->len);
    probe_commands(&p, &commands);
}

uint32_t nd_engine_prepare_replay(nd_engine *e, const nd_wal_rec *recs, uint32_t n)
{
    uint32_t count = 0;
    for (uint64_t bytes = 0, commands = 0; count < n && bytes < STEP_BYTES && commands < STEP_COMMANDS; count++) {
        bytes += recs[count].len;
        commands += count_commands(&recs[count]);
    }
    if (!nd_store_has_read_disk(e->store) || !nd_store_begin_deferring_reads(e->store))
        return count;
    for (uint32_t i = 0; i < count; i++)
        probe_entry(e, &recs[i]);
    nd_store_request_deferred_reads(e->store);
    return count;
}
