/* peer.c: commands for, and from, the other workers of the node.
 *
 * Ring messages (type, then any number of items, little-endian, unaligned):
 *
 *   COMMANDS  u32 conn, u32 gen, u32 seq, u8 resp, u8 1 = TLS | 2 = patient, u16 command id, u16 vShard, u16 dest.stale, u32 argc, argc × {u32 length, bytes}
 *   REPLIES   u32 conn, u32 gen, u32 seq, u32 length, u8 reply_room, bytes; with ROOM_WANTED, only the reply's u32 size
 *   TAKEN     the replies that a client took, or what has become of it and its commands (window.h)
 *
 * The request id of COMMANDS is the time of its first command, in ms. conn, gen and seq come back as they were sent.
 * A command sent to a process that died is answered UNKNOWN when it was a write (it may or may not have been logged)
 * and TRYAGAIN when it was a read; one that could not be sent was certainly not done.
 *
 * Backpressure. A worker always reads its rings, or two workers could deadlock. So the sender counts the bytes of
 * commands that a peer has not answered, and above forward_bytes_max the connections that have more for it are held:
 * they are not read until half of that is answered (every command is, by its deadline). The peer keeps commands that it
 * has no room to run yet, in order.
 *
 * The log has room for gather_bytes_max of writes. Above it writes wait, those of clients here (held as above) and
 * those of peers, and reads overtake them. While any write waits the limit is halved, or newcomers would take all the
 * space that each append frees. When half is free all resume, in rotating order. The same holds for writes that need
 * space when changed rows fill the memory. If the log or the checkpoint makes no progress for deadline_ms, the waiting
 * writes are refused, and so are new ones until it does.
 */
#include "peers/peer.h"

#include <errno.h>
#include <string.h>

#include "channels/pubsub.h"
#include "channels/tracking.h"
#include "clients/access.h"
#include "clients/budget.h"
#include "clients/large_replies.h"
#include "clients/progress.h"
#include "clients/turn_time.h"
#include "clients/window.h"
#include "engine/disturb.h"
#include "engine/entry.h"
#include "groups/queues/deferred.h"
#include "groups/queues/parking.h"
#include "groups/requests/request.h"
#include "groups/coordinator/coordinator.h"
#include "groups/upcalls.h"
#include "waiting/blocking.h"

#define PEER_MSG_BYTES 49152  /* commands or replies for a peer are cut into messages of about this size */
#define DIRECT_BYTES_MIN 4096 /* a last argument of this size ends its message */
#define COMMAND_PREFIX 20
#define REPLY_PREFIX 17
#define REPLIES_WAITING_MAX 8388608   /* above this many unsent reply bytes, the peer's commands wait */
#define COMMANDS_WAITING_MAX 67108864 /* bytes that may wait for a full ring; only a hung worker leaves more */
#define BUFFER_KEEP 1048576           /* a larger buffer is freed when it is empty */
#define MESSAGES_PER_POLL 256
#define PREFETCHED_MAX 16        /* commands whose rows are prefetched together */
#define MESSAGES_FOR_ORDER 65536 /* messages per poll for a worker that must drain its rings */
#define CATCH_UP_POLLS_MAX 64    /* rings that are never empty suspend the deadlines for so many polls */
#define INBOX_BYTES_MAX 16777216 /* bytes of published messages to collect before delivering them */

static uint8_t *extend_buffer(bytes *b, size_t n)
{
    uint8_t *p = bytes_reserve(b, n);
    b->len += n;
    return p;
}

/* Drops the bytes before *at, once they make up half of the buffer. */
static void discard_consumed(bytes *b, size_t *at)
{
    if (*at == 0 || *at < b->len / 2)
        return;
    b->len -= *at;
    memmove(b->p, b->p + *at, b->len);
    *at = 0;
    if (b->len == 0 && b->cap > BUFFER_KEEP) {
        free(b->p);
        *b = (bytes){0};
    }
}

/* ---- notices: published messages and invalidations ---- */

/* Whether some worker of the node may get notices. They must then reach the rings before the replies of their commands. */
static bool may_send_notifications(const nd_engine *e) { return e->pubsub->n || tracking_is_active(e->tracking); }

static bool may_receive_notifications(const nd_engine *e) { return e->pubsub->subscriptions || e->tracking->clients.n; }

static void publish_notifications(nd_engine *e)
{
    for (uint32_t w = 0; w < e->cfg.workers; w++)
        if (w != e->cfg.self) {
            pubsub_send_to_worker(e, w);
            tracking_send_to_worker(e, w);
        }
    if (may_send_notifications(e))
        nd_ringset_publish_all(e->rings);
}

