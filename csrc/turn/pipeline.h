/* pipeline.h: keeps a connection's operations in order, and lets them share log appends.
 *
 * An operation is a command, a script or a whole MULTI … EXEC. A plain command has all its keys in one key slot.
 *
 * The rule: a connection has at most one request in flight for each key slot. Any other operation than a plain command
 * occupies all slots. pipeline_slots.c enforces this, so every queue beyond it may delay, return and reorder requests. It
 * must only drop those whose deadline has passed, because a timeout frees the slot.
 *
 * The commands for a busy slot wait, and then travel together as a run (pipeline_runs.c). So do those that arrive in one
 * read of the socket. They do not hold back other slots, except briefly on a connection that many callers share
 * (pipeline_batches.c).
 *
 * Some operations also wait for other slots. They get their reply slots at once, and join the ordered queue (pipeline.c),
 * while the input behind them is still read:
 *
 * - Transactions, scripts and commands on several slots wait for everything before them, and everything later waits for
 *   them.
 * - PUBLISH waits for everything before it.
 * - A write waits for the earlier writes, unless they are all in its slot. That is strict order. Under slot order, which a
 *   connection may choose, it does not.
 *
 * Nothing passes that queue.
 *
 * Ordered operations that would take many rounds are merged into one transaction (pipeline_merge.c), whose reply is
 * divided among them. If that transaction is refused, they run one by one, so each fails only for its own reasons.
 *
 * What cannot be queued, such as WATCH or a blocking command, waits until the connection is idle
 * (conn_is_idle_else_defer_command).
 */
#ifndef ND_PIPELINE_H
#define ND_PIPELINE_H
#include "base/slab.h"
#include "clients/conn.h"
#include "groups/requests/encoding.h"
#include "groups/scripts/call.h"
#include "turn/lookahead.h"

#define PIPELINE_BYTES_MAX 1048576 /* a connection with larger queues is not read */
#define ALL_SLOTS ND_SLOTS         /* in place of a key slot, for a request that occupies all */

typedef struct pipelines { /* what a worker's connections share */
    nd_slab operations;
    struct slot_queue *spare_queues;
    uint32_t spare_n;
    lookahead ahead;
    list holding; /* the connections whose next batch is held */
} pipelines;

void pipelines_init(nd_engine *e);
void pipelines_free(nd_engine *e);
/* Resumes the connections whose held batch is due. Returns when the next one is, or 0. */
uint64_t pipelines_resume_due_batches(nd_engine *e);

/* Begins a request for the current command, which has not been queued, and returns the destination of its reply. A request
 * for ALL_SLOTS needs an idle connection, whose input then waits for the reply. */
dest pipeline_begin_request(nd_engine *e, conn *c, uint32_t key_slot, bool writes);

typedef struct plain_command {
    command cmd;
    const nd_cmdrow *inner; /* the command that ONCE wraps, or else cmd.row */
    uint32_t key_slot;
    bool is_instant; /* it is a read that this worker can probably answer at once */
} plain_command;

/* `is_blocked`: it is a write that must follow earlier ones, or may be merged with later ones. */
bool pipeline_add_plain(nd_engine *e, conn *c, const plain_command *plain, bool is_blocked);

/* Call this for every plain command. Returns false if it was not queued, and must start now. */
static inline bool pipeline_queue_plain(nd_engine *e, conn *c, const plain_command *plain)
{
    bool is_blocked = false;
    if ((plain->cmd.row->flags & ND_CMD_WRITE) && !c->slot_order) {
        c->written_slot = !c->writing || c->written_slot == plain->key_slot ? plain->key_slot : ALL_SLOTS;
        is_blocked = c->writing ? c->written_slot == ALL_SLOTS : c->expects_merge;
    }
    if (!is_blocked && c->head == c->tail && (plain->is_instant || !(e->rest_n || batching_is_on(&c->batching))))
        return false;
    return pipeline_add_plain(e, c, plain, is_blocked);
}

/* Whether an operation for all slots should be queued: it follows unanswered operations, or more input follows it. */
bool pipeline_should_queue(const conn *c);
/* Queues a command whose keys are in several slots of one vShard. `inner`: as in a plain_command. */
void pipeline_add_wide(nd_engine *e, conn *c, const command *cmd, const nd_cmdrow *inner);
/* Queues a transaction, one of whose keys is in `vshard`. `distributed`: it needs the coordinator. Returns false if it
 * cannot be queued. */
bool pipeline_add_transaction(nd_engine *e, conn *c, const txn_request *request, uint32_t vshard, bool distributed);
/* Queues a script, or returns false. `vshard` is that of its first key, or ND_VSHARD_NONE on a node with one worker. */
bool pipeline_add_script(nd_engine *e, conn *c, const script_call *call, uint32_t vshard, bool distributed);
void pipeline_add_publish(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);

/* Starts the operations whose turn has come. Call it after input has been dispatched, and when the connection resumes. */
void pipeline_advance(nd_engine *e, conn *c);
/* These two are the connection's hooks `merged` and `slot_freed`. */
void pipeline_take_merged_reply(nd_engine *e, conn *c, slot *s, const uint8_t *p, size_t n);
void pipeline_free_slot(nd_engine *e, conn *c, struct slot_queue *q);
void pipeline_free(nd_engine *e, conn *c);

static inline void pipeline_free_if_idle(nd_engine *e, conn *c)
{
    if (c->pipeline && c->head == c->tail)
        pipeline_free(e, c);
}
#endif
