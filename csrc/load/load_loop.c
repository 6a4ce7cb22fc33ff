/* The event loop of a phase: schedules requests and counts replies. */
#define _GNU_SOURCE
#include <errno.h>
#include <math.h>
#include <poll.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "load/load_impl.h"

#include "base/serial.h"

#define EVENTS 256
#define IDLE_NS (50 * NS_PER_MS) /* longest sleep, since another process may stop the phase */
#define SUB_BITS 7               /* 128 buckets per power of two, for an error of at most 0.4 % */

static uint32_t latency_bucket(uint64_t ns)
{
    uint32_t octave = ns >> SUB_BITS ? 63 - (uint32_t)__builtin_clzll(ns) - SUB_BITS + 1 : 0;
    uint64_t bucket = octave ? ((uint64_t)octave << SUB_BITS) + (ns >> (octave - 1)) - (1u << SUB_BITS) : ns;
    return bucket < ND_LOAD_BUCKETS ? (uint32_t)bucket : ND_LOAD_BUCKETS - 1;
}

uint64_t nd_load_bucket_start(uint32_t bucket)
{
    uint32_t octave = bucket >> SUB_BITS, step = bucket & ((1u << SUB_BITS) - 1);
    return octave ? (uint64_t)((1u << SUB_BITS) + step) << (octave - 1) : bucket;
}

/* ---- statistics ---- */

static void advance_time_slice(nd_load *l, uint64_t now)
{
    while (now >= l->slice_end) {
        nd_load_watch *watch = l->watch;
        l->slice = &watch->ring[l->next_slice % watch->slots];
        memset(l->slice, 0, sizeof(*l->slice));
        __atomic_store_n(&watch->now, l->next_slice++, __ATOMIC_RELEASE);
        l->slice_end += l->phase->slice_ns;
    }
}

static void record_latency(nd_load *l, uint32_t op, uint64_t ns)
{
    uint32_t bucket = latency_bucket(ns);
    l->result->latency[op][bucket]++;
    l->slice->latency[bucket]++;
}

static void count_error(nd_load *l, const uint8_t *text, uint32_t len)
{
    const uint8_t *space = memchr(text, ' ', len);
    uint32_t word = space ? (uint32_t)(space - text) : len;
    for (uint32_t i = 0; i < ND_LOAD_ERRORS_MAX; i++) {
        nd_load_error *e = &l->result->errors[i];
        if (e->count == 0)
            snprintf(e->text, sizeof(e->text), "%.*s", (int)len, (const char *)text);
        bool same =
            word < sizeof(e->text) && memcmp(e->text, text, word) == 0 && (!e->text[word] || e->text[word] == ' ');
        if (same || i == ND_LOAD_ERRORS_MAX - 1) {
            e->count++;
            return;
        }
    }
}

/* ---- scheduling ---- */

static void enqueue_free_client(nd_load *l, uint32_t client, uint64_t now)
{
    if (l->clients[client].queued)
        return;
    if (l->queue_len == 0)
        l->free_since = now;
    l->clients[client].queued = true;
    l->queue[(l->queue_head + l->queue_len++) % l->client_count] = client;
}

static uint32_t choose_op(nd_load *l)
{
    const nd_load_phase *phase = l->phase;
    if (phase->op_count == 1)
        return 0;
    uint32_t at = (uint32_t)load_random_below(l, l->total_weight), op = 0;
    while (at >= phase->ops[op].weight)
        at -= phase->ops[op++].weight;
    return op;
}

/* Puts the request on the client's connection to the owner of its slot. */
static wire *route_request(nd_load *l, uint32_t index, const request *r)
{
    wire *w = load_connection_of(l, index, l->target_count > 1 ? l->owner[load_hash_slot_of_request(l, r)] : 0);
    w->ring[w->tail++ & l->ring_mask] = *r;
    return w;
}