/* ---- backpressure ---- */

size_t peer_command_bytes(const nd_arg *argv, uint32_t argc)
{
    size_t size = COMMAND_PREFIX + 4;
    for (uint32_t i = 0; i < argc; i++)
        size += 4 + argv[i].len;
    return size;
}

static bool has_reply_backlog(const peer *p) { return p->replies.len - p->replies_at > REPLIES_WAITING_MAX; }

static bool is_write_backlog_full(const nd_engine *e)
{
    return e->gathered_bytes > e->waits.backlog.gather_max || e->waits.backlog.store_full;
}

void peers_report_progress(nd_engine *e)
{
    for (uint32_t w = 0; w < e->cfg.workers; w++) {
        peer *p = &e->peers[w];
        /* These wait for room, and are refused if that stops coming. */
        const uint64_t moved_ms = has_reply_backlog(p) ? p->replied_ms : progress_now_ms(e);
        for (size_t at = p->waiting_at; at < p->waiting.len; at += QUEUED_HEADER + get32(p->waiting.p + at))
            window_renew_queued_command(e, w, p->waiting.p + at, moved_ms);
        for (uint32_t i = 0; i < e->backpressure[w].origins_cap; i++)
            if (e->backpressure[w].origins[i].parked.len)
                window_report_progress(e, w, &e->backpressure[w].origins[i]);
    }
}

/* ---- clients of a peer ---- */

/* Returns the state of a peer's connection, or NULL for an internal call or a connection that has been replaced. */
static origin *peer_client_state(nd_engine *e, uint32_t worker, uint32_t conn_idx, uint32_t gen)
{
    return find_client_origin(e, &(dest){.conn = conn_idx, .gen = gen, .src = (uint16_t)(worker + 1)});
}

/* The same for a command that has just left the ring. Commands arrive in order, so its connection is the newest with
 * this index, and replaces any other. Generations wrap around, and cannot tell that. */
static origin *find_or_add_peer_client(nd_engine *e, uint32_t worker, uint32_t conn_idx, uint32_t gen)
{
    backpressure *r = &e->backpressure[worker];
    if (conn_idx & CONN_CALL)
        return NULL;
    if (conn_idx >= r->origins_cap) {
        uint32_t cap = r->origins_cap ? r->origins_cap : 256;
        while (cap <= conn_idx)
            cap *= 2;
        r->origins = realloc(r->origins, cap * sizeof *r->origins);
        ND_ASSERT(r->origins);
        memset(r->origins + r->origins_cap, 0, (cap - r->origins_cap) * sizeof *r->origins);
        r->origins_cap = cap;
    }
    origin *o = &r->origins[conn_idx];
    if (o->gen != gen) {
        window_drop_parked(o);
        *o = (origin){.gen = gen};
    }
    return o;
}

/* ---- sending ---- */

static void push_commands(nd_engine *e, uint32_t worker)
{
    peer *p = &e->peers[worker];
    if (p->commands.len == 0)
        return;
    nd_arg part = {p->commands.p, (uint32_t)p->commands.len};
    int rc = nd_ringset_push(e->rings, worker + 1, MSG_COMMANDS, p->commands_ms, &part, 1);
    if (rc == 0 && p->commands.len <= COMMANDS_WAITING_MAX)
        return; /* the ring signals when it has room */
    if (rc != 1) {
        uint32_t text = rc == 0 || rc == -EMSGSIZE ? ND_TEXT_OVERLOAD : ND_TEXT_TRYAGAIN;
        for (size_t at = 0; at < p->commands.len;) {
            const uint8_t *q = p->commands.p + at;
            dest to = {.conn = get32(q), .gen = get32(q + 4), .seq = get32(q + 8), .src = SRC_LOCAL};
            deliver_error(e, &to, e->texts[text]);
            size_t args = at + COMMAND_PREFIX;
            ND_ASSERT(decode_args(e, p->commands.p, p->commands.len, &args));
            at = args;
        }
    }
    p->commands.len = 0;
}

/* Sends the queued commands together with the rest of the last one, which is then copied only once. */
static bool push_commands_ending_with(nd_engine *e, uint32_t worker, const nd_arg *rest)
{
    peer *p = &e->peers[worker];
    const nd_arg parts[2] = {bytes_view(&p->commands), *rest};
    if (nd_ringset_push(e->rings, worker + 1, MSG_COMMANDS, p->commands_ms, parts, 2) != 1)
        return false;
    p->commands.len = 0;
    p->has_unpublished = true;
    return true;
}

