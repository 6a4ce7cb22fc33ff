/* window.c: see window.h. A client that reads slowly delays its own commands at other workers, and fills nobody's
 * memory.
 *
 * A worker that serves another worker's client sends it `window` bytes of replies, and then parks its later commands
 * in order. The client's worker acknowledges bytes (MSG_TAKEN) once they are in the output buffer and that buffer is
 * small. Replies that wait in their slots for an earlier one are not acknowledged, so they cannot use up the memory
 * that the earlier one needs.
 *
 * A command that has waited for its key slot (turn/pipeline.h) may arrive after later ones, whose replies have used up the
 * window. When it is the client's oldest, its worker says so (TAKEN_OLDEST), and it passes the parked commands.
 *
 * The client's worker times out no command while the client is slow to read. The serving worker cannot tell that from
 * other reasons for a full window, so it is told when a write has timed out (TAKEN_TIMED_OUT), and drops it.
 *
 * A reply that is built when an entry is applied cannot wait, such as a value that a write returns. Its size is reserved
 * in advance, from the stored value, and the client's next command waits instead.
 */
#include "clients/window.h"

#include "clients/backpressure.h"
#include "clients/progress.h"
#include "clients/turn_time.h"
#include "engine/disturb.h"
#include "engine/entry.h"

#define PARKED_UNREAD 0  /* a special time on the first parked command: all wait until the client reads */
#define PARKED_KEEP 4096 /* a larger buffer is freed when it is empty */
#define PROMISE_FRAME 32 /* bytes of a reply besides the value */

/* ---- at the client's worker ---- */

static void queue_acknowledgement(nd_engine *e, uint32_t worker, const conn *c, uint32_t n, uint32_t seq)
{
    bytes *b = &e->backpressure[worker].taken;
    uint8_t *p = bytes_reserve(b, TAKEN_BYTES);
    put32(p, c->idx);
    put32(p + 4, c->origin.gen);
    put32(p + 8, n);
    put32(p + 12, seq);
    b->len += TAKEN_BYTES;
    e->tells = true;
}

void window_add_unacknowledged(nd_engine *e, conn *c, uint32_t worker, size_t n)
{
    if (!c->unacknowledged) {
        c->unacknowledged = calloc(e->cfg.workers, sizeof *c->unacknowledged);
        ND_ASSERT(c->unacknowledged);
    }
    c->unacknowledged[worker] += n;
    if (c->unacknowledged[worker] < e->window / 4)
        return;
    c->acknowledges = true;
    conn_schedule_flush(e, c); /* notices and runs use the window without causing output */
}

void window_acknowledge(nd_engine *e, conn *c)
{
    if (c->out.len - c->sent > e->cfg.output_bytes_max / 4)
        return;
    slot *oldest = c->head != c->tail ? conn_slot_at(c, c->head) : NULL;
    if (oldest && oldest->state == SLOT_PENDING && oldest->is_late && oldest->peer) {
        oldest->is_late = false;
        queue_acknowledgement(e, oldest->peer - 1u, c, TAKEN_OLDEST, c->head);
    }
    if (!c->acknowledges)
        return;
    c->acknowledges = false;
    for (uint32_t w = 0; w < e->cfg.workers; w++) {
        if (c->unacknowledged[w] < e->window / 4)
            continue;
        const uint64_t n = c->unacknowledged[w] < TAKEN_TIMED_OUT ? c->unacknowledged[w] : TAKEN_TIMED_OUT - 1;
        queue_acknowledgement(e, w, c, (uint32_t)n, 0);
        c->unacknowledged[w] = 0;
    }
}

void window_on_client_gone(nd_engine *e, conn *c)
{
    uint64_t told = 0;
    for (uint32_t q = c->head; q != c->tail; q++) {
        const slot *s = &c->slots[q & (c->slots_cap - 1)];
        if (s->state != SLOT_PENDING || s->peer == 0 || (told >> (s->peer - 1) & 1))
            continue;
        told |= 1ull << (s->peer - 1);
        queue_acknowledgement(e, s->peer - 1u, c, TAKEN_GONE, 0);
    }
    free(c->unacknowledged);
}

void window_grant_room(nd_engine *e, const conn *c, uint32_t worker)
{
    queue_acknowledgement(e, worker, c, TAKEN_ROOM, 0);
}

void window_on_timeout(nd_engine *e, const conn *c, uint32_t seq)
{
    queue_acknowledgement(e, conn_slot_at(c, seq)->peer - 1u, c, TAKEN_TIMED_OUT, seq);
}

bool window_is_stuck(const nd_engine *e, const conn *c)
{
    bool waits = false;
    for (uint32_t q = c->head; q != c->tail; q++) {
        const slot *s = &c->slots[q & (c->slots_cap - 1)];
        if (s->state != SLOT_PENDING || s->peer == 0)
            continue;
        if (e->waits.queues[WAIT_WORKER + s->peer - 1].n)
            return true;
        waits = true;
    }
    return c->full || (waits && c->out.len - c->sent > e->cfg.output_bytes_max / 4);
}

