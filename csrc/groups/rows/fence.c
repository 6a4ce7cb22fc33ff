/* fence.c: see fence.h. */
#include "groups/rows/fence.h"

#include "commands/cmd_check.h"
#include "commands/series/cold.h"
#include "commands/state.h"
#include "engine/entry.h"
#include "groups/rows/disk_damage.h"

/* Whether the cluster-wide metadata document with this number is one that a mirror (read-only copy of a cluster) takes
 * from its source: the definitions of functions, indexes and tables. A mirror keeps its own other documents. */
static bool is_mirrored_document(const nd_arg *number) { return arg_equals(number, "3") || arg_equals(number, "4"); }

const char *fence_error_for_command(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv)
{
    if (e->in_record || row->flags & ND_CMD_TXN || is_mirror_command(e, row) || row == e->place_row)
        return NULL;
    if (row->fn == cmd_nd_state_get)
        return NULL;
    if (row == e->state_row)
        return is_mirrored_document(&argv[1]) ? FENCE_READONLY : NULL;
    if (row->flags & ND_CMD_WRITE)
        return row == e->time_row || row == e->split_row || row->fn == cmd_nd_resume ? NULL : FENCE_READONLY;
    return row->flags & ND_CMD_READ && nd_store_fence_state(e->store, vshard) == ND_FENCE_LOADING ? FENCE_LOADING
                                                                                                  : NULL;
}

bool fence_rejects_command(nd_engine *e, int fence, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                           uint32_t argc, nd_reply *reply)
{
    if (!(row->flags & (ND_CMD_READ | ND_CMD_WRITE)) || (fence == ND_STORE_DAMAGED && reads_whole_group(row)))
        return false;
    if (fence < 0) {
        store_failed(e, fence);
        disk_damage_replace_reply(e, row, vshard, argv, argc, fence, reply, reply->len);
        return true;
    }
    const char *error = fence_error_for_command(e, row, vshard, argv);
    if (error) {
        e->lacks = LACKS_NOTHING;
        nd_reply_error(reply, error);
    }
    return error != NULL;
}
