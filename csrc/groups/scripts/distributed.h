/* distributed.h: scripts whose keys lie on several workers, or in several groups of a cluster.
 *
 * They run at the worker that leads the orders, on copies of their keys' values (key_cache.h), while all vShards of these keys are claimed
 * (txn/coordinator.h). Those that share vShards run together, one after the other, as one transaction: while one is under way, later ones gather
 * for the next. So the log's rounds are paid once for all of them.
 *
 * A script that touches keys that it does not name runs only to tell them: their vShards are claimed too, and all run again. Scripts
 * that cannot be done together, for whatever reason, are done one by one: then only the script that is to blame gets the error.
 */
#ifndef ND_GROUPS_SCRIPTS_DISTRIBUTED_H
#define ND_GROUPS_SCRIPTS_DISTRIBUTED_H
#include "groups/txn/participants.h"

/* nd.script, as call_encode and coordinator_script make it. Its client is told when all is done. */
void distributed_submit(nd_engine *e, const nd_arg *argv, uint32_t argc, const dest *to);
/* A transaction with scripts among its commands. */
void distributed_submit_all(nd_engine *e, const txn_ask *ask, const dest *to);
void distributed_look(nd_engine *e); /* begins what nothing before it is in the way of */
/* Two steps of a spread that is such a transaction: all its vShards are claimed; its result is known. */
void distributed_judge(nd_engine *e, dist_txn *s);
void distributed_told(nd_engine *e, dist_txn *s, const uint8_t *p, size_t n);
/* Another leads the orders by now: it gets them, or nobody knows what became of them. */
void distributed_resign(nd_engine *e, dist_txn *s);
void distributed_hand_on(nd_engine *e); /* what has not begun goes there */
void distributed_free(nd_engine *e, distributed_batch *j);
void distributed_free_all(nd_engine *e); /* what has not begun */
#endif
