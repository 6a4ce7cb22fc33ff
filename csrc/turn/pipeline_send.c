/* pipeline_send.c: sends the request of queued operations to its worker, when there is room for it (pipeline.h). */
#include "clients/backpressure.h"
#include "clients/window.h"
#include "engine/disturb.h"
#include "groups/coordinator/intake.h"
#include "groups/queues/parking.h"
#include "groups/upcalls.h"
#include "peers/peer.h"
#include "turn/divided.h"
#include "turn/front.h"
#include "turn/pipeline_impl.h"

/* Whether later commands were sent first. Their replies wait for this one, so it must not wait for the room that they take. */
static bool holds_back_later_replies(const conn *c, const operation *o)
{
    return o->seq == c->head && seq_before(o->seq + 1, c->pipeline->sent_end);
}

bool pipeline_may_start(nd_engine *e, conn *c, const operation *o, uint64_t busy_ns)
{
    if (c->cut || c->origin.fetch.waits || e->fatal || (waits_downstream(&c->wait) && !holds_back_later_replies(c, o)))
        return false;
    if (!conn_has_output_room(e, c) && (o->seq != c->head || c->out.len > c->sent)) {
        c->full = true;
        return false;
    }
    if (!front_turn_is_spent(e, busy_ns) && !DISTURBS("pipeline-yields"))
        return true;
    conn_resume(e, c);
    return false;
}

static void route_request(nd_engine *e, conn *c, const operation *o, const outgoing *out, routed_request *routed)
{
    routed->cmd = o->cmd;
    routed->worker = nd_routing_table_lookup(e->page, o->cmd.vshard).here - 1u;
    if (out->transaction)
        route_transaction(e, c, o->seq, out->transaction, out->traits & TRAIT_WRITES, out->traits & TRAIT_DISTRIBUTED,
                          routed);
}

/* Returns the operation whose rows are fetched together with those of `o`, or NULL. */
static const operation *next_to_prefetch(const operation *o)
{
    if (o->link)
        return o->next;
    return o->queue->ready_next ? o->queue->ready_next->first : NULL;
}

/* Returns true if the connection is parked until rows arrive from disk, for this request and those behind it. */
static bool park_for_disk_reads(nd_engine *e, conn *c, const operation *o, const outgoing *out)
{
    probe p;
    const dest to = front_reply_destination(e, c);
    if ((out->traits & TRAIT_DISTRIBUTED) || !parking_begin_disk_probe(e, &c->origin, &to, &p))
        return false;
    probe_commands(&p, out->transaction ? &out->transaction->commands : &o->request.commands);
    look_ahead_budget budget = {0};
    p.ahead = (out->queue || !out->is_merged) && parking_should_prefetch(&p);
    while (p.ahead && (o = next_to_prefetch(o)) && parking_spend_lookahead_budget(&budget))
        probe_commands(&p, &o->request.commands);
    return parking_end_disk_probe(&p, &to);
}

/* Checks that the request's worker can take it now. `size`: its bytes in a ring. */
static enum start admit_request(nd_engine *e, conn *c, operation *o, const outgoing *out, const routed_request *routed,
                                size_t size)
{
    const bool is_here = routed->worker == e->cfg.self;
    if (routed->worker >= e->cfg.workers) {
        operation_refuse(e, c, o, e->texts[ND_TEXT_TRYAGAIN]);
        return START_REFUSED;
    }
    const bool is_full =
        is_here ? (out->traits & TRAIT_WRITES) && write_must_wait(e, routed->cmd.row)
                : !front_may_forward(e, routed->worker, routed->cmd.row, size) && !holds_back_later_replies(c, o);
    if (is_full && is_here && e->waits.backlog.late) {
        e->m->overload_refusals++;
        operation_refuse(e, c, o, e->texts[ND_TEXT_OVERLOAD]);
        return START_REFUSED;
    }
    if (is_full)
        peer_pause_client(e, routed->worker, c);
    return is_full || (is_here && e->probes && park_for_disk_reads(e, c, o, out)) ? START_WAITS : START_SENT;
}

enum start pipeline_send(nd_engine *e, conn *c, operation *o, const outgoing *out)
{
    routed_request routed;
    route_request(e, c, o, out, &routed);
    const command *cmd = &routed.cmd;
    const bool is_here = routed.worker == e->cfg.self, writes = out->traits & TRAIT_WRITES;
    const size_t size = is_here ? 0 : peer_command_bytes(cmd->argv, cmd->argc);
    const enum start result = admit_request(e, c, o, out, &routed, size);
    if (result != START_SENT)
        return result;
    const dest to = pipeline_begin_queued_request(e, c, o, out->queue, writes);
    const vshard_request req = {cmd->row, cmd->vshard, cmd->argc, cmd->argv, &to};
    slot *s = conn_slot_at(c, o->seq);
    s->merged = out->is_merged;
    if (!out->is_merged)
        operation_remove(e, c, o);
    if (!is_here) {
        peer_account_command(e, s, routed.worker, size);
        peer_forward(e, routed.worker, &req);
        if (to.seq == c->head && s->is_late)
            window_acknowledge(e, c);
    } else if (out->traits & TRAIT_DISTRIBUTED) {
        coordinator_submit(e, &routed.distributed, writes, &to);
    } else {
        submit(e, &req, &c->origin);
    }
    if (!out->is_merged)
        operation_free(e, o);
    return START_SENT;
}