void peer_forward(nd_engine *e, uint32_t worker, const vshard_request *req)
{
    peer *p = &e->peers[worker];
    size_t size = peer_command_bytes(req->argv, req->argc);
    if (p->commands.len && p->commands.len + size > PEER_MSG_BYTES)
        push_commands(e, worker);
    if (!p->commands.len)
        p->commands_ms = (uint32_t)progress_now_ms(e);
    const nd_arg *last = &req->argv[req->argc - 1];
    uint8_t *q = extend_buffer(&p->commands, size - last->len);
    memcpy(q, &req->to->conn, 4);
    memcpy(q + 4, &req->to->gen, 4);
    memcpy(q + 8, &req->to->seq, 4);
    q[12] = req->to->resp;
    q[13] = (uint8_t)(req->to->tls | req->to->patient << 1);
    memcpy(q + 14, &req->row->id, 2);
    put16(q + 16, (uint16_t)req->vshard);
    memcpy(q + 18, &req->to->stale, 2);
    memcpy(q + COMMAND_PREFIX, &req->argc, 4);
    q += COMMAND_PREFIX + 4;
    args_put(q, req->argv, req->argc - 1);
    put32(p->commands.p + p->commands.len - 4, last->len);
    if (last->len < DIRECT_BYTES_MIN || !push_commands_ending_with(e, worker, last))
        bytes_add(&p->commands, last->ptr, last->len);
    e->m->commands_forwarded++;
}

/* Returns the end of the next message: whole replies from `at` on, up to PEER_MSG_BYTES but at least one. */
static size_t reply_batch_end_offset(const bytes *b, size_t at)
{
    size_t end = at;
    do
        end += REPLY_PREFIX + get32(b->p + end + 12);
    while (end < b->len && end + REPLY_PREFIX + get32(b->p + end + 12) <= at + PEER_MSG_BYTES);
    return end;
}

/* Sends replies, and keeps those that do not fit. They leave half of the overflow queue to commands. */
static void push_replies(nd_engine *e, uint32_t worker)
{
    peer *p = &e->peers[worker];
    while (p->replies_at < p->replies.len) {
        size_t end = reply_batch_end_offset(&p->replies, p->replies_at);
        nd_arg part = {p->replies.p + p->replies_at, (uint32_t)(end - p->replies_at)};
        uint64_t queued = nd_ringset_queued_bytes(e->rings, worker + 1);
        if (queued && queued + part.len > e->cfg.forward_bytes_max)
            break;
        if (nd_ringset_push(e->rings, worker + 1, MSG_REPLIES, 0, &part, 1) == 0)
            break;
        p->replies_at = end; /* sent, or dropped because the peer is down */
        p->replied_ms = progress_now_ms(e);
    }
    discard_consumed(&p->replies, &p->replies_at);
    e->backpressure[worker].behind = p->replies.len;
}

static void queue_reply(nd_engine *e, const dest *to, enum reply_room room, const void *bytes_, size_t n)
{
    peer *p = &e->peers[to->src - 1];
    if (p->replies.len && p->replies.len + n > PEER_MSG_BYTES && !may_send_notifications(e))
        push_replies(e, to->src - 1u);
    uint8_t *q = extend_buffer(&p->replies, REPLY_PREFIX + n);
    memcpy(q, &to->conn, 4);
    memcpy(q + 4, &to->gen, 4);
    memcpy(q + 8, &to->seq, 4);
    memcpy(q + 12, &(uint32_t){(uint32_t)n}, 4);
    q[16] = (uint8_t)room;
    memcpy(q + REPLY_PREFIX, bytes_, n);
    e->backpressure[to->src - 1].behind = p->replies.len;
}

static enum reply_room check_reply_room(const nd_engine *e, const origin *from, const dest *to, size_t n)
{
    const dest *read = e->peers[to->src - 1].repeatable;
    if (n < BUDGET_LARGE || !read || read->conn != to->conn || read->seq != to->seq)
        return ROOM_UNCHECKED;
    return from->room == ROOM_GRANTED || large_reply_fits(e, to->src - 1u, n) ? ROOM_GRANTED : ROOM_WANTED;
}

