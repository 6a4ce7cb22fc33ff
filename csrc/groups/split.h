/* split.h: splits a Raft group at one entry of its log: the parent gives its upper vShards (key partitions) to a new
 * group, the child. docs/internals/splits.md has the rules and their reasons.
 *
 * A group has two ranges, which begin at the same vShard. Commands are routed by `first..last`, which follows every
 * split that is known to be committed. Entries are applied to `first..rows_end`, the vShards whose rows the local
 * replica has. The two are equal on a leader. They differ while this worker knows of a split that its replica has not
 * reached; the child then has no rows here, and its commands are forwarded.
 *
 * From proposing a split until applying it, the leader puts nothing else into the group's log. A replicated group also
 * runs no commands meanwhile, as if it had no lease: other members may already have elected a leader for the child.
 */
#ifndef ND_SPLIT_H
#define ND_SPLIT_H
#include "engine/entry.h"
#include "engine/group.h"
#include "groups/log/batch.h"

/* cffi:begin */

typedef struct nd_split {
    uint32_t parent, child, first;
    uint64_t index, term; /* position of the split's entry in the parent's log */
} nd_split;

/* Queues the log entry that gives the vShards from `first` on to a new group. Returns 0 and does nothing if the group
 * that owns `first` is not led here, is halted, or cannot split now. */
int nd_engine_split_propose(nd_engine *e, uint32_t child, uint32_t first);
/* Returns 1 while a split that the group proposed is pending: its log entry is neither applied nor discarded. */
int nd_engine_splitting(nd_engine *e, uint32_t group);
/* Returns 1 and the oldest split that was applied here and not yet reported, or 0 if there is none. The new child group
 * already owns its rows. */
int nd_engine_next_applied_split(nd_engine *e, nd_split *out);
/* Updates the routing for a split that another member has applied. Returns 0 and does nothing while this worker leads
 * the parent group or has proposals in flight for it; the caller should retry later. */
int nd_engine_split_update_routes(nd_engine *e, uint32_t child, uint32_t first);
/* Moves vShard `first` and all higher ones from the parent group's local replica to the child group, without applying
 * the split's log entry. The child starts with no entries applied, and the parent's later entries skip these
 * vShards. */
void nd_engine_split_transfer_vshards(nd_engine *e, uint32_t child, uint32_t first);
/* Returns the range of vShards whose rows the group's replica holds here. *first equals *end if it holds none. */
void nd_engine_stored_vshard_range(nd_engine *e, uint32_t group, uint32_t *first, uint32_t *end);
int nd_engine_has_rows(nd_engine *e, uint32_t group); /* returns 1 if the group's local replica has any rows */
/* cffi:end */

static inline bool is_split_entry(const uint8_t *entry) { return get16(entry + 2) & ND_ENTRY_SPLITS; }

/* Applies a log entry that splits the group (is_split_entry). Returns false, with nothing done, if it is malformed. */
bool split_apply(nd_engine *e, group *g, const uint8_t *entry, size_t len, uint64_t index, uint64_t term);

#endif
