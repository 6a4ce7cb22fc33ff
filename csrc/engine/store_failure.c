/* store_failure.c: see store_failure.h. */
#include "engine/store_failure.h"

#define DAMAGED \
    "CLUSTERDOWN vShard %u is damaged on this node's disk, other vShards still work; see docs/runbook.md, Damage on " \
    "a disk"

const char *disk_damage_text(const nd_engine *e, uint32_t vshard)
{
    static char texts[ND_VSHARDS][sizeof DAMAGED + 8];
    if (vshard >= ND_VSHARDS || !nd_store_is_damaged(e->store, vshard))
        return NULL;
    snprintf(texts[vshard], sizeof texts[vshard], DAMAGED, vshard);
    return texts[vshard];
}
