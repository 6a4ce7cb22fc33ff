/* turn.c: the beginning and the end of a worker's turn, and what falls due between turns. */
#include "turn/turn.h"

#include "base/clock.h"
#include "channels/monitor.h"
#include "channels/publishers.h"
#include "channels/pubsub.h"
#include "channels/remote_changes.h"
#include "channels/tracking.h"
#include "clients/access.h"
#include "clients/admission.h"
#include "clients/budget.h"
#include "clients/clients.h"
#include "clients/cpu_lag.h"
#include "clients/latency.h"
#include "clients/turn_time.h"
#include "engine/disturb.h"
#include "engine/remotes.h"
#include "clients/progress.h"
#include "groups/engines/cold_fetch.h"
#include "groups/vshard/evict.h"
#include "groups/vshard/follower_read.h"
#include "groups/queues/forward.h"
#include "groups/queues/parking.h"
#include "groups/rows/access_history.h"
#include "groups/rows/run.h"
#include "groups/scripts/interpreter.h"
#include "groups/seal.h"
#include "groups/coordinator/coordinator.h"
#include "groups/engines/vector_sets.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/stalled_writes.h"
#include "groups/local/txn.h"
#include "peers/peer.h"
#include "turn/events.h"
#include "turn/input.h"
#include "turn/pipeline.h"
#include "waiting/blocking.h"
#include "waiting/wait_queue.h"

#define REPLY_KEEP 4194304 /* a larger scratch reply buffer is freed */

int nd_engine_poll(nd_engine *e, uint64_t now_us, uint64_t stamp, uint32_t rung)
{
    e->now_us = now_us;
    set_read_stamp(e, stamp);
    if (__builtin_expect(!e->locks->known, 0)) {
        locks_load(e);
        parking_tick(e);
    }
    e->m->turns++;
    e->python_commands = 0;
    if (__builtin_expect(e->evictor->bytes_max != 0, 0)) /* other workers may have made room, or used it up */
        evict_enforce_limit(e);
    stalled_writes_update(e);
    DISTURB_BEGIN_TURN(e);
    forward_reset_time_budget(e);
    parking_resume_fetched(e);
    if (e->waits.backlog.rounds % 2 == 0)
        peers_serve_queued_commands(e);
    if (e->rings)
        peers_poll(e, rung);
    input_poll_clients(e);
    if (e->waits.backlog.rounds % 2 == 1)
        peers_serve_queued_commands(e);
    blocking_serve_ready(e);
    coordinator_advance(e);
    if (e->fatal)
        return e->fatal;
    return (e->open_groups.n || e->txns->first ? ND_TURN_PROPOSE : 0) | (has_python_work(e) ? ND_TURN_PYTHON : 0);
}

/* Queues the notifications of this turn's commands, and accounts for their memory. Both must precede their replies. */
static void queue_change_notifications(nd_engine *e)
{
    if (monitor_is_active(e))
        monitor_flush(e);
    tracking_flush_full_invalidations(e);
    remote_changes_flush(e);
    evict_enforce_limit(e);
}

static void publish_info_figures(nd_engine *e)
{
    nd_info_figures *info = &e->m->info;
    info->memory_bytes = nd_store_memory_bytes(e->store);
    if (info->memory_bytes > info->memory_peak_bytes)
        info->memory_peak_bytes = info->memory_bytes;
    info->data_bytes = nd_store_data_bytes(e->store);
    info->dirty_rows = nd_store_dirty_rows(e->store);
    info->tracking_clients = e->tracking->clients.n;
    info->tracked_keys = e->tracking->n;
    info->tracked_items = e->tracking->items;
}

void turn_send_forwarded_commands(nd_engine *e)
{
    if (!e->rings || !peers_have_unsent_commands(e))
        return;
    queue_change_notifications(e);
    publish_info_figures(e);
    peers_send(e);
}

static uint64_t earlier_alarm(uint64_t a_us, uint64_t b_us) { return !a_us || (b_us && b_us < a_us) ? b_us : a_us; }