void peer_reply(nd_engine *e, const dest *to, const uint8_t *bytes_, size_t n)
{
    origin *from = find_client_origin(e, to);
    if (!from) {
        queue_reply(e, to, ROOM_UNCHECKED, bytes_, n);
        return;
    }
    const enum reply_room room = check_reply_room(e, from, to, n);
    from->moved_ms = progress_now_ms(e);
    if (room == ROOM_WANTED) {
        from->room = room;
        queue_reply(e, to, room, &(uint32_t){(uint32_t)n}, 4);
    } else {
        from->owed += n;
        from->has_oldest &= from->oldest_seq != to->seq || is_progress_notice(bytes_, n);
        queue_reply(e, to, room, bytes_, n);
    }
}

/* Whether the peer has waiting commands, and the first can now be run or refused. */
static bool can_serve_waiting_command(const nd_engine *e, const peer *p)
{
    return p->waiting_n && !has_reply_backlog(p) && (e->waits.backlog.late || !is_write_backlog_full(e));
}

bool peers_have_unsent_commands(const nd_engine *e)
{
    for (uint32_t w = 0; w < e->cfg.workers; w++)
        if (e->peers[w].commands.len || e->peers[w].has_unpublished)
            return true;
    return false;
}

void peers_send(nd_engine *e)
{
    publish_notifications(e);
    for (uint32_t w = 0; w < e->cfg.workers; w++) {
        if (w == e->cfg.self)
            continue;
        e->peers[w].has_unpublished = false;
        if (!DISTURBS("ring-holds"))
            push_commands(e, w);
        push_replies(e, w);
        window_send_acknowledgements(e, w);
        blocking_send_to_worker(e, w);
    }
    e->tells = false;
    nd_ringset_publish_all(e->rings);
}

bool peers_flush(nd_engine *e)
{
    bool more = false;
    peers_send(e);
    for (uint32_t w = 0; w < e->cfg.workers; w++)
        if (w != e->cfg.self)
            more |= can_serve_waiting_command(e, &e->peers[w]) || e->backpressure[w].reopened.n ||
                    e->backpressure[w].spent.n;
    return nd_ringset_sleep(e->rings) == 0 || more;
}

/* ---- receiving ---- */

/* Queues a command until there is room to run it. */
static void queue_waiting_command(nd_engine *e, uint32_t worker, origin *from, const uint8_t *bytes_, size_t n,
                                  uint32_t start_ms)
{
    peer *p = &e->peers[worker];
    uint32_t head[2] = {(uint32_t)n, start_ms};
    uint8_t *q = extend_buffer(&p->waiting, QUEUED_HEADER + n);
    memcpy(q, head, QUEUED_HEADER);
    memcpy(q + QUEUED_HEADER, bytes_, n);
    p->waiting_n++;
    e->pending++;
    if (from)
        from->waiting++;
    if (is_write_backlog_full(e))
        e->waits.backlog.gather_max = e->cfg.gather_bytes_max / 2;
}

/* A read may overtake waiting writes, but not those of its own client, whose window its reply could fill. */
static bool must_queue_command(const nd_engine *e, const peer *p, const origin *from, const nd_cmdrow *row)
{
    return has_reply_backlog(p) || DISTURBS("peer-backlog-holds") ||
           (row->flags & ND_CMD_WRITE ? p->waiting_n || write_must_wait(e, row) : from && from->waiting);
}

enum past { NEW, WAITED, PARKED }; /* a command is new, has waited for room, or was parked */

/* Returns true if the command is parked until its client has read more. Commands that waited for room are older than
 * parked ones, and new ones come after both. */
static bool park_if_needed(const nd_engine *e, origin *from, enum past past, const uint8_t *p, size_t n,
                           uint32_t start_ms)
{
    return from && past != PARKED && (past == WAITED || from->waiting == 0) &&
           window_park_if_full(e, from, p, n, start_ms);
}

/* Prefetches for the client's next commands. */
static void probe_pipeline(const probe *p, const origin *from)
{
    const uint8_t *q;
    size_t at = 0, n;
    for (look_ahead_budget budget = {0};
         parking_spend_lookahead_budget(&budget) && (q = window_peek_parked(from, &at, &n));) {
        const uint32_t argc = get32(q + COMMAND_PREFIX);
        nd_arg *argv = args_decode(q + COMMAND_PREFIX + 4, argc);
        parking_probe_pipelined_command(p, nd_cmdtab_by_id(p->e->tab, get16(q + 14)), argv, argc);
        free(argv);
    }
}

