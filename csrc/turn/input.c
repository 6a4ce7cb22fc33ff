/* input.c: see input.h. */
#include "turn/input.h"

#include <errno.h>
#include <string.h>
#include <sys/socket.h>

#include "channels/monitor.h"
#include "channels/tracking.h"
#include "clients/admission.h"
#include "clients/budget.h"
#include "clients/clients.h"
#include "clients/large_replies.h"
#include "clients/latency.h"
#include "clients/tls.h"
#include "engine/disturb.h"
#include "groups/engines/feed.h"
#include "groups/engines/pacing.h"
#include "groups/queues/parking.h"
#include "peers/peer.h"
#include "turn/events.h"
#include "turn/front.h"
#include "turn/listener.h"
#include "turn/lookahead.h"
#include "turn/multi.h"
#include "turn/pipeline.h"
#include "waiting/blocking.h"

#define IN_KEEP 16384        /* an idle connection keeps no larger input buffer than this */
#define DISCARD_READS_MAX 16 /* most reads per turn from a client whose input is discarded */

/* Whether the scanned command, of this size, must wait for admission. */
static bool must_wait_for_admission(nd_engine *e, conn *c, size_t size)
{
    if (!c->wait.admitted && !c->queueing) {
        const nd_cmdrow *row = nd_cmdtab_find(e->tab, c->scan.argv, c->scan.argc);
        if (!row || !(row->flags & (ND_CMD_WRITE | ND_CMD_SCRIPT)))
            return false;
    }
    return !admission_request(&e->waits, &c->wait, c->uncharged + size);
}

/* Call after a dispatch, with c->tail from before it. */
static inline void charge_dispatched_command(nd_engine *e, conn *c, uint32_t tail, size_t size)
{
    c->uncharged += size + ADMISSION_COMMAND_BYTES;
    if (c->queueing || c->solo == SOLO_WAITS)
        return;
    if (c->tail != tail && c->tail != c->head && (c->writing || e->shared_n))
        admission_charge(e, c);
    c->uncharged = 0;
}

/* Dispatches the command that was kept until the connection became idle. */
static void dispatch_deferred(nd_engine *e, conn *c)
{
    nd_arg *argv = c->py_argv;
    uint8_t *kept = c->py_bytes;
    c->py_argv = NULL;
    c->py_bytes = NULL;
    c->solo = SOLO_NONE;
    const uint32_t argc = c->py_argc, tail = c->tail;
    bool taken = front_dispatch(e, c, argv, argc);
    ND_ASSERT(taken); /* a kept command is always taken, like an inline one */
    charge_dispatched_command(e, c, tail, 0);
    if (monitor_is_active(e))
        monitor_show_command(e, c, argv, argc);
    if (c->tracker)
        tracking_record_reads(e, c, c->last, argv, argc);
    free(argv);
    free(kept);
}

/* Dispatches the scanned command, or returns false. An inline command is always taken: the one after it waits. */
static inline bool admit_and_dispatch(nd_engine *e, conn *c, size_t size)
{
    const uint32_t tail = c->tail;
    const size_t uncharged = c->uncharged;
    if (admission_is_contended(e) && must_wait_for_admission(e, c, size) && c->scan.want > 0)
        return false;
    if (!front_dispatch(e, c, c->scan.argv, c->scan.argc)) {
        c->uncharged = uncharged;
        return false;
    }
    charge_dispatched_command(e, c, tail, size);
    return true;
}

/* ---- a connection's input ---- */

/* Whether the connection's next command may be dispatched. A client that does not read its replies gets no more. */
static bool may_dispatch(nd_engine *e, conn *c)
{
    if (c->closing || c->cut || c->wait.kinds || c->python != PY_NONE || c->solo || c->origin.fetch.waits ||
        c->tail - c->head >= SLOTS_MAX || c->pipeline_bytes > PIPELINE_BYTES_MAX)
        return false;
    if (turn_time_exceeds_budget(e, c->planned_ns)) {
        if (c->head != c->tail)
            return false;
        c->planned_ns = 0;
    }
    c->full = !conn_has_output_room(e, c);
    return !c->full;
}

