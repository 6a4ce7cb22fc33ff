/* txn_progress.h: the progress of distributed transactions, and of the commands that wait for them (clients/progress.h).
 *
 * A transaction moves when a request is answered or gets a notice, unless one of its groups is silent. The queue at
 * the coordinator moves when any transaction does or the sequencer is paused, except for the members behind one that
 * is stuck.
 *
 * A participant queries the coordinator about each lock that stays open (nd.fate). The reply says whether the holder
 * moves, and then so does the lock's queue. A holder with large values may keep the coordinator too busy to reply, so
 * the commands behind it get a grace period.
 */
#ifndef ND_GROUPS_TXN_PROGRESS_H
#define ND_GROUPS_TXN_PROGRESS_H
#include "groups/txn/participants.h"

/* Call before the sequencer's step is carried out. */
void txn_progress_begin_step(nd_engine *e, dist_txn *s, const nd_due_step *step);
void txn_progress_step_succeeded(const nd_engine *e, dist_txn *s, const nd_due_step *step);
/* Takes a notice for the transaction's request whose reply goes to `to`. */
void txn_progress_take_notice(nd_engine *e, dist_txn *s, const dest *to, uint8_t notice);
/* As progress_renew. Returns true if the deadline has restarted. */
bool txn_progress_renew(nd_engine *e, const dest *to, uint64_t *began_ms, uint64_t moved_ms);
void txn_progress_report(nd_engine *e);   /* call at each tick */
void txn_progress_catch_up(nd_engine *e); /* call before deadlines are checked, in case the tick is late */

/* At the coordinator: replies to the query about the transaction with this encoded number. */
void txn_progress_answer_query(nd_engine *e, const nd_arg *number, const dest *to);
/* At the participant: takes that reply for the vShard's queue. */
void txn_progress_take_reply(nd_engine *e, uint32_t vshard, const uint8_t *reply, size_t n);
#endif
