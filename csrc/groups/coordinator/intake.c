/* intake.c: see intake.h. */
#include "groups/coordinator/intake.h"

#include "clients/conn.h"
#include "clients/progress.h"
#include "engine/disturb.h"
#include "engine/entry.h"
#include "groups/coordinator/route.h"
#include "groups/queues/forward.h"
#include "groups/queues/questions.h"
#include "groups/scripts/distributed.h"
#include "groups/scripts/optimistic.h"
#include "groups/coordinator/batches.h"
#include "groups/txn/reads.h"
#include "groups/upcalls.h"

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
        forward_to_new_leader(e, &e->groups[0], &(vshard_request){row, ND_COORDINATOR_VSHARD, 4, argv, to});
    else
        forward_enqueue(e, &e->groups[0], &(vshard_request){row, ND_COORDINATOR_VSHARD, 4, argv, &waits});
}

/* ---- the routes ---- */

typedef struct submission {
    const txn_request *ask;
    const dest *to;
    bool writes, needs_locks;
} submission;

/* Returns the undeclared key that a single script is known to need, or an empty one. */
static nd_arg found_key_of(nd_engine *e, const txn_request *asked)
{
    command c;
    size_t at = 0;
    const bool has_one =
        asked->single && next_command(e, asked, &at, &c) && is_script(&c) && call_header_of(c.argv).found_n;
    return has_one ? c.argv[c.argc - 1] : (nd_arg){(const uint8_t *)"", 0};
}

static void return_for_coordinator(nd_engine *e, const submission *it)
{
    const nd_arg found = found_key_of(e, it->ask);
    forward_reply_needs_coordinator(e, it->to, &found);
}

/* Takes CALL_EXCLUSIVE from the scripts in `commands`, so that the coordinator does not try them without locks again. */
static void mark_scripts_as_needing_locks(nd_engine *e, uint8_t *commands, uint32_t len)
{
    command c;
    for (size_t at = 0; next_command(e, &(txn_request){.commands = {commands, len}}, &at, &c);) {
        if (!is_script(&c))
            continue;
        call_header header = call_header_of(c.argv);
        header.flags &= ~CALL_EXCLUSIVE;
        call_header_put(commands + (c.argv[1].ptr - commands), &header);
    }
}

/* A message has no flag for needs_locks. A read says READ_FAILED instead, or is sent as a write if it runs on copies. */
static void send_to_coordinator(nd_engine *e, const submission *it, const txn_shape *shape)
{
    uint8_t head[TXN_HEAD_BYTES];
    nd_arg argv[4];
    deadline_renew(e, it->to, progress_now_ms(e)); /* another worker would count from its arrival */
    if (it->writes && deadline_is_overdue(e, it->to)) {
        deliver_error(e, it->to, e->texts[ND_TEXT_TRYAGAIN]);
        return;
    }
    dist_txn *s = dist_txn_begin(e, it->ask, it->writes || txn_runs_on_copies(shape, it->needs_locks), it->to);
    const nd_cmdrow *row = coordinator_encode_request(e, &s->ask, s->writes, head, argv);
    if (it->needs_locks && shape->may_only_read)
        mark_scripts_as_needing_locks(e, dist_txn_buffers(s), s->ask.commands.len);
    if (it->needs_locks && !s->writes) {
        s->tries = OPTIMISTIC_TRIES;
        head[4] |= READ_FAILED;
    }
    participants_send_request(e, s, ASK_COORDINATOR, 0, row, ND_COORDINATOR_VSHARD, argv, 4);
}

static void enqueue_for_script_batch(nd_engine *e, const submission *it)
{
    command c;
    size_t at = 0;
    if (it->ask->single && next_command(e, it->ask, &at, &c) && is_script(&c))
        distributed_submit_script(e, c.argv, c.argc, it->to);
    else
        distributed_submit_transaction(e, it->ask, it->to);
}

/* Divides the request among its participants. Returns NULL if it is answered instead: it is refused, or has no key. */
static dist_txn *begin_with_participants(nd_engine *e, const submission *it, bool by_worker)
{
    dist_txn *s = dist_txn_begin(e, it->ask, it->writes, it->to);
    s->by_worker = by_worker;
    const size_t size = participants_assign_commands(e, s);
    if (size > TXN_BYTES_MAX || s->error[0])
        dist_txn_fail(e, s, s->error[0] ? s->error : DIST_TXN_TOO_LARGE);
    else if (s->n == 0)
        participants_merge_replies(e, s);
    else
        return s;
    dist_txn_forget(e, s);
    return NULL;
}

static route_sender sender_of(const nd_engine *e, const dest *to)
{
    if (!(to->src & SRC_REMOTE))
        return SENT_BY_THIS_NODE;
    const group *g = vshard_group(e, to->seq); /* `seq` is the vShard that the sender has addressed */
    /* A split could take any other vShard from the group that has the transaction's receipt. */
    const bool names_coordinator = to->tag ? to->seq == ND_COORDINATOR_VSHARD : g == e->groups;
    return names_coordinator ? SENT_TO_COORDINATOR : g->leads ? SENT_TO_LEADER : SENT_TO_FORMER_LEADER;
}

