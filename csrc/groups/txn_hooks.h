/* txn_hooks.h: the calls that batching, apply, forwarding and splits make into transactions.
 *
 * The files of this directory are a lower layer than txn/ and scripts/, and include none of their headers. They declare
 * here what they need, and txn/ defines it. The hooks are bound at link time, so they cost no indirect call.
 */
#ifndef ND_GROUPS_TXN_HOOKS_H
#define ND_GROUPS_TXN_HOOKS_H
#include "engine/group.h"
#include "groups/entry_time.h"
#include "groups/requests/encoding.h"

struct batch;
struct txn;

/* ---- transactions within one worker: txn/txn.h ---- */

bool txns_are_queued(const nd_engine *e); /* whether transactions are queued for the next log append */
/* Whether a transaction waits for the group's writes in flight to finish. The group's other writes must then wait
 * too. */
bool txns_block_group(const nd_engine *e, uint32_t group);
/* Handles a request from any worker, including this one, to run a transaction or a script, or to watch keys. */
void txn_handle_request(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, const dest *to);
/* Adds queued transactions to the next log append, filling e->recs and e->rec_batches from index 0. Returns the number
 * of records, and adds the size of their commands to *total. `alone` means that no group is replicated. */
uint32_t txns_add_to_log_append(nd_engine *e, uint64_t stamp, uint64_t seed, bool alone, size_t *total);
/* Call after a group splits: queued transactions that need the parent may now need the child too. */
void txns_on_group_split(nd_engine *e, uint32_t parent, uint32_t child);
void txns_apply(nd_engine *e, struct batch *b); /* runs a committed log entry's transactions */
void txns_refuse_all_in_batch(nd_engine *e, struct batch *b,
                              const char *text); /* fails the batch's transactions with this error */
/* Forwards the transactions of a log entry that was refused or overwritten to the group's new leader. Transactions that
 * cannot be forwarded get an error. */
void txns_forward_to_new_leader(nd_engine *e, struct batch *b);
/* Applies a write to one vShard, for a log entry or a transaction, and reports the changed keys (changes.h). */
void txn_apply_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                     const entry_time *when, nd_reply *reply);
void txns_send_progress(nd_engine *e, const struct txn *first); /* sends a notice to a batch's transactions */

/* ---- locks: txn/locks.h ---- */

/* Loads the group's transaction locks if this worker now leads the group, or forgets them. Call when the leader or term
 * may have changed. */
void locks_on_leader_change(nd_engine *e, uint32_t group);
/* Updates the state of the group's transaction locks. Call when the group starts or stops being replicated. */
void locks_on_replication_change(nd_engine *e, uint32_t group);
/* Moves the commands that wait for the group's transaction locks to the queue of commands that wait for its leader.
 * Call only while the group cannot run commands: they are resubmitted, and must end up in that queue. */
void locks_forward_waiting(nd_engine *e, const group *g);
/* Call after a split has moved vShards, with their locks, from the parent group to the child. */
void locks_on_group_split(nd_engine *e, uint32_t parent, uint32_t child);
/* Returns the vShard whose lock the command must wait for, or ND_VSHARD_NONE. Call only while e->locked_n is not 0. */
uint32_t locks_blocking_vshard(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard);
/* Whether a command that locks_blocking_vshard stops may run all the same: its keys do not conflict with those of the
 * lock, and its client has nothing in the lock's queue. `to` is NULL if the client has no other command under way. */
bool locks_allow_command(const nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                         const dest *to);
/* Queues a command until locked_vshard is unlocked, or replies with an error if it cannot be queued. */
void locks_enqueue(nd_engine *e, uint32_t locked_vshard, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                   uint32_t argc, const dest *to);
/* Handles a distributed transaction's request from any worker: nd.claim (lock a vShard), nd.slice (write to it and
 * unlock) or nd.glance (optimistic read). Returns false for any other command. */
bool locks_handle_request(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                          const dest *to);
/* Lists the rows that a batch's lock requests and slices will use, before it is applied. */
void locks_list_rows_for_prefetch(nd_engine *e, const struct batch *b, nd_prefetch_list *rows);
/* Increments the vShard's change counters when its write fence on a mirror changes, so that optimistic reads and cached
 * copies notice the change. */
void locks_bump_change_counters(nd_engine *e, uint32_t vshard);

/* ---- the coordinator: txn/coordinator.h ---- */

/* Submits a request again that has failed without locks. A read keeps its deadline, which began at began_ms. */
void coordinator_submit_with_locks(nd_engine *e, const txn_request *ask, bool writes, const dest *to,
                                   uint64_t began_ms);
/* Submits a transaction or script that its group's leader has returned (forward_reply_needs_coordinator). */
void coordinator_submit_returned(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                 const nd_arg *found, const dest *to);

#endif
