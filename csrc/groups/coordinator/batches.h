/* batches.h: transactions that wait at the coordinator commit together.
 *
 * A batch is one transaction of the protocol (coordinator.h). Each of its slices has the members' commands for that
 * vShard, in the members' order, so logs, recovery, splits, backups and mirrors know nothing of batches. A transaction
 * starts at once unless an earlier batch is still locking or committing one of its vShards. All that waited then form
 * the next batch. Commands on other vShards also wait briefly for an unconditional batch's locks; in a cluster, only
 * while that pays (txn/cluster_gathering.h).
 *
 * A batch has one time, the latest of its locks. By that time all its commands and watched keys judge expiry.
 *
 * If a member watches keys or moves an element, the batch is judged under its locks (batch_conditions.c). Otherwise its
 * commit record is logged while the locks are being taken. In a cluster, a small batch with watches does that too, with
 * a conditional record. If that is revoked, the members start again and are judged. Since this costs them two rounds,
 * batches are judged for as long as watches keep failing.
 *
 * Scripts wait in the same queue, but form batches of their own, because they run at the coordinator
 * (scripts/distributed.h). A script never overtakes one that shares a vShard or its connection. Scripts with
 * undeclared keys may share any vShard, so they all count as conflicting, and form common batches. Unrelated scripts
 * share a batch only if their histories (scripts/history.h) promise that none will delay the others.
 *
 * A member's failure is its own:
 * - If a lock is refused, as by a full disk, the members start again, each in a batch of its own.
 * - If a group does not answer, the batch is dissolved, and the members that need that group are kept apart.
 * - If one of several unrelated scripts needs further keys or pages, their batch is dissolved, and it is kept apart.
 * - A member that needs a vShard which is known to be away takes no locks, and holds back only its own connection.
 * - After the commit, a member is answered within a tick once its own vShards have applied their slices.
 * - Deadlines and output_bytes_max count for each member.
 */
#ifndef ND_GROUPS_TXN_BATCHES_H
#define ND_GROUPS_TXN_BATCHES_H
#include "groups/txn/batch_members.h"
#include "groups/txn/participants.h"

/* Queues a transaction whose route is ROUTE_COMMAND_BATCH (route.h). */
void txn_batches_enqueue(nd_engine *e, const txn_request *ask, bool writes, const dest *to);
void txn_batches_start(nd_engine *e);   /* starts batches for the queued transactions that nothing blocks */
void txn_batches_forward(nd_engine *e); /* forwards the queued transactions to the new coordinator */
void txn_batches_free(nd_engine *e);    /* frees the queued transactions */

/* Decides which members commit, once all locks are held. Sets s->answered if nothing remains to be committed. */
void txn_batch_decide_commits(nd_engine *e, dist_txn *s);
void txn_batch_on_void_lock(nd_engine *e, txn_batch *b); /* its conditional commit record will be revoked */
void txn_batch_finish(nd_engine *e, dist_txn *s);        /* answers the members, after all slices are applied */
/* Takes a result for the whole batch, and answers its members or queues them again. The result is "+" if its scripts
 * have succeeded, and otherwise the reply that reports the failure. */
void txn_batch_ended(nd_engine *e, dist_txn *s, const uint8_t *result, size_t n);
void txn_batch_on_coordinator_resign(nd_engine *e, dist_txn *s); /* ends a batch when this worker stops coordinating */
void txn_batch_free(nd_engine *e, txn_batch *b);
#endif