/* ---- at the worker that serves it ---- */

static uint32_t parked_seq(const origin *from, size_t at) { return get32(from->parked.p + at + QUEUED_HEADER + 8); }

/* Returns the position of that command, or parked.len. */
static size_t find_parked(const origin *from, uint32_t seq)
{
    size_t at = from->parked_at;
    while (at < from->parked.len && parked_seq(from, at) != seq)
        at += QUEUED_HEADER + get32(from->parked.p + at);
    return at;
}

static bool is_oldest(const origin *from, size_t at)
{
    return from->has_oldest && at < from->parked.len && parked_seq(from, at) == from->oldest_seq;
}

static bool waits_for_reader(const nd_engine *e, const origin *from)
{
    return (from->owed + from->promised > e->window && !is_oldest(from, from->parked_at)) || from->room == ROOM_WANTED;
}

static bool is_window_open(const nd_engine *e, const origin *from)
{
    return !waits_for_reader(e, from) && !turn_time_exceeds_budget(e, from->spent_ns) &&
           !turn_time_exceeds_budget(e, from->planned_ns) && !from->fetch.waits;
}

static uint32_t parking_timestamp_ms(const nd_engine *e) { return (uint32_t)(e->now_us / 1000) | 1; }

static void mark_waiting_for_reader(const nd_engine *e, origin *from)
{
    if (from->parked_at < from->parked.len && waits_for_reader(e, from))
        put32(from->parked.p + from->parked_at + 4, PARKED_UNREAD);
}

/* The time of commands that have waited for the client to read begins anew, with a progress notice due. */
static void end_wait_for_reader(const nd_engine *e, origin *from)
{
    uint8_t *p = from->parked.p;
    const uint32_t since_ms = (parking_timestamp_ms(e) - e->waits.timeouts.notice_ms - 2) | 1;
    if (from->parked_at < from->parked.len && get32(p + from->parked_at + 4) == PARKED_UNREAD)
        for (size_t at = from->parked_at; at < from->parked.len; at += QUEUED_HEADER + get32(p + at))
            put32(p + at + 4, since_ms);
}

/* Drops the commands that have waited for the disk beyond their deadline: their own worker has answered them, and the
 * client has gone on. */
static void drop_timed_out_commands(const nd_engine *e, origin *from)
{
    const uint8_t *p = from->parked.p;
    const uint32_t now_ms = parking_timestamp_ms(e);
    const bool fetched = from->fetch.rounds > 0;
    while (fetched && from->parked_at < from->parked.len &&
           timeout_has_elapsed(get32(p + from->parked_at + 4), now_ms, e->waits.timeouts.command_ms)) {
        from->parked_at += QUEUED_HEADER + get32(p + from->parked_at);
        from->fetch = (fetch_progress){0};
    }
}

void window_reserve_for_command(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                                origin *from)
{
    if (row->flags & ND_CMD_TIMED)
        from->planned_ns += turn_time_estimate(e, row);
    if (!(row->flags & ND_CMD_VALUE) || !(acl_key_access(row, argv, argc, 0) & ND_ACL_READ))
        return;
    uint32_t k = nd_cmdrow_nth_key_index(row, argv, argc, 0);
    for (uint32_t n = 0; k; k = nd_cmdrow_nth_key_index(row, argv, argc, ++n)) {
        nd_row value = {0};
        int found = nd_store_get(e->store, vshard, &argv[k], (int64_t)(e->stamp >> 16), false, &value);
        from->promised += (found == 1 ? value.len : 0) + PROMISE_FRAME; /* the command reports a store error */
    }
}

bool window_park_if_full(const nd_engine *e, origin *from, const uint8_t *p, size_t n, uint32_t start_ms)
{
    if (from->parked.len == 0 && is_window_open(e, from))
        return false;
    uint8_t *to = bytes_reserve(&from->parked, QUEUED_HEADER + n);
    put32(to, (uint32_t)n);
    put32(to + 4, start_ms | 1);
    memcpy(to + QUEUED_HEADER, p, n);
    from->parked.len += QUEUED_HEADER + n;
    mark_waiting_for_reader(e, from);
    return true;
}

/* Commands that wait for the store or the log came before those that are parked, and go first. */
void window_reopen(nd_engine *e, uint32_t worker, uint32_t conn_idx, origin *from)
{
    mark_waiting_for_reader(e, from);
    if (from->parked.len && from->waiting == 0 && (from->has_oldest || is_window_open(e, from)))
        list_push(&e->backpressure[worker].reopened, conn_idx);
}

