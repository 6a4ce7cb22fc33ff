/* reads.h: read-only transactions without locks, at the client's worker (coordinator.h). locks.c serves their requests.
 *
 * On a single node, the first attempt of a command like MGET sends one request to each worker instead of one to each
 * vShard. Such a request never waits for a lock. If it would have to, the next attempt asks each vShard.
 */
#ifndef ND_GROUPS_TXN_READS_H
#define ND_GROUPS_TXN_READS_H
#include "groups/txn/participants.h"

/* Whether a read-only transaction may have one participant for each worker. */
bool reads_may_group_by_worker(nd_engine *e, const txn_request *ask);
/* Sends a round of requests: `what` is ASK_OPTIMISTIC_READ, or ASK_CHECK for the validating round. */
void send_optimistic_reads(nd_engine *e, dist_txn *s, uint32_t what);
/* Takes a participant's reply, and goes on when it was the last one of its round. */
void on_optimistic_read(nd_engine *e, dist_txn *s, uint32_t what, participant *p, const uint8_t *answer, size_t n);
#endif
