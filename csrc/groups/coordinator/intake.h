/* intake.h: takes in the transactions and scripts whose keys span workers or groups, and starts each on its route. */
#ifndef ND_GROUPS_COORDINATOR_INTAKE_H
#define ND_GROUPS_COORDINATOR_INTAKE_H
#include "engine/engine.h"
#include "groups/requests/encoding.h"
#include "groups/scripts/call.h"
#include "groups/queues/forward.h"
#include "groups/txn/batch_members.h"

/* Returns the coordinating worker: group 0's worker if the transaction writes or watches keys, else this worker. */
uint32_t coordinator_worker(const nd_engine *e, bool writes, const txn_request *ask);
/* Starts a distributed transaction, whose reply goes to `to`. */
void coordinator_submit(nd_engine *e, const txn_request *ask, bool writes, const dest *to);
/* Starts a script whose keys span workers or groups. `found` is a key that the script needs but did not declare, or
 * NULL. */
void coordinator_submit_script(nd_engine *e, const script_call *call, const nd_arg *found, const dest *to);
/* Forwards the transaction to the leader of group 0, on whichever node that is. */
void forward_to_coordinator(nd_engine *e, const txn_request *asked, bool writes, const dest *to);
/* Asks the next coordinator about a member of this node whose commit record may have been logged. */
void coordinator_ask_successor(nd_engine *e, const batch_member *m, const doubtful_write *write);
#endif
