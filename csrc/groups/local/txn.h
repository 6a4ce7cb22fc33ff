/* txn.h: transactions within one worker: commands that run atomically and in isolation.
 *
 * MULTI … EXEC is a transaction, and so is a single command whose keys are in several vShards (MSET, DEL, MGET …). Each
 * command either stays within one vShard or is split by key, so the log can carry each group's part as its own entry,
 * and a replay can apply the parts in any order. A read-only transaction runs immediately. A transaction that writes
 * goes first in the next append to the write-ahead log; when that append commits, the commands run in order and the
 * reply is built.
 *
 * Atomicity: while none of this worker's groups is replicated, all parts are in one append, which reaches the disk
 * entirely or not at all and commits by doing so. Replicated groups commit independently, so a transaction over several
 * of them takes locks (coordinator.h).
 *
 * Watched keys: the transaction sees the applied state at the time the append is assembled. The groups of its watched
 * keys have no writes in flight, and only other transactions precede it. If one of them may write a watched key,
 * the transaction waits for a later append.
 *
 * Progress: while a transaction waits for a group, later transactions that need the group queue behind it, and so do
 * the group's other writes (txns_block_group). So the writes in flight drain, and no new ones start. If the group gets
 * an entry in the append anyway, its other writes go along. Other groups are unaffected.
 *
 * A transaction that has waited for a vShard's lock goes before the next lock, which stays out of the log until then.
 * One that finds a lock in its way again and again, as it needs several busy vShards, becomes a distributed
 * transaction, and so gets a place in the order of the locks.
 *
 * If the group's leader is on another node and the client cannot be redirected, the whole transaction is forwarded
 * (forward.h).
 */
#ifndef ND_GROUPS_TXN_TXN_H
#define ND_GROUPS_TXN_TXN_H
#include "groups/requests/encoding.h"
#include "groups/scripts/call.h"
#include "groups/txn/execute.h"

void txn_init(nd_engine *e);
void txn_free(nd_engine *e);             /* call before batches_free, as it also frees the transactions in flight */
void txns_report_progress(nd_engine *e); /* for the queued transactions */
/* Starts a transaction. Its reply goes to `to`, either at once or after the commit. */
void txn_submit(nd_engine *e, const txn_request *ask, const dest *to);

/* Starts a script. A script that is probably read-only is tried at once; others wait for the next WAL append. */
void txn_submit_script(nd_engine *e, const script_call *call, const dest *to);

/* ---- for the files of csrc/groups/ ---- */

bool txns_are_queued(const nd_engine *e); /* whether transactions are queued for the next log append */
/* Whether a transaction waits for the group's writes in flight to finish. The group's other writes must then wait
 * too. */
bool txns_block_group(const nd_engine *e, uint32_t group);
/* Handles a request from any worker, including this one, to run a transaction or a script, or to watch keys. */
void txn_handle_request(nd_engine *e, const vshard_request *req);
/* Adds queued transactions to the next log append, filling e->recs and e->rec_batches from index 0. Returns the number
 * of records, and adds the size of their commands to *total. `alone` means that no group is replicated. */
uint32_t txns_add_to_log_append(nd_engine *e, uint64_t stamp, uint64_t seed, bool alone, size_t *total);
/* Call after a group splits: queued transactions that need the parent may now need the child too. */
void txns_on_group_split(nd_engine *e, uint32_t parent, uint32_t child);
void txns_apply(nd_engine *e, batch *b); /* runs a committed log entry's transactions */
void txns_refuse_all_in_batch(nd_engine *e, batch *b,
                              const char *text); /* fails the batch's transactions with this error */
/* Forwards the transactions of a log entry that was refused or overwritten to the group's new leader. Transactions that
 * cannot be forwarded get an error. */
void txns_forward_to_new_leader(nd_engine *e, batch *b);
void txns_send_progress(nd_engine *e, const txn *first); /* sends a notice to a batch's transactions */
#endif