/* Queues a request for a client; flush_client() sends it. */
static void queue_request(nd_load *l, uint32_t index, uint64_t due)
{
    request r = {.due = due, .op = choose_op(l)};
    r.key = load_pick_key(l, l->phase->ops[r.op].flags);
    if (l->phase->ops[r.op].flags & ND_LOAD_WRITES)
        load_write_begins(l, &r);
    route_request(l, index, &r);
    l->clients[index].outstanding++;
    l->outstanding++;
    l->left--;
}

static void flush_client(nd_load *l, uint32_t index, uint64_t now)
{
    for (uint32_t t = 0; t < l->target_count; t++) {
        wire *w = load_connection_of(l, index, t);
        if (w->sent != w->tail)
            load_wire_flush(l, w, now);
    }
}

static void send_next_batch(nd_load *l, uint32_t index, uint64_t now)
{
    if (l->ending || l->left == 0)
        return;
    for (uint32_t n = l->pipeline; n && l->left; n--)
        queue_request(l, index, now);
    flush_client(l, index, now);
}

static uint64_t next_due_time(const nd_load *l) { return l->begin + (uint64_t)l->due; }

static void schedule_next_request(nd_load *l)
{
    double step = l->phase->interval_ns;
    l->due += l->phase->poisson ? -log(1 - load_random_fraction(l)) * step : step;
}

/* Hands out what is due in an open loop, evenly to the clients that can take it. */
static void dispatch_due_requests(nd_load *l, uint64_t now)
{
    while (l->queue_len && l->left && next_due_time(l) <= now) {
        uint32_t index = l->queue[l->queue_head];
        client *c = &l->clients[index];
        uint64_t since = next_due_time(l) > l->free_since ? next_due_time(l) : l->free_since;
        if (now > since && now - since > l->result->late_ns_max)
            l->result->late_ns_max = now - since;
        uint64_t share = (uint64_t)((double)(now - next_due_time(l)) / l->phase->interval_ns) / l->queue_len + 1;
        l->queue_head = (l->queue_head + 1) % l->client_count;
        l->queue_len--;
        c->queued = false;
        for (; share && c->outstanding < l->pipeline && l->left && next_due_time(l) <= now; share--) {
            queue_request(l, index, next_due_time(l));
            schedule_next_request(l);
        }
        flush_client(l, index, now);
        if (c->outstanding < l->pipeline)
            enqueue_free_client(l, index, now);
    }
}

static void complete_request(nd_load *l, uint32_t index, uint64_t now)
{
    l->clients[index].outstanding--;
    l->outstanding--;
    if (l->phase->interval_ns > 0)
        enqueue_free_client(l, index, now);
    else if (l->clients[index].outstanding == 0)
        send_next_batch(l, index, now);
}

/* Handles MOVED: records the slot's new owner, which may be a new server, and resends the request. Returns false if the
 * owner is unreachable. */
static bool follow_redirect(nd_load *l, wire *w, const request *r, uint64_t now)
{
    unsigned slot, port;
    char text[ND_LOAD_TEXT_BYTES], host[64];
    snprintf(text, sizeof(text), "%.*s", (int)w->reply.text_len, (const char *)w->reply.text);
    char *colon = strrchr(text, ':');
    if (l->target_count == 1 || !colon || sscanf(text, "MOVED %u %63s", &slot, host) != 2 || slot >= ND_SLOTS)
        return false;
    port = (unsigned)strtoul(colon + 1, NULL, 10);
    if (strrchr(host, ':'))
        *strrchr(host, ':') = 0;
    uint32_t t = 0;
    while (t < l->target_count && !load_target_matches(&l->targets[t], &l->targets[w->target], host, (uint16_t)port))
        t++;
    if (t == l->target_count && !load_add_discovered_target(l, &l->targets[w->target], host, (uint16_t)port))
        return false;
    l->owner[slot] = (uint8_t)t;
    l->result->redirected++;
    load_wire_flush(l, route_request(l, w->client, r), now);
    return true;
}

