/* apply.h: applies committed log entries to the rows. */
#ifndef ND_APPLY_H
#define ND_APPLY_H
#include "engine/engine.h"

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
/* cffi:end */

#endif
