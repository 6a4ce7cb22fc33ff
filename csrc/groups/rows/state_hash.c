/* state_hash.c: see state_hash.h. */
#include "groups/rows/state_hash.h"

#include "base/hash.h"

#define PERIOD_MS 4096
#define MARKS_OF_A_KIND (ND_HASH_MARKS / 2)

/* The index is 0 if the rows are not those of the applied entry. */
static nd_state_hash current_state_hash(nd_engine *e, const group *g)
{
    if (g->stopped_at || g->applied < nd_engine_reach(e, (uint32_t)(g - e->groups)))
        return (nd_state_hash){0};
    nd_state_hash found = {.index = g->applied};
    for (uint32_t v = g->first; v < g->rows_end; v++)
        found.hash = nd_rotl(found.hash, 1) + nd_store_hash(e->store, v);
    return found;
}

void state_hash_record_if_due(nd_engine *e, group *g, int64_t before_ms)
{
    const uint64_t period = (uint64_t)g->now_ms / PERIOD_MS;
    if (__builtin_expect(g->applied % ND_HASH_EVERY == 0, 0))
        g->hashes[g->applied / ND_HASH_EVERY % MARKS_OF_A_KIND] = current_state_hash(e, g);
    if (__builtin_expect(period != (uint64_t)before_ms / PERIOD_MS, 0))
        g->hashes[MARKS_OF_A_KIND + period % MARKS_OF_A_KIND] = current_state_hash(e, g);
}

uint32_t nd_engine_state_hashes(nd_engine *e, uint32_t number, nd_state_hash *out)
{
    ND_ASSERT(number < e->groups_n);
    const group *g = &e->groups[number];
    uint32_t n = 0;
    if (!g->mine || !g->shared)
        return 0;
    out[n] = current_state_hash(e, g);
    n += out[n].index != 0;
    for (uint32_t i = 0; i < ND_HASH_MARKS; i++)
        if (g->hashes[i].index)
            out[n++] = g->hashes[i];
    return n;
}

uint64_t nd_engine_reach(nd_engine *e, uint32_t number)
{
    uint64_t reach = 0;
    for (uint32_t v = e->groups[number].first; v < e->groups[number].rows_end; v++) {
        const uint64_t index = nd_store_applied_index(e->store, v);
        reach = index > reach ? index : reach;
    }
    return reach;
}
