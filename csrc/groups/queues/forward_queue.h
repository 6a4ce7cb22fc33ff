/* forward_queue.h: a group's queue of forwarded commands and their states. Only the files of forward.h use it. */
#ifndef ND_FORWARD_QUEUE_H
#define ND_FORWARD_QUEUE_H
#include "groups/queues/forward.h"

/* Whether the command came from another node. */
static inline bool is_guest(const forward_cmd *k) { return (k->req.to.src & SRC_REMOTE) != 0; }
static inline bool is_write(const forward_cmd *k) { return (k->req.row->flags & ND_CMD_WRITE) != 0; }
/* Whether the request is a question, or one that the release of a lock may depend on. Its sender repeats it. */
static inline bool is_step(const nd_engine *e, const vshard_request *req)
{
    return is_transaction_step(e, req->row, req->to) && locks_request_needs_no_order(e, req->row, req->argv);
}

void forward_queue_set_state(away *a, forward_cmd *k, enum forward_state state);
void forward_queue_insert(away *a, forward_cmd *before, forward_cmd *k);
void forward_queue_append(away *a, forward_cmd *k);
forward_cmd *forward_queue_remove(nd_engine *e, group *g, forward_cmd *before, forward_cmd *k);
/* Returns a copy of the command for the queue. If memory is short, replies with an overload error and returns NULL. */
forward_cmd *forward_queue_copy(nd_engine *e, const vshard_request *req);
/* Returns the command that was sent with this id, or NULL. Its predecessor becomes the queue's cursor. The search begins
 * there, as replies mostly come in the queue's order. */
forward_cmd *forward_queue_find_sent(away *a, uint32_t id);
/* Queues the command behind the queue's cursor again, which is known not to have run. It fails instead if its client may
 * have had an error, and gone on. */
void forward_queue_return(nd_engine *e, group *g, forward_cmd *k);
void forward_queue_begin_doubt(away *a, forward_cmd *k);
#endif
