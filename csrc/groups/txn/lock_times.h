/* lock_times.h: keeps a batch's time recoverable until all its slices are applied.
 *
 * A commit record that is logged before the locks cannot contain their time, so a new coordinator reads it from the
 * stored locks. But the next transaction may lock a vShard while the batch is unfinished elsewhere. Its request
 * therefore lists the batch, and the vShard stores the batch's time beside the new lock (commands/txn_records.h).
 */
#ifndef ND_GROUPS_TXN_LOCK_TIMES_H
#define ND_GROUPS_TXN_LOCK_TIMES_H
#include "groups/txn/participants.h"

/* Makes later locks keep the time of the transaction's latest lock, until it is forgotten. If its locks have not
 * replied, as after a change of the coordinator, the times of all are kept. */
void lock_times_retain_for_txn(nd_engine *e, dist_txn *s);
/* Lists the transactions whose times a new lock of this vShard must keep. Returns their number. */
uint32_t lock_times_list_retained(const nd_engine *e, uint32_t vshard, nd_tx out[ND_UNFINISHED_MAX]);
#endif
