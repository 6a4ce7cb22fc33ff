/* damage.c: see damage.h. */
#include "groups/rows/damage.h"

#include "engine/group.h"
#include "store/check.h"

#define HALTED \
    "CLUSTERDOWN group %u is halted here, other groups still work: it has a damaged key; run nodedb-node check " \
    "--repair"
#define NOT_HALTED "ERR a key is damaged: run nodedb-node check --repair"
#define HALF_DONE "UNKNOWN this write met a damaged key and may be done in part; run nodedb-node check --repair"

static const char *halt_group(nd_engine *e, uint32_t number)
{
    group *g = &e->groups[number];
    if (!g->damaged) {
        const size_t size = sizeof HALTED + 8;
        g->damaged = malloc(size);
        ND_ASSERT(g->damaged);
        snprintf(g->damaged, size, HALTED, number);
        e->halted_n++;
    }
    return g->damaged;
}

bool damage_handle_corrupt_collection(nd_engine *e, nd_cmd *c, size_t before)
{
    const nd_guard *guard = &e->guard;
    const bool halts = guard->vshard < ND_VSHARDS;
    const char *error = halts ? halt_group(e, group_number_of_vshard(e, guard->vshard)) : NOT_HALTED;
    nd_store_forbid_writes(e->store, false);
    if (!guard->stopped || (c->fatal && c->fatal != ND_STORE_BARRED))
        return false;
    c->fatal = 0;
    c->lacks = 0;
    c->reply->len = before;
    if (guard->repaired)
        return true;
    const bool changed = guard->changes != nd_store_change_count(e->store) && guard->found == ND_DAMAGE_PAGES;
    nd_reply_non_redis_error(c->reply, changed ? HALF_DONE : error);
    return false;
}

void damage_resume_halted_group(nd_engine *e, uint32_t vshard)
{
    group *g = vshard_group(e, vshard);
    e->halted_n -= g->damaged != NULL;
    free(g->damaged);
    g->damaged = NULL;
}

bool damage_allows_command(const nd_engine *e, const nd_cmdrow *row)
{
    return (row->flags & (ND_CMD_INTERNAL | ND_CMD_SIDECAR)) == ND_CMD_INTERNAL ||
           (e->delete_row && row->fn == e->delete_row->fn);
}

uint32_t nd_engine_damaged_groups(nd_engine *e, uint32_t *groups)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < e->groups_n && e->halted_n; i++)
        if (e->groups[i].damaged)
            groups[n++] = i;
    return n;
}
