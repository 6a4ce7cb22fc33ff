/* conditional_locks.h: logs the outcome of a transaction's watches together with its lock, for a conditional commit
 * record (sequencer/sequencer.h).
 *
 * Only the group's leader has the marks of watched keys, so it decides before it logs the request. Invariant: a lock is
 * void unless its watched keys are unchanged at its place in the log, and cannot expire.
 */
#ifndef ND_GROUPS_TXN_CONDITIONAL_LOCKS_H
#define ND_GROUPS_TXN_CONDITIONAL_LOCKS_H
#include "groups/requests/request.h"

/* Logs a lock request that has TERMS_CONDITIONAL. The vShard's lock state must already cover its keys. */
void conditional_lock_submit(nd_engine *e, const vshard_request *req);
#endif
