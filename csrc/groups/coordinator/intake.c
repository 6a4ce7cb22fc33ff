/* intake.c: see intake.h. */
#include "groups/coordinator/intake.h"

#include "clients/conn.h"
#include "engine/entry.h"
#include "groups/forward.h"
#include "groups/scripts/distributed.h"
#include "groups/scripts/optimistic.h"
#include "groups/txn/batches.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/reads.h"
#include "groups/txn_hooks.h"

uint32_t coordinator_worker(const nd_engine *e, bool writes, const txn_request *asked)
{
    return writes || asked->watches.len ? nd_routing_table_lookup(e->page, ND_COORDINATOR_VSHARD).here - 1u
                                        : e->cfg.self;
}

void forward_to_coordinator(nd_engine *e, const txn_request *asked, bool writes, const dest *to)
{
    uint8_t head[TXN_HEAD_BYTES];
    nd_arg argv[4];
    const nd_cmdrow *row = coordinator_encode_request(e, asked, writes, head, argv);
    dest waits = *to;
    waits.patient = true;     /* wait for a leader: no other node could run the transaction sooner */
    if (to->src & SRC_REMOTE) /* return another node's request, so that the sender looks for the new leader */
        forward_to_new_leader(e, &e->groups[0], row, ND_COORDINATOR_VSHARD, argv, 4, to);
    else
        forward_enqueue(e, &e->groups[0], row, ND_COORDINATOR_VSHARD, argv, 4, &waits);
}

/* Whether the transaction runs as scripts do: on copies of its keys, under locks. That holds if it has a script or reads
 * unnamed keys of other vShards. It also holds if a command needs several vShards at once, except for an optimistic
 * read, a lone element move, and what participants_assign_commands refuses. */
static bool runs_as_script(nd_engine *e, const txn_request *asked, bool writes)
{
    command c;
    element_move move;
    bool borrows = false, refused = false, needs_locks = writes || asked->watches.len;
    for (size_t at = 0; next_command(e, asked, &at, &c);) {
        if (is_script(&c) || reads_unnamed_remote_keys(e, c.row, c.argv, c.argc, c.vshard))
            return true;
        borrows |= needs_workspace(&c) && !(asked->single && element_move_parse(&c, &move));
        refused |= c.row == e->empty_row || (c.row->flags & ND_CMD_ONCE);
        needs_locks |= may_use_unnamed_keys(e, asked, &c);
    }
    return borrows && needs_locks && !refused;
}

/* Submits a script, or a transaction that runs like one. Returns false for all others. */
static bool submit_script(nd_engine *e, const txn_request *asked, bool writes, const dest *to)
{
    command c = {0};
    if (!runs_as_script(e, asked, writes))
        return false;
    next_command(e, asked, &(size_t){0}, &c);
    if (is_coordinator(e) && asked->single && is_script(&c))
        distributed_submit_script(e, c.argv, c.argc, to);
    else if (is_coordinator(e))
        distributed_submit_transaction(e, asked, to);
    else
        dist_txn_submit_to_sequencer(e, dist_txn_begin(e, asked, true, to));
    return true;
}

/* Returns the undeclared key that a single script is known to need, or an empty one. */
static nd_arg found_key_of(nd_engine *e, const txn_request *asked)
{
    command c;
    const bool has_one =
        asked->single && next_command(e, asked, &(size_t){0}, &c) && is_script(&c) && call_header_of(c.argv).found_n;
    return has_one ? c.argv[c.argc - 1] : (nd_arg){(const uint8_t *)"", 0};
}

void coordinator_submit(nd_engine *e, const txn_request *asked, bool writes, const dest *to)
{
    const bool was_sent_to_coordinator = to->src & SRC_REMOTE && to->seq <= e->groups[0].last;
    const bool was_sent_to_leader = to->src & SRC_REMOTE && !was_sent_to_coordinator;
    if (writes && was_sent_to_leader && !vshard_group(e, to->seq)->leads) {
        forward_reply_leadership_lost(e, to);
        return;
    }
    if (writes && (!was_sent_to_coordinator || is_coordinator(e)) && optimistic_submit(e, asked, to))
        return;
    if (writes && was_sent_to_leader && !is_coordinator(e) && e->level >= ND_LEVEL_RETURNED_WRITES) {
        const nd_arg found = found_key_of(e, asked);
        forward_reply_needs_coordinator(e, to, &found);
        return;
    }
    if ((writes || asked->watches.len || was_sent_to_coordinator) && e->coordinator->sequencer && !is_coordinator(e)) {
        /* This worker is not the coordinator. If another node took it for the leader of group 0 (to->seq is the target
         * vShard), send the request back, even a read. Going on could deadlock: if the sender is the new leader, it
         * runs no forwarded command until its own requests are answered. */
        if (was_sent_to_coordinator)
            forward_to_coordinator(e, asked, writes, to);
        else
            dist_txn_submit_to_sequencer(e, dist_txn_begin(e, asked, writes, to));
        return;
    }
    if (submit_script(e, asked, writes, to))
        return;
    if ((writes || asked->watches.len) && is_coordinator(e) &&
        txn_batches_try_enqueue(e, asked, writes, to, dist_txn_now(e)))
        return;
    dist_txn *s = dist_txn_begin(e, asked, writes, to);
    s->by_worker = !writes && !asked->watches.len && reads_may_group_by_worker(e, asked);
    size_t size = participants_assign_commands(e, s);
    if (size > TXN_BYTES_MAX || s->error[0]) {
        dist_txn_fail(e, s, s->error[0] ? s->error : DIST_TXN_TOO_LARGE);
        dist_txn_forget(e, s);
    } else if (s->n == 0) { /* no command has a key */
        participants_merge_replies(e, s);
        dist_txn_forget(e, s);
    } else if (writes || asked->watches.len) {
        dist_txn_submit_to_sequencer(e, s);
    } else {
        send_optimistic_reads(e, s, ASK_OPTIMISTIC_READ);
    }
}

void coordinator_submit_script(nd_engine *e, const script_call *call, const nd_arg *found, const dest *to)
{
    uint8_t head[CALL_HEAD_BYTES];
    const nd_arg *argv;
    bytes command = {0};
    uint32_t argc = call_encode(e, call, head, &argv);
    nd_arg *all = malloc((argc + 1) * sizeof *all);
    ND_ASSERT(all);
    memcpy(all, argv, argc * sizeof *all);
    call_header header = call_header_of(argv);
    header.client = to->src == SRC_LOCAL && !(to->conn & CONN_CALL) ? to->conn + 1 : 0;
    header.found_n = found != NULL;
    call_header_put(head, &header);
    if (found)
        all[argc++] = *found;
    log_encode(&command, e->call_row->id, ND_VSHARD_NONE, all, argc);
    coordinator_submit(e, &(txn_request){bytes_view(&command), {(const uint8_t *)"", 0}, 1, true}, true, to);
    free(command.p);
    free(all);
}

void coordinator_submit_returned(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                 const nd_arg *found, const dest *to)
{
    if (row == e->exec_row || row == e->read_row) {
        const txn_request asked = txn_decode_request(argv, argc);
        coordinator_submit(e, &asked, true, to);
        return;
    }
    script_call call;
    const char *error = row == e->call_row ? call_decode(e, argv, argc, &call) : e->texts[ND_TEXT_TRYAGAIN];
    if (error) {
        deliver_error(e, to, error);
        return;
    }
    call.flags &= ~CALL_EXCLUSIVE; /* the leader has found that it needs locks */
    coordinator_submit_script(e, &call, found->len ? found : NULL, to);
    call_release_references(&call);
}
