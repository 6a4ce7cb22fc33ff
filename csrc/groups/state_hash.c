/* state_hash.c: see state_hash.h. */
#include "groups/state_hash.h"

#include "base/hash.h"

static nd_state_hash current_state_hash(nd_engine *e, const group *g)
{
    nd_state_hash found = {.index = g->applied};
    for (uint32_t v = g->first; v < g->rows_end; v++)
        found.hash = nd_rotl(found.hash, 1) + nd_store_hash(e->store, v);
    return found;
}

void state_hash_record_if_due(nd_engine *e, group *g)
{
    if (__builtin_expect(g->applied % ND_HASH_EVERY == 0, 0))
        g->hashes[g->applied / ND_HASH_EVERY % ND_HASH_MARKS] = current_state_hash(e, g);
}

uint32_t nd_engine_state_hashes(nd_engine *e, uint32_t number, nd_state_hash *out)
{
    ND_ASSERT(number < e->groups_n);
    const group *g = &e->groups[number];
    uint32_t n = 0;
    if (!g->mine || !g->shared)
        return 0;
    out[n++] = current_state_hash(e, g);
    for (uint32_t i = 0; i < ND_HASH_MARKS; i++)
        if (g->hashes[i].index)
            out[n++] = g->hashes[i];
    return n;
}
