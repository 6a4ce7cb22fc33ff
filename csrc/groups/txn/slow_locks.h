/* slow_locks.h: suspends the deadlines of commands that wait for a transaction on large values.
 *
 * A participant queries the coordinator about each lock that stays open (nd.outcome). The reply says whether the holder
 * is slow but making progress. While it is, the commands in the lock's queue have a grace period (clients/progress.h).
 */
#ifndef ND_GROUPS_TXN_SLOW_LOCKS_H
#define ND_GROUPS_TXN_SLOW_LOCKS_H
#include "groups/deferred.h"

/* At the coordinator: replies to the query about the transaction with this encoded number. */
void slow_locks_answer_query(nd_engine *e, const nd_arg *number, const dest *to);
/* At the participant: starts or ends the grace periods in the vShard's queue, according to that reply. */
void slow_locks_take_reply(nd_engine *e, uint32_t vshard, const uint8_t *reply, size_t n);
void slow_locks_start_grace(nd_engine *e, deferred_cmd *k);
void slow_locks_end_grace(nd_engine *e, deferred_cmd *k); /* the command gets one more ordinary deadline */
#endif
