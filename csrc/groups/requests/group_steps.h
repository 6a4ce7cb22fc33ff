/* group_steps.h: one request and one logged command for a transaction's locks, or its slices, in several vShards of a group.
 *
 * A group step means exactly what an nd.claim or nd.slice for each of its vShards would. Locks are still stored by vShard,
 * because checkpoints, copies, backups and splits treat each vShard alone, and so may apply any part of a step.
 *
 *   nd.claims transaction terms locks
 *       terms   those that all locks share (rows/key_sets.h), without keys or unfinished transactions
 *       locks   for each vShard a u16, with its number in the low 10 bits and a count above them, and so many u16 keys as
 *               in terms. The count GROUP_LOCK_WHOLE has no keys, and locks all.
 *   nd.slices transaction time counts commands
 *       time      an i64, which stands for an nd.time at the beginning of each slice; or empty if they have their own
 *       counts    with a time: the numbers of the members' commands, slice by slice, as u8 values
 *       commands  those of all slices, as in a log entry
 *
 * The vShards are in ascending order. The reply is GROUP_STEP_REPLY and then, for each vShard that was handled, its u16
 * number, a u32 length and its own reply. The leader leaves out the vShards that would have to wait or be refused, or that a
 * split has taken away, and the coordinator then asks those one by one.
 */
#ifndef ND_GROUPS_REQUESTS_GROUP_STEPS_H
#define ND_GROUPS_REQUESTS_GROUP_STEPS_H
#include "engine/engine.h"

#define GROUP_LOCK_WHOLE 63
#define GROUP_STEP_REPLY 'g'
#define GROUP_REPLY_HEADER 6
#define GROUP_STEP_ARGS_MAX 5

typedef struct vshard_step { /* a group step's part for one vShard */
    uint32_t vshard;
    nd_arg encoded; /* a lock as it is in the list, or the commands of a slice */
    nd_arg keys;    /* of a lock */
    bool is_whole;  /* the lock covers all keys */
    nd_arg counts;  /* of a slice */
} vshard_step;

typedef struct step_walk { /* what remains of a group step */
    nd_arg rest, counts;
    bool has_slices;
} step_walk;

static inline bool is_group_step(const nd_engine *e, const nd_cmdrow *row)
{
    return row == e->group_locks_row || row == e->group_slices_row;
}
static inline step_walk walk_group_locks(const nd_arg *locks) { return (step_walk){.rest = *locks}; }
/* Walks any commands that are in the order of their vShards. */
static inline step_walk walk_slices(const nd_arg *commands) { return (step_walk){*commands, {0}, true}; }
step_walk walk_group_step(const nd_engine *e, const nd_cmdrow *row, const nd_arg *argv);
/* Returns false at the end, or else leaves w->rest with what is malformed. */
bool next_vshard_step(step_walk *w, vshard_step *step);

void group_locks_add(bytes *locks, uint32_t vshard, const nd_arg *keys, bool is_whole);
/* Takes the first vShard's reply from `rest`, which begins after GROUP_STEP_REPLY. Returns false at the end. */
bool next_vshard_reply(nd_arg *rest, uint32_t *vshard, nd_arg *reply);
#endif