void load_on_reply(nd_load *l, wire *w, uint64_t now)
{
    const request r = w->ring[w->head++ & l->ring_mask];
    const uint32_t flags = l->phase->ops[r.op].flags;
    bool failed = w->reply.type == '-';
    if (failed && w->reply.text_len > 6 && memcmp(w->reply.text, "MOVED ", 6) == 0 && follow_redirect(l, w, &r, now))
        return;
    nd_load_counts *counts = &l->result->counts[r.op], *slice = &l->slice->counts;
    record_latency(l, r.op, now - r.due);
    l->last = now;
    counts->done++;
    slice->done++;
    if (failed) {
        counts->failed++;
        slice->failed++;
        count_error(l, w->reply.text, w->reply.text_len);
    } else if (w->reply.nil && flags & ND_LOAD_READS) {
        counts->missed++;
        slice->missed++;
    }
    if (flags & ND_LOAD_WRITES)
        load_write_ends(l, &r, !failed);
    if (flags & ND_LOAD_CHECKS)
        load_verify_value(l, &r, &w->reply);
    complete_request(l, w->client, now);
}

/* Counts the sent requests as lost. Unsent ones wait for the next connection. */
void load_count_lost_requests(nd_load *l, wire *w, uint64_t now)
{
    if (!l->phase)
        return;
    for (uint32_t sent = w->sent; w->head != sent;) {
        const request r = w->ring[w->head++ & l->ring_mask];
        l->result->counts[r.op].lost++;
        l->slice->counts.lost++;
        if (l->phase->ops[r.op].flags & ND_LOAD_WRITES)
            load_write_ends(l, &r, false);
        complete_request(l, w->client, now);
    }
}

void load_reroute_waiting_requests(nd_load *l, wire *w, uint64_t now)
{
    wire *to = NULL;
    for (uint32_t t = 1; t < l->target_count && !to; t++) {
        wire *other = load_connection_of(l, w->client, (w->target + t) % l->target_count);
        to = other->state == WIRE_OPEN ? other : NULL;
    }
    if (!l->phase || !to || w->sent == w->tail)
        return;
    for (; w->sent != w->tail; w->head = ++w->sent) {
        const request *r = &w->ring[w->sent & l->ring_mask];
        l->owner[load_hash_slot_of_request(l, r)] = (uint8_t)to->target;
        to->ring[to->tail++ & l->ring_mask] = *r;
    }
    load_wire_flush(l, to, now);
}

/* ---- a phase ---- */

/* Counts the requests that are unfinished at the end of the phase, with their latency so far. */
static void count_unfinished(nd_load *l, uint64_t now)
{
    for (size_t i = 0; i < (size_t)l->client_count * l->target_count; i++) {
        wire *w = &l->wires[i];
        bool outstanding = w->head != w->tail;
        for (; w->head != w->tail; w->head++) {
            const request *r = &w->ring[w->head & l->ring_mask];
            bool sent = serial_distance(w->sent, w->head) > 0; /* both lie in the ring */
            *(sent ? &l->result->counts[r->op].lost : &l->result->counts[r->op].unsent) += 1;
            *(sent ? &l->slice->counts.lost : &l->slice->counts.unsent) += 1;
            if (l->phase->ops[r->op].flags & ND_LOAD_WRITES)
                load_write_ends(l, r, false);
            record_latency(l, r->op, now - r->due);
        }
        w->sent = w->tail;
        if (outstanding && w->state != WIRE_CLOSED) /* late replies must not count in the next phase */
            load_wire_disconnect(l, w, now, NULL);
    }
    for (; l->phase->interval_ns > 0 && l->left && next_due_time(l) < l->end; schedule_next_request(l)) {
        l->result->counts[0].unsent++;
        l->slice->counts.unsent++;
        record_latency(l, 0, now - next_due_time(l));
    }
    for (uint32_t i = 0; i < l->client_count; i++)
        l->clients[i].outstanding = 0;
    l->outstanding = 0;
}

static void reopen_connections(nd_load *l, uint64_t now)
{
    if (l->closed == 0 || now < l->retry_at)
        return;
    l->retry_at = now + RETRY_NS;
    for (size_t i = 0; i < (size_t)l->client_count * l->target_count; i++)
        if (l->wires[i].state == WIRE_CLOSED)
            load_wire_open(l, &l->wires[i], now);
}

