/* replica.c: see replica.h. */
#include "groups/replica.h"

#include "channels/tracking.h"
#include "engine/entry.h"
#include "groups/coordinator/coordinator.h"
#include "groups/log/log_tail.h"
#include "groups/log/receipts.h"
#include "groups/queues/forward.h"
#include "groups/queues/lock_table.h"
#include "groups/queues/parking.h"
#include "groups/refusal.h"
#include "groups/txn/commit_receipts.h"
#include "groups/vshard/changes.h"

void nd_engine_set_replicated(nd_engine *e, uint32_t number, uint32_t shared)
{
    ND_ASSERT(number < e->groups_n);
    group *g = &e->groups[number];
    if (g->shared == (shared != 0))
        return;
    g->shared = shared != 0;
    e->shared_n += shared ? 1 : -1u;
    if (!shared)
        log_tail_free(e, g);
    locks_on_replication_change(e, number);
}

void nd_engine_set_role(nd_engine *e, uint32_t number, uint32_t leads, uint64_t lease_us, uint64_t term,
                        uint32_t leader)
{
    ND_ASSERT(number < e->groups_n);
    group *g = &e->groups[number];
    if (g->leader != leader) /* client-side caches may have missed invalidations during the leader change */
        tracking_on_missed_changes(e);
    g->leads = leads != 0;
    *(g->splitting ? &g->paused_lease_us : &g->lease_us) = lease_us;
    g->leader = leader;
    e->m->groups[number].leader = leader;
    g->term = term;
    e->m->groups[number].term = term;
    g->away.declined = false;
    locks_on_leader_change(e, number);
    if (number == 0)
        coordinator_on_leader_change(e);
    forward_dispatch(e, g);
}

void nd_engine_cache_entry(nd_engine *e, uint32_t number, uint64_t index, uint64_t term, uint32_t kind,
                           const uint8_t *p, uint32_t len)
{
    group *g = &e->groups[number];
    uint8_t *copy = malloc(len ? len : 1);
    ND_ASSERT(g->shared && copy);
    memcpy(copy, p, len);
    log_tail_append(e, g, index, (log_tail_entry){term, copy, NULL, len, kind, false});
    if (kind == ND_WAL_DATA && len >= ENTRY_HEADER && get64(p + 8) > e->newest)
        e->newest = get64(p + 8); /* if this replica becomes leader, its timestamps must exceed this entry's */
    if (__builtin_expect(e->probes, 0))
        parking_prefetch_for_log_entry(e, number, index);
}

void nd_engine_snapshot_installed(nd_engine *e, uint32_t number, uint64_t index, uint64_t term)
{
    group *g = &e->groups[number];
    discard_entries_up_to(e, g, index);
    receipts_mark_incomplete(e, g);
    if (number == 0)
        commit_receipts_forget(e);
    g->stopped_at = 0;
    g->applied = index;
    g->applied_term = term;
    memset(g->hashes, 0, sizeof g->hashes);
    for (uint32_t v = g->first; v < g->rows_end; v++)
        vshard_changed(e, v, CHANGE_INSTALLED);
}
