/* group_requests.h: the coordinator joins a batch's locks, or its slices, for the vShards of one group
 * (requests/group_steps.h).
 *
 * The sequencer still has one part for each vShard. When the step of a group's first part falls due, so do those of the
 * others, and that request carries them. Only a first request is joined: whatever is repeated goes to its vShard alone.
 */
#ifndef ND_GROUPS_COORDINATOR_GROUP_REQUESTS_H
#define ND_GROUPS_COORDINATOR_GROUP_REQUESTS_H
#include "groups/txn/participants.h"

/* Whether the request that was just built for an earlier participant has this step too. Call once for each step. */
bool group_request_carries(dist_txn *s, const nd_due_step *step);
/* Each bundles a group step that begins with this participant, or returns false if its step must go alone. Call for every
 * step that no request carries. `flags` are those of a lock without watches. */
bool group_request_add_locks(nd_engine *e, dist_txn *s, const nd_due_step *step, uint8_t flags);
bool group_request_add_slices(nd_engine *e, dist_txn *s, const nd_due_step *step);

static inline bool is_reply_to_group_request(const dest *to)
{
    return call_kind(to) < ASK_OPTIMISTIC_READ && (call_participant_index(to) & PART_GROUP_STEP);
}
/* Advances *part to the next participant, from there on, whose last request is the one that `to` names. Returns false if
 * there is none. */
bool group_request_find_participant(const dist_txn *s, const dest *to, uint32_t *part);
#endif