/* Returns true if the client's command, whose arguments are in e->argv, must wait for rows from disk. */
static bool must_wait_for_disk(nd_engine *e, origin *from, const nd_cmdrow *row, uint32_t vshard, uint32_t argc,
                               const dest *to)
{
    probe p;
    const bool needless = nd_cmdrow_arity_fits(row, argc) && parking_key_is_in_memory(e, row, vshard, e->argv);
    nd_store_hint_next_key(e->store, &(nd_placed){0});
    if (needless)
        from->fetch.rounds = from->fetch.spent_ns = 0;
    if (needless || !parking_begin_disk_probe(e, from, to, &p))
        return false;
    probe_command(&p, row, vshard, e->argv, argc);
    if (parking_should_prefetch(&p))
        probe_pipeline(&p, from);
    return parking_end_disk_probe(&p, to);
}

/* Parks a command that was about to run, ahead of its client's later ones. */
static void park_as_first(const nd_engine *e, origin *from, enum past past, const uint8_t *p, size_t n,
                          uint32_t start_ms)
{
    if (past == PARKED) /* otherwise nothing of this client is parked */
        window_requeue_parked(from, n);
    else
        ND_ASSERT(window_park_if_full(e, from, p, n, start_ms));
}

/* Submits a client's command, whose arguments are in e->argv. Returns false if its reply was withheld. */
static bool submit_for_client(nd_engine *e, origin *from, const nd_cmdrow *row, uint32_t vshard, uint32_t argc,
                              const dest *to)
{
    peer *p = &e->peers[to->src - 1];
    const uint32_t returns_data =
        ND_CMD_READ | ND_CMD_RETURNS; /* other reads may pass their client's earlier commands */
    p->repeatable = (row->flags & (returns_data | ND_CMD_TXN)) == returns_data ? to : NULL;
    submit(e, &(vshard_request){row, vshard, argc, e->argv, to}, from);
    p->repeatable = NULL;
    if (from->room == ROOM_GRANTED)
        from->room = ROOM_UNCHECKED;
    return from->room != ROOM_WANTED;
}

/* Handles the command at data[*at..n), and advances *at. Returns false if it is malformed. */
static bool handle_command(nd_engine *e, uint32_t worker, const uint8_t *data, size_t n, size_t *at, enum past past)
{
    const uint8_t *q = data + *at;
    if (n - *at < COMMAND_PREFIX)
        return false;
    dest to = {.conn = get32(q),
               .gen = get32(q + 4),
               .seq = get32(q + 8),
               .src = (uint16_t)(worker + 1),
               .resp = q[12],
               .tls = q[13] & 1,
               .patient = q[13] >> 1,
               .stale = get16(q + 18)};
    const nd_cmdrow *row = nd_cmdtab_by_id(e->tab, get16(q + 14));
    uint32_t vshard = get16(q + 16);
    *at += COMMAND_PREFIX;
    uint32_t argc = decode_args(e, data, n, at);
    if (!argc || !row || !(row->fn || row->flags & (ND_CMD_TXN | ND_CMD_PYTHON)) || vshard >= ND_VSHARDS ||
        (!(to.conn & CONN_CALL) && to.conn >= e->cfg.connections_max))
        return false;
    origin *from = past == NEW ? find_or_add_peer_client(e, worker, to.conn, to.gen) : find_client_origin(e, &to);
    const bool is_step = is_transaction_step(e, row, &to);
    const uint32_t since_ms = past == NEW ? e->peers[worker].received_ms : queued_since_ms(q);
    const bool is_clients_write = !is_step && (row->flags & ND_CMD_WRITE);
    if (is_clients_write || (!is_step && past != PARKED)) /* a parked read has waited for its own client */
        to.start_ms = progress_dest_start_ms(since_ms);
    if (is_clients_write && !request_may_leave_queue(e, row, &to)) /* a ring is a queue too */
        return true;
    const uint32_t start_ms = deadline_start_ms(e, &to);
    const size_t size = (size_t)(data + *at - q);
    if (park_if_needed(e, from, past, q, size, start_ms)) {
        if (from->has_oldest && from->oldest_seq == to.seq)
            window_reopen(e, worker, to.conn, from);
        return true;
    }
    if (!is_step && e->waits.backlog.late && (row->flags & ND_CMD_WRITE) && write_must_wait(e, row)) {
        e->m->overload_refusals++;
        deliver_error(e, &to, e->texts[ND_TEXT_OVERLOAD]);
        return true;
    }
    if (!is_step && past != WAITED && must_queue_command(e, &e->peers[worker], from, row)) {
        queue_waiting_command(e, worker, from, q, size, start_ms);
        return true;
    }
    if (__builtin_expect(e->probes, 0) && from && must_wait_for_disk(e, from, row, vshard, argc, &to)) {
        park_as_first(e, from, past, q, size, start_ms);
        return true;
    }
    e->m->commands_served_for_peers++;
    const uint64_t busy_ns = e->busy_ns;
    if (vshard < e->vshard_first || vshard > e->vshard_last)
        deliver_error(e, &to, e->texts[ND_TEXT_TRYAGAIN]); /* the sender's routes were stale */
    else if (from && !submit_for_client(e, from, row, vshard, argc, &to))
        park_as_first(e, from, past, q, size, start_ms);
    else if (!from && !parking_delays_command(e, &(vshard_request){row, vshard, argc, e->argv, &to}, NULL, NULL))
        submit(e, &(vshard_request){row, vshard, argc, e->argv, &to}, NULL);
    const uint64_t took_ns = DISTURBS("window-parks") ? COST_NS_MAX : e->busy_ns - busy_ns;
    if (from && took_ns)
        window_charge_run_time(e, worker, to.conn, from, took_ns);
    return true;
}

