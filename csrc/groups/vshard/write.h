/* write.h: applies one committed write, and tells those who follow its keys. */
#ifndef ND_GROUPS_VSHARD_WRITE_H
#define ND_GROUPS_VSHARD_WRITE_H
#include "engine/engine.h"
#include "engine/group.h"
#include "groups/rows/entry_time.h"

/* Applies a write to one vShard, for a log entry or a transaction, and reports the changed keys (changes.h). */
void txn_apply_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                     const entry_time *when, nd_reply *reply);
/* Replies to a write of this process whose vShard has passed its entry. A former leader may have got the entry by a
 * snapshot. In the current leader, the rows must come from another history than the log, so the group halts. */
void refuse_skipped_proposal(nd_engine *e, group *g, const batch *b, nd_reply *reply);
#endif
