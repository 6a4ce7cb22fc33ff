/* run.h: runs one command on the rows. Every route ends here. */
#ifndef ND_GROUPS_ROWS_RUN_H
#define ND_GROUPS_ROWS_RUN_H
#include "engine/engine.h"
#include "engine/group.h"
#include "groups/rows/entry_time.h"
#include "store/rowhash.h"

void run(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc, const entry_time *when,
         nd_reply *reply);
/* Runs a read. Returns false, leaving the reply unchanged, if group g has no valid leader lease, so that the result may
 * be stale. */
bool run_read_under_lease(nd_engine *e, const group *g, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                          uint32_t argc, nd_reply *reply);
/* Whether this replica leads the group and its lease is still valid, so that it may serve reads. */
bool holds_leader_lease(const group *g);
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