/* Runs waiting commands, oldest first, while there is room. Skips expired ones, which their own worker has answered. */
static void serve_waiting_commands(nd_engine *e, uint32_t worker)
{
    peer *p = &e->peers[worker];
    while (can_serve_waiting_command(e, p) && !e->fatal) {
        const uint8_t *q = p->waiting.p + p->waiting_at;
        size_t n = get32(q), at = 0;
        origin *from = peer_client_state(e, worker, get32(q + QUEUED_HEADER), get32(q + QUEUED_HEADER + 4));
        if (from)
            from->waiting--;
        p->waiting_at += QUEUED_HEADER + n;
        p->waiting_n--;
        e->pending--;
        if (!timeout_has_elapsed(queued_since_ms(q + QUEUED_HEADER), (uint32_t)progress_now_ms(e),
                                 e->waits.timeouts.command_ms))
            ND_ASSERT(handle_command(e, worker, q + QUEUED_HEADER, n, &at, WAITED));
        if (from)
            window_reopen(e, worker, get32(q + QUEUED_HEADER), from);
    }
    discard_consumed(&p->waiting, &p->waiting_at);
}

/* Resumes the parked commands of clients that have read their replies. */
static void serve_parked_commands(nd_engine *e, uint32_t worker)
{
    backpressure *r = &e->backpressure[worker];
    for (uint32_t i = 0; i < r->reopened.n; i++) {
        origin *from = &r->origins[r->reopened.v[i]];
        const uint8_t *q;
        size_t n;
        while (!e->fatal && (q = window_unpark(e, from, &n))) {
            size_t at = 0;
            ND_ASSERT(handle_command(e, worker, q, n, &at, PARKED));
        }
    }
    r->reopened.n = 0;
}

static bool handle_reply(nd_engine *e, uint32_t worker, const nd_ring_msg *msg, size_t *at)
{
    const uint8_t *q = msg->data + *at;
    if (msg->len - *at < REPLY_PREFIX || msg->len - *at - REPLY_PREFIX < get32(q + 12))
        return false;
    dest to = {.conn = get32(q), .gen = get32(q + 4), .seq = get32(q + 8), .src = SRC_LOCAL};
    if (!(to.conn & CONN_CALL) && to.conn >= e->cfg.connections_max)
        return false;
    uint32_t n = get32(q + 12);
    *at += REPLY_PREFIX + n;
    if (to.conn & CONN_CALL) {
        if (to.gen == e->life) /* a previous process's call token may have been reused */
            deliver_reply(e, &to, q + REPLY_PREFIX, n);
        return true;
    }
    conn *c = e->conns[to.conn];
    if (!c || c->origin.gen != to.gen)
        return true;
    if (q[16] == ROOM_WANTED) {
        large_reply_on_withheld(e, c, worker, to.seq, get32(q + REPLY_PREFIX));
        return true;
    }
    if (!conn_slot_is_pending(c, to.seq))
        window_add_unacknowledged(e, c, worker, n); /* the slot was already answered, so this reply is dropped */
    else if (q[16] == ROOM_GRANTED)
        conn_slot_at(c, to.seq)->room = ROOM_GRANTED;
    deliver_reply(e, &to, q + REPLY_PREFIX, n);
    return true;
}