/* Invalidations that are known when a scan begins precede the replies to its commands. */
static bool may_process_input(nd_engine *e, conn *c)
{
    return may_dispatch(e, c) && !(__builtin_expect(c->tracker != NULL, 0) && tracking_delays_input(e, c));
}

/* Parses and dispatches the commands in p[0..n). Returns the number of bytes consumed. */
static size_t process_input(nd_engine *e, conn *c, uint8_t *p, size_t n)
{
    size_t at = 0;
    const dest self = {.conn = c->idx, .gen = c->origin.gen, .src = SRC_LOCAL};
    pipeline_free_if_idle(e, c);
    lookahead_begin_read(&e->pipelines->ahead);
    e->clients->served = &self;
    c->is_scanned = true;
    uint32_t prefetched = 0; /* prefetched commands that are not dispatched yet */
    const uint64_t busy_ns = e->busy_ns;
    while (at < n && (at ? may_dispatch(e, c) : may_process_input(e, c))) {
        if (front_turn_is_spent(e, busy_ns) || DISTURBS("input-yields")) {
            conn_resume(e, c);
            break;
        }
        if (prefetched == 0 && !c->writes && !c->db &&
            !nd_resp_has_partial_command(&c->scan)) /* keys of other databases are longer */
            prefetched = lookahead_prefetch_rows(e, p + at, n - at);
        prefetched -= prefetched > 0;
        int64_t used = nd_resp_scan(&c->scan, p + at, n - at);
        if (used == 0)
            break;
        if (used < 0) {
            front_protocol_error(e, c);
            at = n;
            break;
        }
        if (c->scan.argc) { /* an empty line or array is no command */
            c->named = c->asked = false;
            c->piped = at + (size_t)used < n;
            e->rest = p + at + used;
            e->rest_n = n - at - (size_t)used;
            if (!admit_and_dispatch(e, c, (size_t)used)) {
                nd_resp_next(&c->scan); /* to be scanned from its first byte again */
                break;
            }
            if (__builtin_expect(c->tracker != NULL, 0))
                tracking_record_reads(e, c, c->last, c->scan.argv, c->scan.argc);
            if (__builtin_expect(feed_is_active(e), 0))
                pace_indexed_writes(e, c, c->last, c->scan.argv, c->scan.argc);
            e->m->commands++;
            c->commands++;
            if (monitor_is_active(e))
                monitor_show_command(e, c, c->scan.argv, c->scan.argc);
        } else if (__builtin_expect(c->scan.refused != NULL, 0)) {
            c->piped = at + (size_t)used < n;
            if (c->queueing)
                multi_queue_command(e, c, NULL, NULL, 0);
            const bool lacked_memory = c->scan.refused == e->texts[ND_TEXT_OVERLOAD]; /* so it probably writes */
            (lacked_memory ? conn_refuse_write : conn_reply_text)(e, c, c->scan.refused);
        }
        at += (size_t)used;
        nd_resp_next(&c->scan);
    }
    e->clients->served = NULL;
    e->rest_n = 0;
    c->is_scanned = false;
    return c->closing ? n : at;
}

static void buffer_input(conn *c, const uint8_t *p, size_t n)
{
    memcpy(bytes_reserve(&c->in, n), p, n);
    c->in.len += n;
}

static void process_buffered_input(nd_engine *e, conn *c)
{
    size_t used = process_input(e, c, c->in.p, c->in.len);
    if (used) {
        c->in.len -= used;
        memmove(c->in.p, c->in.p + used, c->in.len);
    }
    if (c->in.len == 0 && c->in.cap > IN_KEEP) {
        free(c->in.p);
        c->in = (bytes){0};
    }
    budget_update_conn_memory(e, c);
}

