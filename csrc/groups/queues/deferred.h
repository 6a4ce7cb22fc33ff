/* deferred.h: commands that wait at the worker that owns their rows, and are later resubmitted as if they had just
 * arrived.
 */
#ifndef ND_DEFERRED_H
#define ND_DEFERRED_H
#include "engine/engine.h"
#include "groups/requests/request.h"

typedef struct deferred_cmd {
    struct deferred_cmd *next;
    uint64_t until;    /* identifies what the command waits for, such as the number of an object storage request */
    bool is_cancelled; /* it has had its answer, and is dropped when its turn comes */
    bool has_grace;    /* its deadline is suspended (txn/txn_progress.h) */
    stored_request req;
} deferred_cmd;

/* Returns a copy of the command. If memory is short, replies with an overload error and returns NULL. */
deferred_cmd *deferred_new(nd_engine *e, const vshard_request *req);
/* Whether the command's deadline has passed. The client's worker has then already replied with an error. */
bool deferred_is_past_deadline(const nd_engine *e, const deferred_cmd *k);
/* Call when a request leaves a queue, which is progress. Tells its client's worker so (clients/progress.h).
 * If that is too late for a write, refuses it and returns false: its client
 * may have got UNKNOWN, and later commands on its keys may have been answered. */
bool request_may_leave_queue(nd_engine *e, const nd_cmdrow *row, const dest *to);
/* Resubmits the command, unless its deadline has passed, and frees it. A command from another node is returned to its
 * sender if this worker no longer leads the group. */
void deferred_resubmit_command(nd_engine *e, deferred_cmd *k);
void deferred_drop(nd_engine *e, deferred_cmd *k);
#endif
