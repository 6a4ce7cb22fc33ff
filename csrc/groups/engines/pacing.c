/* pacing.c: see pacing.h. */
#include "groups/engines/pacing.h"

#include "base/slot.h"
#include "groups/engines/feed.h"

#define AHEAD_BYTES_MAX 4194304 /* writes on their way to the log are a backlog that no queue shows yet */

void nd_engine_start_pacing(nd_engine *e, nd_shm *shm) { e->pacing_shm = shm; }

bool nd_engine_resume_paced_clients(nd_engine *e)
{
    const uint32_t n = e->waits.queues[WAIT_SIDECAR].n;
    conn_resume_queue(e, WAIT_SIDECAR);
    return n != 0;
}

static bool adds_to_backlog(nd_engine *e, const nd_arg *key)
{
    for (uint32_t of = 0; of < ND_FEEDS; of++) {
        if (!e->feed[of].indexes_n || !feed_covers_key(&e->feed[of], UINT64_MAX, key))
            continue;
        const uint32_t here = nd_routing_table_lookup(e->page, nd_vshard_of_key(key)).here;
        const uint64_t lagging = (here ? nd_shm_metrics(e->pacing_shm, here) : e->m)->feeds[of].lagging;
        if (e->gathered_bytes > AHEAD_BYTES_MAX || (lagging && feed_covers_key(&e->feed[of], lagging, key)))
            return true;
    }
    return false;
}

void pace_indexed_writes(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    uint32_t at;
    if (!e->pacing_shm || !row || !(row->flags & (ND_CMD_WRITE | ND_CMD_SCRIPT)))
        return;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &at);
    if (!inner || !nd_cmdrow_arity_fits(inner, argc - at))
        return;
    for (uint32_t n = 0, k;
         !waits_downstream(&c->wait) && (k = nd_cmdrow_nth_key_index(inner, argv + at, argc - at, n)) != 0; n++)
        if (adds_to_backlog(e, &argv[at + k])) {
            c->timing.known_reason = e->gathered_bytes > AHEAD_BYTES_MAX ? 0 : ND_WAIT_ENGINE + 1;
            wait_begin(&e->waits, &c->wait, WAIT_SIDECAR);
        }
}
