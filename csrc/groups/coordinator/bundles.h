/* bundles.h: the lock requests, slices and releases that are due for one worker of the coordinator's node travel together.
 *
 * A bundle (nd.steps) names its transaction, attempt and kind of step once. It leaves in the turn in which its steps fell
 * due, and bundles keep their order, so slices precede the next locks. They never leave the node.
 *
 * The receiving worker keeps no state. It builds the command of each step, and submits or forwards it as if the
 * coordinator had sent it. So each step has its own answer, which names its attempt, and a group that is down delays no
 * other. The answers of one turn share a message, like all replies between workers (peers/peer.c).
 */
#ifndef ND_GROUPS_COORDINATOR_BUNDLES_H
#define ND_GROUPS_COORDINATOR_BUNDLES_H
#include "groups/txn/participants.h"

void bundles_add_lock(nd_engine *e, const dist_txn *s, uint32_t part, const nd_arg *terms);
/* Adds the participant's slice if the step is ND_DUE_SLICE, and otherwise the release of its lock. */
void bundles_add_slice(nd_engine *e, const dist_txn *s, const nd_due_step *step);
/* Adds a group step that begins with this participant. `args` are the last two of nd.claims or nd.slices. */
void bundles_add_group_step(nd_engine *e, const dist_txn *s, const nd_due_step *step, const nd_arg args[2]);
void bundles_send(nd_engine *e); /* call after the sequencer has run; answers may arrive before it returns */
void bundles_submit_steps(nd_engine *e, const vshard_request *bundle); /* at the receiving worker */
void bundles_free(nd_engine *e);

/* A bundle has a reply only if it could not be sent. These tell from its `dest` which steps have failed. */
static inline uint32_t bundle_worker(const dest *to) { return call_participant_index(to) % ND_WORKERS_MAX; }
static inline uint32_t bundle_step_kind(const dest *to) { return call_participant_index(to) / ND_WORKERS_MAX; }
#endif
