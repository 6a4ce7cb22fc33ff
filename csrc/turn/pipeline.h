/* pipeline.h: keeps a connection's operations in order, and lets them share log appends.
 *
 * An operation is a command, a script or a whole MULTI … EXEC. Plain commands, whose keys are in one vShard, run in
 * parallel. An operation that must follow earlier ones gets its reply slot at once and waits in the connection's queue,
 * while the input behind it is still read. These operations wait:
 *
 * - Transactions, multi-key commands and scripts wait for everything before them, and everything later waits for them.
 * - PUBLISH waits for everything before it.
 * - A write with the flag ORDERED waits for the earlier writes, unless they are all the same command or all in its
 *   vShard. Under strict order, every write waits for the earlier ones.
 *
 * Other plain commands may pass queued plain commands on unrelated keys. So a pipeline that alternates HSET and SADD
 * takes two rounds and no locks: first all HSETs, then all SADDs.
 *
 * Queued operations that would take many rounds are merged into one transaction (pipeline_merge.c), whose reply is
 * divided among them. If that transaction is refused, they run one by one, so each fails only for its own reasons.
 *
 * What cannot be queued, such as WATCH or a blocking command, waits until the connection is idle (conn_is_idle_else_defer_command).
 */
#ifndef ND_PIPELINE_H
#define ND_PIPELINE_H
#include "clients/conn.h"
#include "groups/requests/encoding.h"
#include "groups/scripts/call.h"

#define PIPELINE_BYTES_MAX 1048576 /* a connection with a larger queue is not read */

/* Adds a plain write to the run. `is_first`: the run was empty. */
static inline void pending_writes_add(write_run *run, bool is_first, const nd_cmdrow *row, uint32_t vshard)
{
    run->row = is_first || run->row == row ? row : NULL;
    run->vshard = is_first || run->vshard == vshard ? vshard : ND_VSHARD_NONE;
}

/* Whether a plain write must wait until the writes of a run, which is not empty, are answered. */
static inline bool must_wait_for_pending_writes(const nd_engine *e, const write_run *run, const nd_cmdrow *row,
                                                uint32_t vshard)
{
    return e->cfg.strict_order || ((row->flags & ND_CMD_ORDERED) && run->row != row && run->vshard != vshard);
}

/* Whether a transaction or script should be queued: it follows unanswered operations, or more input follows it. */
bool pipeline_should_queue(const conn *c);

/* Queues a plain command if it has to wait. `inner` is the command that ONCE wraps, or else `row`. `is_blocked`: it is
 * a write that must follow earlier ones, or may be merged with later ones. Returns false if it may start now. */
bool pipeline_add_plain(nd_engine *e, conn *c, const command *cmd, const nd_cmdrow *inner, bool is_blocked);

/* Call this for every plain command. Returns false if it may start now. */
static inline bool pipeline_queue_if_blocked(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_cmdrow *inner,
                                             uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    bool is_blocked = false;
    if (row->flags & ND_CMD_WRITE) {
        is_blocked = c->writing ? must_wait_for_pending_writes(e, &c->run, inner, vshard) : c->expects_merge;
        pending_writes_add(&c->run, !c->writing, inner, vshard);
    }
    if (__builtin_expect(!is_blocked && !c->pipeline, 1))
        return false;
    const command cmd = {.row = row, .vshard = vshard, .argc = argc, .argv = argv};
    return pipeline_add_plain(e, c, &cmd, inner, is_blocked);
}

/* Queues a transaction, one of whose keys is in `vshard`. `distributed`: it needs the coordinator. Returns false if it
 * cannot be queued. */
bool pipeline_add_transaction(nd_engine *e, conn *c, const txn_request *request, uint32_t vshard, bool distributed);
/* Queues a script, or returns false. `vshard` is that of its first key, or ND_VSHARD_NONE on a node with one worker. */
bool pipeline_add_script(nd_engine *e, conn *c, const script_call *call, uint32_t vshard, bool distributed);
/* Makes later operations wait for the scripts that have started without the queue (eval.h). */
void pipeline_wait_for_scripts(nd_engine *e, conn *c);
void pipeline_add_publish(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);

/* Delivers the replies of merged operations, and starts the operations whose turn has come. */
void pipeline_advance(nd_engine *e, conn *c);
/* Keeps the reply of the merged transaction for the next pipeline_advance. */
void pipeline_save_merged_reply(nd_engine *e, conn *c, const uint8_t *p, size_t n);
void pipeline_free(nd_engine *e, conn *c);
#endif
