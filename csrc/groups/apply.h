/* apply.h: executes commands: reads, and the entries that the log has committed. */
#ifndef ND_APPLY_H
#define ND_APPLY_H
#include "groups/batch.h"
#include "groups/entry_time.h"
#include "store/rowhash.h"

/* cffi:begin */
int nd_engine_commit(nd_engine *e, const nd_commit *commits, uint32_t n, uint64_t now_us);

/* Apply entries of the log at start; commands whose vShard already holds the index are skipped. An entry that this version cannot
 * apply stops its group there: the rest of the group's entries are passed over. How many were handled: less than n when the store
 * is full, and a checkpoint should come before the rest. */
int nd_engine_replay(nd_engine *e, const nd_wal_rec *recs, uint32_t n);
/* Leave out what entries behind these indexes do, by vShard: before replay. */
void nd_engine_set_replay_limits(nd_engine *e, const uint64_t *indexes);
uint64_t nd_engine_stopped_at(nd_engine *e, uint32_t group); /* index of that entry, 0 = none */
/* The newest stamp seen: a restarted worker's clock must not go back behind what it applied. */
uint64_t nd_engine_stamp(nd_engine *e);
uint64_t nd_engine_applied(nd_engine *e, uint32_t group);
uint64_t nd_engine_applied_term(nd_engine *e, uint32_t group);
void nd_engine_applied_set(nd_engine *e, uint32_t group, uint64_t index, uint64_t term);
/* cffi:end */

void run(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc, const entry_time *when,
         nd_reply *reply);
bool run_leased(nd_engine *e, const group *g, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                nd_reply *reply); /* a read; false: its value may be stale, nothing was written */
bool is_leased(const group *g);   /* it leads, and nobody else does: reads may be answered */
origin *origin_of(nd_engine *e, const dest *to);
void settle(nd_engine *e, const op *o); /* the command is decided: its connection no longer waits for it */
void run_read(nd_engine *e, batch *b, const op *o, bool committed);
/* Adds a command's duration to its metrics, to the turn's budget and to the slow log. */
void count_time(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint64_t took_ns);
size_t reply_max(const nd_engine *e);
uint64_t command_seed(uint64_t seed, uint32_t n); /* of the entry's n-th command */

static inline uint64_t read_seed(nd_engine *e) { return nd_mix64(e->stamp + 0x9e3779b97f4a7c15u * ++e->reads); }

/* A turn begins: what it reads is of this stamp. */
static inline void see_stamp(nd_engine *e, uint64_t stamp)
{
    e->stamp = stamp;
    e->newest = stamp > e->newest ? stamp : e->newest;
}

static inline int64_t read_ms(const nd_engine *e) { return (int64_t)(e->stamp >> 16); }

static inline entry_time read_moment(nd_engine *e) { return (entry_time){e->stamp, read_ms(e), read_seed(e)}; }
#endif