/* Handles the end of the client's input; it may still read its replies. Returns false if the connection was closed. */
static bool on_input_end(nd_engine *e, conn *c)
{
    if (c->head == c->tail && c->python == PY_NONE && c->in.len == 0 && c->out.len == c->sent) {
        conn_close(e, c);
        return false;
    }
    c->ended = c->muted = true;
    c->more = false;
    conn_update_epoll(e, c);
    conn_resume(e, c); /* for what is left of the input */
    return true;
}

/* Returns how much to read next, so that the rest of a large value takes few reads. */
static size_t next_read_size(const conn *c, size_t usual)
{
    const nd_resp *r = &c->scan;
    const size_t end = nd_resp_is_array(r) && r->bulk > 0 ? r->pos + (size_t)r->bulk + 2 : 0;
    return end > c->in.len && (r->bulk > READ_BYTES || end - c->in.len > usual) ? end - c->in.len : usual;
}

/* Reads from the socket once, and dispatches the commands. Returns false if the connection was closed. */
static bool read_and_dispatch(nd_engine *e, conn *c)
{
    bool fresh = c->in.len == 0;
    const size_t usual = read_size_bytes(&e->read_size), room = fresh ? usual : next_read_size(c, usual);
    if (!fresh && c->in.cap - c->in.len < room && nd_resp_is_array(&c->scan)) {
        int answer = budget_request_memory(e, c, nd_grown_capacity(c->in.cap, c->in.len + room) - c->in.cap, true);
        if (answer == BUDGET_NO)
            budget_discard_command(e, c);
        if (answer != BUDGET_YES)
            return true;
    }
    uint8_t *to = fresh ? e->rbuf : bytes_reserve(&c->in, room);
    ssize_t n = __builtin_expect(!c->ssl, 1) ? recv(c->fd, to, room, 0) : tls_recv(c, to, room);
    if (n <= 0) {
        c->timing.ready_us = 0;
        if (n < 0 && !c->gone && (errno == EAGAIN || errno == EINTR))
            return true;
        if (n < 0)
            conn_mark_lost(e, c);
        return on_input_end(e, c);
    }
    c->more |= c->gone;
    e->read_size.was_filled |= (size_t)n == room;
    e->m->bytes_in += (uint64_t)n;
    c->bytes_in += (uint64_t)n;
    c->last_us = e->now_us;
    latency_on_read(e, c);
    peers_read_preceding_messages(e);
    if (fresh) {
        size_t used = process_input(e, c, to, (size_t)n);
        if (used < (size_t)n) {
            buffer_input(c, to + used, (size_t)n - used);
            budget_update_conn_memory(e, c);
        }
    } else {
        c->in.len += (size_t)n;
        process_buffered_input(e, c);
    }
    if (c->in.len > e->cfg.query_bytes_max) {
        e->m->query_limit_closed++;
        conn_log_event(e, c, ND_EVENT_QUERY_LIMIT, c->in.len, "");
        conn_close(e, c);
        return false;
    }
    if (c->pipeline)
        pipeline_advance(e, c);
    if (c->more) /* epoll will not report this input again */
        conn_resume(e, c);
    return true;
}

/* Discards the input of a client that is being disconnected, until it closes its side. */
static void discard_input(nd_engine *e, conn *c)
{
    for (int i = 0; i < DISCARD_READS_MAX; i++) {
        ssize_t n = recv(c->fd, e->rbuf, READ_BYTES, 0);
        if (n < 0 && (errno == EAGAIN || errno == EINTR))
            return;
        if (n <= 0) {
            if (n < 0 || c->left_us)
                conn_close(e, c);
            else
                on_input_end(e, c);
            return;
        }
        c->last_us = e->now_us;
    }
}

