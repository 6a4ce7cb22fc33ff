/* routing.h: finds where a transaction's keys are, and decides who runs it: this worker, a worker on another node, or
 * the leaders of all its groups together (coordinator.h). Used by txn.c.
 */
#ifndef ND_GROUPS_TXN_ROUTING_H
#define ND_GROUPS_TXN_ROUTING_H
#include "groups/scripts/call.h"
#include "groups/txn/execute.h"

/* Returned instead of an error when the transaction spans groups that commit independently, and so needs locks. */
extern const char TXN_DISTRIBUTED[];

/* Finds the transaction's groups and its size in the log. Returns NULL, or the error that prevents it from running. */
const char *txn_find_groups_and_size(nd_engine *e, txn *t);
/* Finds the leader for a script's first key. Returns NULL, or the error that prevents the script from running. The
 * other keys become known when the script runs. */
const char *txn_find_script_leader(nd_engine *e, txn *t, const script_call *call);
/* Checks which node leads the command's group. Returns NULL if this worker does, or if the transaction can be forwarded
 * (which sets t->away). Otherwise returns an error, such as a redirection to the leader, or TXN_DISTRIBUTED. */
const char *txn_find_leader(nd_engine *e, txn *t, const command *c);
/* Whether the transaction may be forwarded to its leader. Otherwise the client is redirected. */
static inline bool txn_may_forward(const dest *to) { return to->patient || (to->src & SRC_REMOTE); }
/* Sends the error to the client or, if it is TXN_DISTRIBUTED, submits the transaction to the coordinator. */
void txn_refuse_or_distribute(nd_engine *e, const txn *t, const char *error);
#endif