static bool handle_acknowledgement(nd_engine *e, uint32_t worker, const nd_ring_msg *msg, size_t *at)
{
    const uint8_t *q = msg->data + *at;
    if (msg->len - *at < TAKEN_BYTES || get32(q) >= e->cfg.connections_max)
        return false;
    *at += TAKEN_BYTES;
    origin *from = peer_client_state(e, worker, get32(q), get32(q + 4));
    uint32_t n = get32(q + 8);
    if (!from)
        return true;
    if (n == TAKEN_ROOM && from->room == ROOM_WANTED)
        from->room = ROOM_GRANTED;
    if (n == TAKEN_GONE)
        window_drop_parked(from);
    if (n == TAKEN_TIMED_OUT) {
        window_drop_parked_command(from, get32(q + 12));
    } else if (n == TAKEN_OLDEST) {
        from->has_oldest = true;
        from->oldest_seq = get32(q + 12);
    } else {
        from->owed -= n < from->owed ? n : from->owed;
    }
    window_reopen(e, worker, get32(q), from);
    return true;
}

/* Prefetches the rows of the reads among the next commands, since a cache miss is most of a GET's cost. Returns where
 * those commands end. */
static size_t prefetch_rows(nd_engine *e, const nd_ring_msg *msg, size_t at)
{
    nd_prefetch_list rows;
    rows.n = 0;
    for (uint32_t i = 0; i < PREFETCHED_MAX && msg->len - at > COMMAND_PREFIX; i++) {
        const nd_cmdrow *row = nd_cmdtab_by_id(e->tab, get16(msg->data + at + 14));
        const uint32_t vshard = get16(msg->data + at + 16);
        if (!row || !(row->flags & ND_CMD_READ)) /* a write's row is prefetched when it is applied */
            break;
        at += COMMAND_PREFIX;
        const uint32_t argc = decode_args(e, msg->data, msg->len, &at);
        if (argc > 1 && row->key_first == 1 && vshard >= e->vshard_first && vshard <= e->vshard_last)
            nd_store_list_for_prefetch(e->store, &rows, vshard, ND_TYPE_STRING, &e->argv[1]);
    }
    nd_store_prefetch_list(&rows);
    return at;
}

static void handle_message(nd_engine *e, uint32_t worker, const nd_ring_msg *msg)
{
    if (msg->type == MSG_WAKE)
        return;
    bool good = msg->type >= MSG_COMMANDS && msg->type <= MSG_TRACKING;
    if (msg->type == MSG_TRACKING)
        good = tracking_receive_from_worker(e, worker, msg->data, msg->len);
    else if (msg->type >= MSG_LINE)
        good = good && blocking_receive_from_worker(e, worker, msg->type, msg->data, msg->len);
    else if (msg->type >= MSG_TOPICS)
        good = good && pubsub_receive_from_worker(e, worker, msg->type, msg->data, msg->len);
    e->peers[worker].received_ms = (uint32_t)msg->request_id;
    for (size_t at = 0, prefetched = 0; good && msg->type < MSG_TOPICS && at < msg->len;) {
        if (msg->type == MSG_COMMANDS && at >= prefetched)
            prefetched = prefetch_rows(e, msg, at);
        good = msg->type == MSG_COMMANDS  ? handle_command(e, worker, msg->data, msg->len, &at, NEW)
               : msg->type == MSG_REPLIES ? handle_reply(e, worker, msg, &at)
                                          : handle_acknowledgement(e, worker, msg, &at);
    }
    if (!good) { /* the checksum was valid, so the sender is broken and nothing later can be trusted */
        nd_engine_log_event(e, ND_EVENT_RING_CORRUPT, worker, msg->type, "message");
        e->fatal = -EBADMSG;
    }
}

/* ---- a peer that died ---- */

static void fail_pending_replies(nd_engine *e, conn *c, uint32_t worker)
{
    for (uint32_t q = c->head; q != c->tail; q++) {
        slot *s = &c->slots[q & (c->slots_cap - 1)];
        if (s->state != SLOT_PENDING || s->peer != worker + 1)
            continue;
        nd_reply *r = &e->reply;
        r->len = 0;
        nd_reply_error(r, e->texts[s->write ? ND_TEXT_UNKNOWN : ND_TEXT_TRYAGAIN]);
        conn_complete_slot(e, c, q, r->buf, r->len);
    }
}

