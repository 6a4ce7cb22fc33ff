/* disk_damage.c: see disk_damage.h. */
#include "groups/rows/disk_damage.h"

#include "commands/series/cold.h"
#include "commands/state.h"

/* Whether the command uses only counts, or the node's own records in a vShard. Other vShards depend on such commands, so they fail
 * only if they meet the damage themselves. */
static bool is_metadata_command(const nd_cmdrow *row)
{
    if (!(row->flags & ND_CMD_INTERNAL) || nd_cmdrow_has_keys(row))
        return false;
    return row->flags & ND_CMD_WRITE || row->arity == 1 || row->fn == cmd_nd_state_get;
}

const char *disk_damage_refusal(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard)
{
    if (!disk_has_damage(e) || vshard >= ND_VSHARDS || !(row->flags & (ND_CMD_READ | ND_CMD_WRITE)) ||
        is_metadata_command(row))
        return NULL;
    const group *g = vshard_group(e, vshard);
    if (reads_whole_group(row) && disk_damage_in_group(e, g))
        vshard = nd_store_next_damaged(e->store, g->first);
    return disk_damage_text(e, vshard);
}

const char *group_down_text(const nd_engine *e, const group *g)
{
    if (g->halted)
        return g->halted;
    if (g->leader && disk_damage_in_group(e, g))
        return "CLUSTERDOWN the key's group is damaged on this node's disk, and no intact replica serves it; "
               "see docs/runbook.md, Healing";
    return e->texts[ND_TEXT_CLUSTERDOWN];
}

static void record_failed_keys(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    uint32_t first;
    row = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &first);
    for (uint32_t n = 0, at; row && (at = nd_cmdrow_nth_key_index(row, argv + first, argc - first, n)) != 0; n++)
        if (nd_cmdrow_writes_key(row, n))
            nd_store_record_failed_write(e->store, vshard, &argv[first + at]);
}

bool disk_damage_replace_reply(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                               int failure, nd_reply *reply, size_t before)
{
    char unknown[ND_CMD_ERROR_BYTES];
    const char *error = failure == ND_STORE_DAMAGED ? disk_damage_text(e, nd_store_last_damaged(e->store))
                                                    : disk_damage_refusal(e, row, vshard);
    if (!error)
        return false;
    if (row->flags & ND_CMD_WRITE && e->entry_level) {
        snprintf(unknown, sizeof unknown, "UNKNOWN the outcome of this write is not known:%s", strchr(error, ' '));
        error = unknown;
        if (failure < 0)
            record_failed_keys(e, row, vshard, argv, argc);
    }
    nd_store_forbid_writes(e->store, false); /* a collection's guard may have met the same damage */
    store_failed(e, failure == ND_STORE_BARRED ? 0 : failure);
    e->lacks = LACKS_NOTHING;
    reply->len = before;
    nd_reply_error(reply, error);
    return true;
}