/* Before Linux 5.11, epoll has no timeout below a millisecond. While clients are busy, the first poll finds events. */
static int wait_for_events(int epoll, struct epoll_event *events, uint64_t wait_ns)
{
    int n = epoll_wait(epoll, events, EVENTS, 0);
    if (n != 0 || wait_ns == 0)
        return n;
    struct pollfd any = {.fd = epoll, .events = POLLIN};
    struct timespec limit = {.tv_nsec = (long)wait_ns};
    n = ppoll(&any, 1, &limit, NULL);
    return n > 0 ? epoll_wait(epoll, events, EVENTS, 0) : n;
}

int load_poll_once(nd_load *l, uint64_t now, uint64_t until)
{
    struct epoll_event events[EVENTS];
    uint64_t wait = until > now ? until - now : 0;
    if (wait > IDLE_NS)
        wait = IDLE_NS;
    if (l->closed && wait > RETRY_NS)
        wait = RETRY_NS;
    int n = wait_for_events(l->epoll, events, wait);
    if (n < 0 && errno != EINTR)
        return -errno;
    for (int i = 0; i < n; i++)
        load_handle_socket_event(l, events[i].data.ptr, events[i].events);
    return 0;
}

static void begin_phase(nd_load *l, const nd_load_phase *phase, nd_load_result *result)
{
    memset(result, 0, sizeof(*result));
    l->phase = phase;
    l->result = result;
    load_init_key_picker(&l->picker, phase);
    l->total_weight = 0;
    l->checking = false;
    for (uint32_t i = 0; i < phase->op_count; i++) {
        l->total_weight += phase->ops[i].weight;
        l->checking |= phase->ops[i].flags & ND_LOAD_CHECKS;
        if (phase->ops[i].flags & ND_LOAD_WRITES && !l->write_histories)
            l->write_histories = calloc(phase->keys / phase->stride + 1, sizeof(*l->write_histories));
        ND_ASSERT(l->write_histories || !(phase->ops[i].flags & (ND_LOAD_WRITES | ND_LOAD_CHECKS)));
    }
    l->left = phase->requests ? phase->requests : UINT64_MAX;
    l->ending = false;
    l->due = 0;
    l->queue_head = l->queue_len = 0;
    l->begin = l->last = l->slice_end = load_monotonic_time();
    l->end = phase->time_ns ? l->begin + phase->time_ns : UINT64_MAX;
    l->next_slice = 0;
    advance_time_slice(l, l->begin);
    for (uint32_t i = 0; i < l->client_count; i++) {
        l->clients[i] = (client){0};
        if (phase->interval_ns > 0)
            enqueue_free_client(l, i, l->begin);
        else
            send_next_batch(l, i, l->begin);
    }
}

int nd_load_run(nd_load *l, const nd_load_phase *phase, nd_load_result *result)
{
    int code = 0;
    begin_phase(l, phase, result);
    uint64_t now = l->begin, give_up_at = UINT64_MAX;
    while (code == 0 && now < give_up_at && (l->outstanding || (l->left && !l->ending))) {
        uint64_t until = l->ending ? give_up_at : l->end;
        if (phase->interval_ns > 0 && l->queue_len && l->left && !l->ending && next_due_time(l) < until)
            until = next_due_time(l);
        code = load_poll_once(l, now, until);
        now = load_monotonic_time();
        advance_time_slice(l, now);
        reopen_connections(l, now);
        if (phase->interval_ns > 0 && !l->ending)
            dispatch_due_requests(l, now < l->end ? now : l->end);
        bool stop = now >= l->end || __atomic_load_n(&l->common->stop, __ATOMIC_RELAXED);
        if (!l->ending && (stop || l->left == 0)) {
            l->ending = true;
            l->end = now < l->end ? now : l->end;
            give_up_at = now + phase->drain_ns;
        }
    }
    count_unfinished(l, now);
    result->elapsed_ns = (l->last > l->end ? l->last : l->end) - l->begin;
    __atomic_store_n(&l->watch->now, l->next_slice, __ATOMIC_RELEASE);
    l->phase = NULL;
    return code;
}