static void peer_died(nd_engine *e, uint32_t worker, uint64_t generation)
{
    peer *p = &e->peers[worker];
    backpressure *r = &e->backpressure[worker];
    p->commands.len = p->replies.len = p->replies_at = p->waiting.len = p->waiting_at = 0;
    r->taken.len = r->behind = r->reopened.n = r->spent.n = 0;
    e->pending -= p->waiting_n;
    p->waiting_n = 0;
    for (uint32_t i = 0; i < r->origins_cap; i++) {
        window_drop_parked(&r->origins[i]);
        r->origins[i] = (origin){0};
    }
    for (uint32_t i = 0; i < e->cfg.connections_max; i++) {
        if (e->conns[i])
            fail_pending_replies(e, e->conns[i], worker);
        if (e->conns[i] && e->conns[i]->unacknowledged)
            e->conns[i]->unacknowledged[worker] = 0;
    }
    for (uint32_t i = 0; i < e->calls_n;) {
        call k = e->calls[i];
        if (k.peer != worker + 1) {
            i++;
            continue;
        }
        const char *text = e->texts[k.write ? ND_TEXT_UNKNOWN : ND_TEXT_TRYAGAIN];
        deliver_error(e, &(dest){.src = SRC_LOCAL, .conn = CONN_CALL | k.token}, text); /* takes it off the list */
    }
    pubsub_peer_died(e, worker);
    tracking_peer_died(e, worker);
    blocking_peer_died(e, worker);
    coordinator_peer_died(e, worker);
    nd_engine_log_event(e, ND_EVENT_PEER_RESTARTED, worker, generation, "");
}

void peers_serve_queued_commands(nd_engine *e)
{
    for (uint32_t i = 0; i < e->cfg.workers; i++) {
        serve_waiting_commands(e, (e->waits.backlog.rounds / 2 + i) % e->cfg.workers);
        window_reset_time_budgets(e, (e->waits.backlog.rounds / 2 + i) % e->cfg.workers);
        serve_parked_commands(e, (e->waits.backlog.rounds / 2 + i) % e->cfg.workers);
    }
}

static void read_rings(nd_engine *e)
{
    nd_ring_msg msg;
    uint32_t from;
    const uint32_t most = may_receive_notifications(e) ? MESSAGES_FOR_ORDER : MESSAGES_PER_POLL;
    pubsub_begin_buffering_messages(e->pubsub);
    e->polls_since_drained++;
    for (uint32_t i = 0; i < most && e->pubsub->inbox.messages.len < INBOX_BYTES_MAX && !e->fatal; i++) {
        const int rc = nd_ringset_next(e->rings, &from, &msg);
        if (rc == 0) {
            e->rings_drained_us = e->now_us;
            e->polls_since_drained = 0;
            break;
        }
        if (rc < 0)
            e->fatal = rc;
        else if (from > 0)
            handle_message(e, from - 1, &msg);
        else
            access_queue_control_message(e, &msg);
    }
    pubsub_deliver_inbox(e);
}

bool peers_may_have_unread_notices(const nd_engine *e)
{
    const uint64_t margin_us = 1000ull * (e->waits.timeouts.command_ms - e->waits.timeouts.last_notice_ms);
    return e->rings && e->now_us > e->rings_drained_us + margin_us && e->polls_since_drained < CATCH_UP_POLLS_MAX &&
           nd_ringset_has_unread(e->rings);
}

void peers_read_preceding_messages(nd_engine *e)
{
    if (__builtin_expect(may_receive_notifications(e), 0) && e->rings)
        read_rings(e);
}

void peers_poll(nd_engine *e, uint32_t rung)
{
    nd_peer_event ev;
    int rc;
    nd_ringset_wake(e->rings, (int)rung);
    while ((rc = nd_ringset_peer_event(e->rings, &ev)) == 1) {
        if (ev.generation != ev.generation_before) {
            if (ev.peer > 0)
                peer_died(e, ev.peer - 1, ev.generation);
            else
                access_queue_control_message(e, &(nd_ring_msg){.type = 0, .generation = (uint32_t)ev.generation});
        }
        if (ev.peer > 0 && ev.state != ND_PROC_DOWN) {
            pubsub_peer_started(e, ev.peer - 1);
            tracking_peer_started(e, ev.peer - 1);
            blocking_peer_started(e, ev.peer - 1);
        }
    }
    if (rc < 0)
        e->fatal = rc;
    read_rings(e);
}

void peers_free(nd_engine *e)
{
    for (uint32_t w = 0; w < e->cfg.workers; w++) {
        free(e->peers[w].commands.p);
        free(e->peers[w].replies.p);
        free(e->peers[w].waiting.p);
    }
}
