/* state_hash.h: the hash of all rows of a group at a given log index, which replicas compare to detect divergence.
 *
 * Replicas apply entries at different times, so hashes are recorded at indexes that all of them pass: the latest few
 * multiples of ND_HASH_EVERY, and the entries with which the log's time enters a new period of four seconds. An
 * incomplete or stopped replica has no hash.
 *
 * The store maintains the row hashes (store/rowhash.h), so a group's hash is only a sum
 * over its vShards.
 */
#ifndef ND_STATE_HASH_H
#define ND_STATE_HASH_H
#include "engine/group.h"

/* cffi:begin */
/* Fills `out` with the current hash of a replicated group's rows, followed by the hashes recorded at earlier log
 * indexes, and returns their number. `out` must have room for ND_HASH_MARKS + 1. */
uint32_t nd_engine_state_hashes(nd_engine *e, uint32_t group, nd_state_hash *out);
/* Returns the highest stored index among the group's vShards. A replica that has applied less is incomplete: a
 * checkpoint or an install has stored only some of its vShards. */
uint64_t nd_engine_reach(nd_engine *e, uint32_t group);
/* cffi:end */

/* Saves the hash of the group's rows if that is due after an entry. before_ms: the time of the previous entry. */
void state_hash_record_if_due(nd_engine *e, group *g, int64_t before_ms);
#endif
