/* distributed.h: scripts whose keys belong to several workers, or to several groups of a cluster.
 *
 * Such scripts run at the transaction coordinator, on cached copies of their keys' values (key_cache.h), while the
 * vShards of all these keys are locked (txn/coordinator.h). They wait in the queue of txn/batches.h. Scripts that
 * share vShards form a batch, which runs in sequence as one transaction.
 *
 * If a script touches undeclared keys, its run only serves to discover them: their vShards are locked too, and the
 * batch runs again. If a batch fails for any reason, its scripts are retried one by one, so that only the script at
 * fault gets the error.
 */
#ifndef ND_GROUPS_SCRIPTS_DISTRIBUTED_H
#define ND_GROUPS_SCRIPTS_DISTRIBUTED_H
#include "groups/txn/participants.h"

/* Queues a script at the coordinator. `argv` is an nd.script command, as call_encode and coordinator_submit_script build it.
 * `to` gets the script's reply. */
void distributed_submit_script(nd_engine *e, const nd_arg *argv, uint32_t argc, const dest *to);
/* Queues a transaction that has scripts among its commands. */
void distributed_submit_transaction(nd_engine *e, const txn_request *ask, const dest *to);
/* Frees the key cache if it is too large. Returns false if scripts under way still need it: no others may begin then. */
bool distributed_trim_key_cache(nd_engine *e);
void distributed_begin_script_batch(nd_engine *e,
                                    dist_txn *s);             /* prepares the lock requests of a new batch of scripts */
void distributed_run_script_batch(nd_engine *e, dist_txn *s); /* runs the scripts, once all their vShards are locked */
/* Publishes the scripts' pub/sub messages. Call after all their writes are applied. */
void distributed_publish_messages(nd_engine *e, const distributed_batch *j);
void distributed_free(nd_engine *e, distributed_batch *j);
/* Takes a participant's reply to a request for pages (txn/lending.h). */
void distributed_on_pages_reply(nd_engine *e, dist_txn *s, participant *p, const nd_arg *reply);
#endif