static void start_on_route(nd_engine *e, const submission *it)
{
    const txn_shape shape = txn_shape_of(e, it->ask, it->writes);
    route_context at = {
        .sender = sender_of(e, it->to), .is_coordinator = is_coordinator(e), .needs_locks = it->needs_locks};
    list histories = {0};
    dist_txn *s;
    at.expects_reads = shape.may_only_read && !it->needs_locks && optimistic_admits_request(e, it->ask, &histories);
    const bool returns = (it->to->src & SRC_REMOTE) && DISTURBS("coordinator-returns");
    switch (returns ? ROUTE_RETURN : txn_route(&shape, &at)) {
    case ROUTE_RETURN:
        forward_reply_leadership_lost(e, it->to);
        break;
    case ROUTE_OPTIMISTIC_SCRIPT:
        optimistic_submit(e, it->ask, &histories, it->to);
        break;
    case ROUTE_OPTIMISTIC_READ:
        if ((s = begin_with_participants(e, it, reads_may_group_by_worker(e, it->ask))))
            send_optimistic_reads(e, s, ASK_OPTIMISTIC_READ);
        break;
    case ROUTE_RETURN_FOR_COORDINATOR:
        return_for_coordinator(e, it);
        break;
    case ROUTE_TO_COORDINATOR:
        send_to_coordinator(e, it, &shape);
        break;
    case ROUTE_SCRIPT_BATCH:
        enqueue_for_script_batch(e, it);
        break;
    case ROUTE_COMMAND_BATCH:
        txn_batches_enqueue(e, it->ask, it->writes, it->to);
        break;
    case ROUTE_UNBATCHED:
        if (!may_log_request(e, it->to))
            forward_reply_leadership_lost(e, it->to);
        else if ((s = begin_with_participants(e, it, false)))
            dist_txn_submit_to_sequencer(e, s);
        break;
    }
    free(histories.v);
}

/* ---- entry points ---- */

void coordinator_submit(nd_engine *e, const txn_request *ask, bool writes, const dest *to)
{
    start_on_route(e, &(submission){ask, to, writes, false});
}

void coordinator_submit_with_locks(nd_engine *e, const txn_request *ask, bool writes, const dest *to)
{
    start_on_route(e, &(submission){ask, to, writes, true});
}

/* Returns the transaction of one script, whose bytes are in `command`. */
static txn_request encode_script(nd_engine *e, const script_call *call, const nd_arg *found, bytes *command)
{
    uint8_t head[CALL_HEAD_BYTES];
    const nd_arg *argv;
    uint32_t argc = call_encode(e, call, head, &argv);
    nd_arg *all = malloc((argc + 1) * sizeof *all);
    ND_ASSERT(all);
    memcpy(all, argv, argc * sizeof *all);
    call_header header = call_header_of(argv);
    header.found_n = found != NULL;
    call_header_put(head, &header);
    if (found)
        all[argc++] = *found;
    log_encode(command, e->call_row->id, ND_VSHARD_NONE, all, argc);
    free(all);
    return (txn_request){.commands = bytes_view(command), .watches = text_arg(""), .n = 1, .single = true};
}

void coordinator_submit_script(nd_engine *e, const script_call *call, const nd_arg *found, const dest *to)
{
    bytes command = {0};
    const txn_request ask = encode_script(e, call, found, &command);
    start_on_route(e, &(submission){&ask, to, true, false});
    free(command.p);
}

void coordinator_ask_successor(nd_engine *e, const batch_member *m, const doubtful_write *write)
{
    uint8_t head[TXN_HEAD_BYTES];
    nd_arg argv[4];
    bytes command = {0};
    const nd_arg found = bytes_view(&m->found);
    const txn_request ask = m->call ? encode_script(e, m->call, m->found.p ? &found : NULL, &command) : m->ask;
    const nd_cmdrow *row = coordinator_encode_request(e, &ask, true, head, argv);
    dest waits = m->to;
    waits.patient = true;
    forward_enqueue_in_doubt(e, e->groups, &(vshard_request){row, ND_COORDINATOR_VSHARD, 4, argv, &waits}, write);
    free(command.p);
}

void coordinator_submit_returned(nd_engine *e, const vshard_request *req, const nd_arg *found)
{
    if (req->row == e->exec_row) {
        const txn_request asked = txn_decode_request(req->argv, req->argc);
        coordinator_submit_with_locks(e, &asked, true, req->to);
        return;
    }
    script_call call;
    const char *error =
        req->row == e->call_row ? call_decode(e, req->argv, req->argc, &call) : e->texts[ND_TEXT_TRYAGAIN];
    if (error) {
        deliver_error(e, req->to, error);
        return;
    }
    call.flags &= ~CALL_EXCLUSIVE; /* the leader has found that it needs locks */
    coordinator_submit_script(e, &call, found->len ? found : NULL, req->to);
    call_release_references(&call);
}