static void client_event(nd_engine *e, conn *c, uint32_t events)
{
    if (c->left_us) {
        discard_input(e, c);
        return;
    }
    if (c->in_handshake) {
        int rc = tls_handshake(e, c);
        if (rc < 0)
            conn_close(e, c);
        if (rc <= 0)
            return;
        events |= EPOLLIN; /* data may have come with the last of the handshake */
    }
    if (events & EPOLLOUT)
        conn_schedule_flush(e, c), c->watch_out = false, conn_update_epoll(e, c);
    if ((events & EPOLLRDHUP) && c->waiting) { /* a blocked client that has left must not take an element */
        conn_close(e, c);
        return;
    }
    if (events & (EPOLLHUP | EPOLLERR)) {
        conn_mark_lost(e, c);
        return;
    }
    if ((events & EPOLLRDHUP) && c->muted) {
        c->watch_gone = false;
        conn_update_epoll(e, c);
    }
    if (events & EPOLLIN) {
        if (c->closing) {
            discard_input(e, c);
        } else if (!c->resuming && may_process_input(e, c)) {
            read_and_dispatch(e, c);
        } else if (!c->muted) {
            c->muted = true; /* epoll is level-triggered, and would report the unread input in every turn */
            conn_update_epoll(e, c);
        }
    }
}

/* Whether this half of the turn, which began at `busy_ns`, has done enough. */
static bool turn_is_over(const nd_engine *e, uint64_t busy_ns)
{
    return e->made > OUTPUT_PER_TURN || turn_time_exceeds_budget(e, (e->busy_ns - busy_ns) / TURN_BUDGETS);
}

static void resume_connections(nd_engine *e)
{
    const uint64_t busy_ns = e->busy_ns;
    uint32_t n = e->resume.n, i = 0; /* connections that resume again meanwhile wait for the next turn */
    for (; i < n && !turn_is_over(e, busy_ns); i++) {
        conn *c = e->conns[e->resume.v[i]];
        if (!c || !c->resuming)
            continue;
        c->resuming = false;
        if (large_reply_is_next(c))
            large_reply_request_memory(e, c);
        if (c->solo == SOLO_WAITS && c->head == c->tail && !c->origin.fetch.waits)
            dispatch_deferred(e, c);
        if (c->in.len)
            process_buffered_input(e, c);
        if (c->pipeline)
            pipeline_advance(e, c);
        if (c->more && !c->resuming && may_process_input(e, c) && !read_and_dispatch(e, c))
            continue;
        if (c->ended && !c->resuming && may_process_input(e, c)) { /* no whole command is left */
            c->closing = true;
            conn_schedule_flush(e, c);
        } else if (c->muted && !c->ended && !c->resuming && may_process_input(e, c)) {
            c->muted = false;
            conn_update_epoll(e, c);
        }
    }
    memmove(e->resume.v, e->resume.v + i, (e->resume.n - i) * sizeof *e->resume.v);
    e->resume.n -= i;
}

void input_poll_clients(nd_engine *e)
{
    struct epoll_event events[EVENTS_PER_POLL];
    e->made = 0;
    read_size_begin_turn(&e->read_size, e->now_us);
    e->tls->left = HANDSHAKES_PER_TURN;
    const bool resumes = e->resume.n != 0; /* which reads and mutes sockets */
    if (resumes)
        resume_connections(e);
    e->made = 0; /* new input has its own budget, apart from resumed pipelines */
    int n = events_take(e, !resumes, events);
    latency_on_poll(e);
    for (int i = 0; i < n; i++)
        if (events[i].data.u32 < e->cfg.connections_max && e->conns[events[i].data.u32] && (events[i].events & EPOLLIN))
            latency_on_readable(e, e->conns[events[i].data.u32]);
    const uint64_t busy_ns = e->busy_ns;
    for (int i = 0; i < n && !turn_is_over(e, busy_ns); i++) { /* epoll reports the rest again */
        uint32_t id = events[i].data.u32;
        if (id == BLOCKING_TIMER) {
            blocking_on_timer(e);
            continue;
        }
        if (id == PARKING_EVENT)
            continue; /* the next turn begins by collecting the fetched rows */
        if (id >= LISTENER) {
            listener_accept_clients(e, id & 0xFF);
            continue;
        }
        conn *c = e->conns[id];
        if (c)
            client_event(e, c, events[i].events);
    }
}
