/* damage.h: what a worker does when a command meets a damaged collection (nd_guard in store/coll.h).
 *
 * The group is halted for clients on this node: while the node leads it, their commands get an error that names the
 * remedy. Unlike a group whose log cannot be applied, it keeps replicating and applying its log, so that
 * `nodedb-node check --repair` can repair it through the log and then end the halt with nd.resume. The halt is not
 * stored, and never keeps a node from starting.
 *
 * What happens to the command that found the damage:
 * - A read, or a write that is not yet in the log, gets the error.
 * - A committed write must have the same effect as on replicas that are not damaged. If it has not changed anything
 *   yet, the collection's element counts are repaired and the write runs again; otherwise it continues.
 * - A write below apply level (log format version) 8 does not check counts, so that it has the same effect as on nodes
 *   of that level.
 * - A missing page stops any command.
 */
#ifndef ND_DAMAGE_H
#define ND_DAMAGE_H
#include "commands/old_entries.h"
#include "engine/engine.h"

/* cffi:begin */
/* Fills `groups` with the groups halted by a damaged key, at most ND_GROUPS_MAX, and returns their number. */
uint32_t nd_engine_damaged_groups(nd_engine *e, uint32_t *groups);
/* cffi:end */

/* Prepares the guard that detects damaged collections while the next command runs. */
static inline nd_guard *damage_prepare_guard(nd_engine *e, bool writes, uint32_t level)
{
    e->guard = (nd_guard){.counts = !writes || !old_entry_trusts_counts(level),
                          .repairs = writes && e->entry_level,
                          .changes = nd_store_change_count(e->store)};
    return &e->guard;
}

/* Handles a damaged collection that the command ran into. `before` is the length of the reply before the command.
 * Returns true if the command must run again. */
bool damage_handle_corrupt_collection(nd_engine *e, nd_cmd *c, size_t before);
void damage_resume_halted_group(nd_engine *e, uint32_t vshard);
/* Whether a group that is halted by a damaged key still accepts the command. It accepts DEL, to remove a key that
 * cannot be repaired, and internal commands except those from the sidecar processes (search, SQL). */
bool damage_allows_command(const nd_engine *e, const nd_cmdrow *row);
#endif