/* Moves the client's oldest command to the front, if it is parked. A reply that was withheld is asked for again later. */
static void move_oldest_to_front(const nd_engine *e, origin *from)
{
    const size_t at = find_parked(from, from->oldest_seq);
    if (at == from->parked_at || at == from->parked.len)
        return;
    MARK("window-lets-oldest-pass");
    uint8_t *front = from->parked.p + from->parked_at;
    bytes oldest = {0};
    bytes_add(&oldest, from->parked.p + at, QUEUED_HEADER + get32(from->parked.p + at));
    if (get32(front + 4) == PARKED_UNREAD) {
        put32(front + 4, parking_timestamp_ms(e));
        put32(oldest.p + 4, PARKED_UNREAD);
    }
    memmove(front + oldest.len, front, at - from->parked_at);
    memcpy(front, oldest.p, oldest.len);
    free(oldest.p);
    from->room = ROOM_UNCHECKED;
}

const uint8_t *window_unpark(const nd_engine *e, origin *from, size_t *n)
{
    if (from->has_oldest && waits_for_reader(e, from))
        move_oldest_to_front(e, from);
    if (from->waiting || is_window_open(e, from))
        end_wait_for_reader(e, from);
    else
        mark_waiting_for_reader(e, from);
    if (is_window_open(e, from))
        drop_timed_out_commands(e, from);
    if (from->parked_at == from->parked.len) {
        if (from->parked.cap > PARKED_KEEP)
            window_drop_parked(from);
        from->parked.len = from->parked_at = 0;
        return NULL;
    }
    if (from->waiting == 0 && !is_window_open(e, from))
        return NULL;
    const uint8_t *p = from->parked.p + from->parked_at;
    *n = get32(p);
    from->parked_at += QUEUED_HEADER + *n;
    return p + QUEUED_HEADER;
}

void window_report_progress(nd_engine *e, uint32_t worker, origin *from)
{
    const uint64_t moved_ms = from->moved_ms;
    for (size_t at = from->parked_at; at < from->parked.len; at += QUEUED_HEADER + get32(from->parked.p + at)) {
        if (get32(from->parked.p + at + 4) == PARKED_UNREAD)
            break;
        window_renew_queued_command(e, worker, from->parked.p + at, moved_ms);
    }
    from->moved_ms = moved_ms; /* these notices are no progress themselves */
}

void window_renew_queued_command(nd_engine *e, uint32_t worker, uint8_t *header, uint64_t moved_ms)
{
    const uint8_t *q = header + QUEUED_HEADER;
    const dest to = {.conn = get32(q),
                     .gen = get32(q + 4),
                     .seq = get32(q + 8),
                     .src = (uint16_t)(worker + 1),
                     .start_ms = progress_dest_start_ms(get32(header + 4))};
    deadline_renew(e, &to, moved_ms);
    put32(header + 4, deadline_start_ms(e, &to));
}

void window_drop_parked_command(origin *from, uint32_t seq)
{
    const size_t at = find_parked(from, seq);
    if (at == from->parked.len)
        return;
    uint8_t *front = from->parked.p + from->parked_at;
    const bool waits_for_client = get32(front + 4) == PARKED_UNREAD;
    const size_t size = QUEUED_HEADER + get32(from->parked.p + at);
    memmove(front + size, front, at - from->parked_at);
    from->parked_at += size;
    if (from->parked_at == from->parked.len)
        from->parked.len = from->parked_at = 0;
    else if (waits_for_client)
        put32(front + size + 4, PARKED_UNREAD);
}

void window_requeue_parked(origin *from, size_t n) { from->parked_at -= QUEUED_HEADER + n; }

const uint8_t *window_peek_parked(const origin *from, size_t *at, size_t *n)
{
    if (from->parked_at + *at == from->parked.len)
        return NULL;
    const uint8_t *p = from->parked.p + from->parked_at + *at;
    *n = get32(p);
    *at += QUEUED_HEADER + *n;
    return p + QUEUED_HEADER;
}

void window_charge_run_time(nd_engine *e, uint32_t worker, uint32_t conn_idx, origin *from, uint64_t ns)
{
    const bool was_spent = turn_time_exceeds_budget(e, from->spent_ns);
    from->spent_ns += ns;
    if (!was_spent && turn_time_exceeds_budget(e, from->spent_ns))
        list_push(&e->backpressure[worker].spent, conn_idx);
}

void window_reset_time_budgets(nd_engine *e, uint32_t worker)
{
    backpressure *r = &e->backpressure[worker];
    for (uint32_t i = 0; i < r->spent.n; i++) {
        r->origins[r->spent.v[i]].spent_ns = 0;
        window_reopen(e, worker, r->spent.v[i], &r->origins[r->spent.v[i]]);
    }
    r->spent.n = 0;
}

void window_drop_parked(origin *from)
{
    free(from->parked.p);
    from->parked = (bytes){0};
    from->parked_at = 0;
}

/* If the ring is full, the bytes are kept until it signals room. */
void window_send_acknowledgements(nd_engine *e, uint32_t worker)
{
    bytes *b = &e->backpressure[worker].taken;
    nd_arg part = {b->p, (uint32_t)b->len};
    if (b->len && nd_ringset_push(e->rings, worker + 1, MSG_TAKEN, 0, &part, 1) != 0)
        b->len = 0; /* the acknowledgements were sent, or the worker is down */
}
