/* state_hash.h: what replicas of a group compare: the hash of all its rows, and the log index that they stand for.
 *
 * Replicas apply at different moments, so hashes are kept at indexes that all of them pass: each multiple of ND_HASH_EVERY,
 * the newest few. The rows' own hashes are kept by the store (store/rowhash.h), so one of a group costs a sum over its vShards.
 */
#ifndef ND_STATE_HASH_H
#define ND_STATE_HASH_H
#include "engine/group.h"

/* cffi:begin */
/* The hashes of a replicated group: the one now, then those kept. out holds ND_HASH_MARKS + 1; returns how many there
 * are. */
uint32_t nd_engine_state_hashes(nd_engine *e, uint32_t group, nd_state_hash *out);
/* cffi:end */

void statehash_keep(nd_engine *e, group *g); /* after each applied entry */
#endif
