/* older_nodes.h: the order that a leader keeps only for nodes below ND_LEVEL_INDEPENDENT_REQUESTS.
 *
 * Such a node forwards a connection's commands on one key without waiting for their replies, and relies on the leader to
 * run them in order. It does not tell its clients apart, so all its commands count as one client's. No other request needs
 * an order (turn/pipeline.h). This file can go when no such node can be a member, and so can the coordinator's filter of
 * pipelines (call_header.client).
 */
#ifndef ND_GROUPS_QUEUES_OLDER_NODES_H
#define ND_GROUPS_QUEUES_OLDER_NODES_H
#include "base/levels.h"
#include "groups/log/batch.h"
#include "groups/queues/deferred.h"

static inline bool may_have_older_nodes(const nd_engine *e) { return e->level < ND_LEVEL_INDEPENDENT_REQUESTS; }

static inline bool may_be_from_older_node(const nd_engine *e, const dest *to)
{
    return (to->src & SRC_REMOTE) && may_have_older_nodes(e);
}

/* ---- batches ---- */

/* Returns the batch whose commit the request must follow, or NULL. */
batch *older_node_batch_before(nd_engine *e, const vshard_request *req);
/* Makes a read run at the end of that batch. The read must have arrived under the leader's lease. Every state from then on
 * is recent enough for it, so it needs no lease when it runs. */
void older_node_defer_read(nd_engine *e, batch *b, const vshard_request *req);
/* Returns the time at which such a read runs. */
uint64_t older_node_read_stamp(const nd_engine *e, const op *o);
/* Whether the group's queued commands must wait for its unproposed writes, which may be older. */
bool older_nodes_await_proposal(const nd_engine *e, const group *g);

/* ---- locks and object storage ---- */

/* Whether the request must stay behind the commands from `first` on, which wait for a lock. */
bool older_node_has_lock_waiter(const nd_engine *e, const deferred_cmd *first, const dest *to);
/* Returns the last of these commands that has the request's sender and key, or NULL. */
const deferred_cmd *older_node_command_on_key(const nd_engine *e, const deferred_cmd *first, const vshard_request *req);
/* Takes the commands that have not left the group's forwarding queue out of it. They are newer than those that have waited
 * further on, so call it before those are submitted again. The second function appends them. */
away older_nodes_set_newer_aside(const nd_engine *e, group *g);
void older_nodes_restore_newer(group *g, const away *aside);
#endif
