/* apply.h: executes reads, and applies committed log entries to the rows. */
#ifndef ND_APPLY_H
#define ND_APPLY_H
#include "groups/batch.h"
#include "groups/entry_time.h"
#include "store/rowhash.h"

/* cffi:begin */
/* Applies committed entries. While the store is full, it postpones those of other leaders, which no admission here has
 * limited, and reports ND_TURN_STOPPED. It does the same while their rows come slowly from disk (apply_pace.h). */
int nd_engine_commit(nd_engine *e, const nd_commit *commits, uint32_t n, uint64_t now_us);
/* Lists the entries postponed since the last call, at most one range per group. The caller must commit them again. */
uint32_t nd_engine_take_postponed(nd_engine *e, nd_commit *out);
bool nd_engine_is_store_full(const nd_engine *e);
/* Whether the group's next entry would be postponed now because of rows on disk. */
bool nd_engine_awaits_rows(nd_engine *e, uint32_t group);

/* Applies entries from the log files, skipping commands whose vShard has already applied that index. An
 * entry that this version cannot apply stops its group, whose later entries are skipped. Returns the number of records
 * handled. That is less than n if the store is full; the caller should then checkpoint before it replays the rest. */
int nd_engine_replay(nd_engine *e, const nd_wal_rec *recs, uint32_t n);
/* Sets the last log index to apply for each vShard; later entries do not affect that vShard. Call it before replay. */
void nd_engine_set_replay_limits(nd_engine *e, const uint64_t *indexes);
/* Returns the index of the log entry that could not be applied and so stopped the group, or 0 if there is none. */
uint64_t nd_engine_failed_entry_index(nd_engine *e, uint32_t group);
/* Returns the highest timestamp of any log entry seen so far. After a restart, the worker's logical clock must not
 * start below this value. */
uint64_t nd_engine_newest_timestamp(nd_engine *e);
uint64_t nd_engine_applied_index(nd_engine *e, uint32_t group);
uint64_t nd_engine_applied_term(nd_engine *e, uint32_t group);
void nd_engine_applied_set(nd_engine *e, uint32_t group, uint64_t index, uint64_t term);
/* Returns the highest stored index among the group's vShards. A replica that has applied less is incomplete: a
 * checkpoint or an install has stored only some of its vShards. */
uint64_t nd_engine_reach(nd_engine *e, uint32_t group);
/* cffi:end */

void run(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc, const entry_time *when,
         nd_reply *reply);
/* Runs a read. Returns false, leaving the reply unchanged, if group g has no valid leader lease, so that the result may
 * be stale. */
bool run_read_under_lease(nd_engine *e, const group *g, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                          uint32_t argc, nd_reply *reply);
/* Whether this replica leads the group and its lease is still valid, so that it may serve reads. */
bool holds_leader_lease(const group *g);
/* Removes a finished command from the pending counts, so that its connection no longer waits for it. */
void release_pending_op(nd_engine *e, const op *o);
void run_read(nd_engine *e, batch *b, const op *o, bool committed);
/* Replies to a write of this process whose vShard has passed its entry. A former leader may have got the entry by a
 * snapshot. In the current leader, the rows must come from another history than the log, so the group halts. */
void refuse_skipped_proposal(nd_engine *e, group *g, const batch *b, nd_reply *reply);
size_t max_reply_size(const nd_engine *e);
uint64_t command_seed(uint64_t seed, uint32_t n); /* derives the random seed of a log entry's n-th command */

static inline uint64_t random_seed_for_read(nd_engine *e)
{
    return nd_mix64(e->stamp + 0x9e3779b97f4a7c15u * ++e->reads);
}

/* Sets the timestamp at which reads run in this event-loop iteration. */
static inline void set_read_stamp(nd_engine *e, uint64_t stamp)
{
    e->stamp = stamp;
    e->newest = stamp > e->newest ? stamp : e->newest;
}

static inline int64_t read_ms(const nd_engine *e) { return (int64_t)(e->stamp >> 16); }

static inline entry_time time_for_read(nd_engine *e)
{
    return (entry_time){e->stamp, read_ms(e), random_seed_for_read(e)};
}
#endif
