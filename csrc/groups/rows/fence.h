/* fence.h: the fence by which a mirror's vShard refuses commands (vshard/mirror.h). */
#ifndef ND_GROUPS_ROWS_FENCE_H
#define ND_GROUPS_ROWS_FENCE_H
#include "engine/engine.h"

#define FENCE_READONLY "READONLY You can't write against a read only replica: this cluster is a mirror."
#define FENCE_LOADING "LOADING this mirror is still copying its source: see nodedb-node mirror status"

/* Returns the error for a command on a fenced vShard (read-only or loading, on a mirror), or NULL if the command may
 * run. */
const char *fence_error_for_command(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv);
/* Like fence_error_for_command, but first checks whether the vShard is fenced at all. */
static inline const char *error_if_vshard_fenced(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard,
                                                 const nd_arg *argv)
{
    return __builtin_expect(nd_store_fence_state(e->store, vshard) > 0, 0)
               ? fence_error_for_command(e, row, vshard, argv)
               : NULL;
}

/* Writes READONLY or LOADING to the reply and returns true if the mirror's write fence forbids the command. `fence` is
 * the result of nd_store_fence_state; a negative one is fatal. */
bool fence_rejects_command(nd_engine *e, int fence, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                           uint32_t argc, nd_reply *reply);

static inline bool is_mirror_command(const nd_engine *e, const nd_cmdrow *row)
{
    return row == e->mirror_row || row == e->fence_row;
}
#endif