int nd_engine_flush(nd_engine *e, uint64_t now_us)
{
    e->now_us = now_us;
    log_resume_writers(e);
    queue_change_notifications(e);
    publish_info_figures(e);
    bool more = e->rings && peers_flush(e);                     /* first, as a full ring produces error replies */
    const uint64_t replied_us = e->dirty.n ? nd_clock_us() : 0; /* now_us is from before the turn's commands */
    for (uint32_t i = 0; i < e->dirty.n; i++) {
        conn *c = e->conns[e->dirty.v[i]];
        if (!c || !c->dirty)
            continue;
        c->dirty = false;
        latency_on_flush(e, c, replied_us);
        if (c->watch_out && !c->cut && conn_unsent_bytes(c) <= e->cfg.output_bytes_max)
            continue; /* epoll reports when the socket has room */
        if (conn_output_waits_for_exec(c))
            continue;
        if (!c->left_us && !(c->listens && pubsub_delays_output(e, c)) && !(c->tracker && tracking_delays_output(e, c)))
            conn_flush(e, c);
    }
    e->dirty.n = 0;
    if (e->reply.cap > REPLY_KEEP)
        nd_reply_free(&e->reply);
    budget_resume_waiting(e);
    admission_resume_waiting(e);
    publishers_resume(e);
    events_set_alarm(e, earlier_alarm(e->coordinator->queue.gathering.until_us, pipelines_resume_due_batches(e)));
    more = more || e->resume.n || e->tells || blocking_has_work(e->blocking) || e->coordinator->due || e->txns->left;
    more = more || e->coordinator->due_scripts.n || turn_time_exceeds_budget(e, e->remote_ns);
    more = more || (e->py_queue.n && !may_run_python_command(e));
    e->txns->left = false; /* reported once; the end of the append in flight triggers the next */
    bool answers = e->done_n || e->access->denials_n || e->access->first || e->owes || e->colds->cold.wants.len;
    answers = answers || e->vector_sets->due;
    return (has_python_work(e) ? ND_TURN_PYTHON : 0) | (answers ? ND_TURN_CALLS : 0) |
           (e->events_n || e->clients->slow_n ? ND_TURN_EVENTS : 0) | (more ? ND_TURN_MORE : 0) |
           (remote_has_outgoing_messages(e) ? ND_TURN_REMOTE : 0);
}

int nd_engine_check_timeouts(nd_engine *e, uint64_t now_us)
{
    e->now_us = now_us;
    uint32_t now_ms = (uint32_t)(now_us / 1000);
    /* Replies that came during a long command or a stall are unread. */
    const bool catches_up = now_us < e->script->catch_up_us || peers_may_have_unread_notices(e);
    cpu_lag_update(e);
    renewals_forget_before(&e->renewals, now_ms - e->waits.timeouts.command_ms);
    backlog_begin_tick(e);
    remotes_observe_lanes(e);
    batches_report_progress(e);
    txns_report_progress(e);
    clients_expire_pause(e);
    forward_time_out_commands(e, now_ms);
    wait_queue_tick(e);
    if (nd_clock_is_simulated())
        blocking_on_timer(e);
    DISTURB_BEGIN_TURN(e);
    coordinator_tick(e);
    follower_read_tick(e);
    parking_tick(e);
    backlog_end_tick(e);
    peers_report_progress(e);
    pubsub_tick(e);
    remote_changes_tick(e);
    for (uint32_t i = 0, left = e->conns_open; i < e->cfg.connections_max && left && !catches_up; i++) {
        conn *c = e->conns[i];
        left -= c != NULL;
        if (!c)
            continue;
        pipeline_free_if_idle(e, c);
        batching_tick(&c->batching);
        conn_check_deadlines(e, c);
    }
    for (uint32_t i = 0; i < e->calls_n && !catches_up;) {
        call k = e->calls[i];
        if (!timeout_has_elapsed(k.start_ms, now_ms, e->waits.timeouts.command_ms)) {
            i++;
            continue;
        }
        const char *text = e->texts[k.write ? ND_TEXT_UNKNOWN : ND_TEXT_DEADLINE];
        deliver_error(e, &(dest){.src = SRC_LOCAL, .conn = CONN_CALL | k.token}, text);
    }
    admission_update_limit(e);
    return nd_engine_flush(e, now_us);
}

void nd_engine_set_distance(nd_engine *e, uint32_t distance_ms) { e->waits.admission.distance_ms = distance_ms; }

void nd_engine_begin_drain(nd_engine *e) { e->leaving = true; }

uint32_t nd_engine_dismiss(nd_engine *e, uint32_t whom, uint64_t now_us)
{
    const bool sidecars = whom == ND_DISMISS_SIDECARS;
    uint32_t remaining = 0;
    e->now_us = now_us;
    e->refuses_sockets |= sidecars;
    for (uint32_t i = 0, left = e->conns_open; left; i++) {
        conn *c = e->conns[i];
        left -= c != NULL;
        if (!c || c->sidecar != sidecars)
            continue;
        if (c->in_handshake || conn_has_delivered_last_reply(e, c)) {
            conn_close(e, c);
            continue;
        }
        remaining++;
        if (whom != ND_DISMISS_IDLE_CLIENTS || c->closing || (c->waiting && c->watch_gone) || conn_is_at_rest(c)) {
            conn_dismiss(e, c);
            blocking_recheck_client(e, c);
        }
    }
    return remaining;
}
