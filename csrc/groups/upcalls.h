/* upcalls.h: the only calls that go from a folder of csrc/groups/ to a higher one.
 *
 * Nearly all of them submit a request again that has waited or failed, which may then take any route. A test keeps this
 * list complete. The calls are bound at link time, so they cost no indirection.
 */
#ifndef ND_GROUPS_UPCALLS_H
#define ND_GROUPS_UPCALLS_H
#include "engine/engine.h"
#include "engine/group.h"
#include "groups/requests/encoding.h"

/* ---- submit.c: for commands that leave a queue, and for the requests of a transaction ---- */

/* Handles a command from a client or from Python for a vShard (key partition) of this worker: replies at once, adds the
 * command to the next log entry, or forwards it to the leader. */
void submit(nd_engine *e, const vshard_request *req, origin *from);
/* Runs a read, or adds a write to the next log entry, without first checking for leadership as submit does. This worker
 * must lead the group, or the group must be unreplicated. */
void submit_as_leader(nd_engine *e, const vshard_request *req, origin *from);
/* Dispatches a transaction request (ND_CMD_TXN) to its handler: locks, the coordinator, follower reads or local
 * transactions. Either this worker leads the group, or the handler can forward the request itself. */
void dispatch_txn_request(nd_engine *e, const vshard_request *req);

/* ---- coordinator/intake.c ---- */

/* Submits a request again that has failed without locks. */
void coordinator_submit_with_locks(nd_engine *e, const txn_request *ask, bool writes, const dest *to);
/* Submits a transaction or script that its group's leader has returned (forward_reply_needs_coordinator). */
void coordinator_submit_returned(nd_engine *e, const vshard_request *req, const nd_arg *found);

/* ---- txn/commit_receipts.c and txn/shares.c: for the receipts of transactions ---- */

/* Whether a transaction with this tag has begun at the coordinator, and is not settled. *moved_ms is its last progress,
 * if that is known. */
bool commit_receipts_are_due(const nd_engine *e, uint64_t tag, uint64_t *moved_ms);
/* Answers an encoded transaction from the results of its shares. */
void shares_reply_from_results(nd_engine *e, const vshard_request *req, const nd_arg *results);

/* ---- split.c: for batch_recycle, by which every batch ends ---- */

/* Lets the group accept commands again, after the log entry of its proposed split was applied or discarded. */
void resume_group_after_split(nd_engine *e, group *g);
#endif
