/* blocking.c: see blocking.h. The client's side; wait_queue.c has the queue of each key.
 *
 * Ring messages (any number of items, little-endian, unaligned):
 *
 *   LINE   u8 what (WAIT_QUEUE_JOIN …), u8 type, u16 vShard, u32 conn, u32 gen, u32 number of the key in its command,
 *          u64 when the client came, u32 length of the key, u32 length of the group's name, key, name
 *   READY  u32 conn, u32 gen, u32 number of the key, u8 1 = answers JOIN, u8 WAKE_…, u64 when the client came;
 *          or the same with TELLS_END in place of the 1, and then a stream_id
 */
#include "waiting/blocking.h"

#include <errno.h>
#include <sys/epoll.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/slot.h"
#include "clients/access.h"
#include "clients/backpressure.h"
#include "clients/databases.h"
#include "clients/moved.h"
#include "commands/stream/stream.h"
#include "engine/disturb.h"
#include "engine/entry.h"
#include "engine/group.h"
#include "store/once.h"
#include "waiting/wait_queue.h"

#define LINE_BYTES 32
#define READY_BYTES 22
#define TELLS_END 2
#define RECHECKS_MAX 16 /* most earlier keys that are tried when a later key wakes a command */
#define NO_LEADER_ERROR "-CLUSTERDOWN Hash slot not served"
#define POLL_US 100000 /* interval between the attempts of a polling command */
#define PART_HEAD 4    /* "*1\r\n" or "%1\r\n" */

enum {            /* the state of a key */
       ASKED = 0, /* the key's worker has not answered yet */
       QUIET = 1,
       READY = 2,
       RECHECK = 3 /* not known to have an element, but worth a try for a poll or because a later key is READY */
};

struct waiting {
    uint32_t conn, heap_at; /* heap_at is NO_HEAP if it has no timeout, or has timed out */
    uint32_t first, end;    /* range of the arguments that are keys */
    uint32_t asked;         /* keys in state ASKED; none is tried until the first ready one is known */
    uint64_t since_us, until_us;
    uint64_t polls_until_us; /* timeout of a polling command, whose until_us is its next try; else 0 */
    const nd_cmdrow *row;
    uint8_t type;
    uint32_t group;   /* index of the argument that names the consumer group, or 0 */
    uint32_t tried;   /* the key of the current or latest attempt */
    bool tries, over; /* an attempt is under way; the timeout has passed */
    bool once;        /* a stream read without BLOCK */
    bool unchecked;   /* its user's rights have changed since they were checked */
    bool is_recheck;  /* the key that it tries was RECHECK */
    bool consumed;    /* some part has entries that the group will not deliver again */
    /* The first pass reads each stream by a command of its own, and merges the results into one reply. */
    uint32_t unseen; /* streams that the first pass has yet to read */
    bool *was_read;  /* by key; a key may be woken twice, so wake-ups do not decide what the first pass reads */
    list together;   /* the keys of the attempt under way, if it reads several streams */
    uint32_t parts_n;
    bytes parts;
    char (*ids)[STREAM_ID_CHARS]; /* by key: the id that replaces its "$" */
    uint8_t state[];              /* one for each key */
};
#define NO_HEAP UINT32_MAX

static conn *find_blocked_conn(const nd_engine *e, uint32_t idx, uint32_t gen)
{
    conn *c = idx < e->cfg.connections_max ? e->conns[idx] : NULL;
    return c && c->origin.gen == gen && c->waiting ? c : NULL;
}

/* Marks earlier keys as worth a try. Skips those in the vShard of key `number`, whose wake-ups arrive with its own. */
static void recheck_earlier_keys(conn *c, uint32_t number)
{
    waiting *w = c->waiting;
    for (uint32_t i = w->first; i < number && i - w->first < RECHECKS_MAX; i++)
        if (w->state[i - w->first] == QUIET &&
            nd_vshard_of_key(&c->py_argv[i]) != nd_vshard_of_key(&c->py_argv[number]))
            w->state[i - w->first] = RECHECK;
}

static void record_key_readiness(nd_engine *e, conn *c, uint32_t number, bool answers, uint8_t wake)
{
    waiting *w = c->waiting;
    uint8_t *state = &w->state[number - w->first];
    if (answers && *state == ASKED) {
        w->asked--;
        *state = QUIET;
    }
    if (wake != WAKE_NONE && *state != ASKED && *state != READY)
        *state = wake == WAKE_POLL && !(w->type & WAIT_QUEUE_STREAM) ? RECHECK : READY;
    if (*state == READY && !answers && !(w->type & WAIT_QUEUE_STREAM))
        recheck_earlier_keys(c, number);
    if (w->asked == 0 && !w->tries)
        list_push(&e->blocking->ready, c->idx);
}

/* Returns the index of the argument with the id after which the stream of key `i` is read. */
static uint32_t id_arg_index(const waiting *w, uint32_t i) { return i + w->end - w->first; }

/* Whether XREAD's id for key `i` is this special character. */
static bool has_special_id(const conn *c, uint32_t i, char sign)
{
    const waiting *w = c->waiting;
    const nd_arg *id = w->type == WAIT_QUEUE_STREAM ? &c->py_argv[id_arg_index(w, i)] : NULL;
    return id && id->len == 1 && id->ptr[0] == sign;
}

static void set_resolved_id(conn *c, uint32_t i, const void *text, size_t n)
{
    waiting *w = c->waiting;
    if (!w->ids)
        w->ids = calloc(w->end - w->first, sizeof *w->ids);
    ND_ASSERT(w->ids && n < sizeof *w->ids);
    c->py_argv[id_arg_index(w, i)] = (nd_arg){memcpy(w->ids[i - w->first], text, n), (uint32_t)n};
}

static void append_ready_message(nd_engine *e, const waiter *w, uint8_t answers, uint8_t wake)
{
    bytes *b = &e->blocking->peers[w->src - 1].ready;
    uint8_t *p = bytes_reserve(b, READY_BYTES);
    put32(p, w->conn);
    put32(p + 4, w->gen);
    put32(p + 8, w->number);
    p[12] = answers;
    p[13] = wake;
    put64(p + 14, w->since_us);
    b->len += READY_BYTES;
}

void blocking_notify_waiter(nd_engine *e, const waiter *w, bool answers, uint8_t wake)
{
    if (w->src == SRC_LOCAL) {
        conn *c = find_blocked_conn(e, w->conn, w->gen);
        if (c)
            record_key_readiness(e, c, w->number, answers, wake);
        return;
    }
    append_ready_message(e, w, answers, wake);
}

/* Replaces the "$" of key `number`. */
static void resolve_last_id(conn *c, uint32_t number, stream_id last)
{
    char text[STREAM_ID_CHARS];
    if (!has_special_id(c, number, '$') || c->waiting->tries)
        return;
    const size_t n = stream_id_print(text, last);
    set_resolved_id(c, number, text, n);
}

void blocking_notify_last_id(nd_engine *e, const waiter *w, stream_id last)
{
    if (w->src == SRC_LOCAL) {
        resolve_last_id(find_blocked_conn(e, w->conn, w->gen), w->number, last);
        return;
    }
    append_ready_message(e, w, TELLS_END, WAKE_NONE);
    bytes_add(&e->blocking->peers[w->src - 1].ready, &last, sizeof last);
}

/* ---- the client's command ---- */

/* Clients in their first pass do not count as blocked, because their "$" may not be resolved yet. */
static void update_blocked_metric(nd_engine *e)
{
    e->m->clients_blocked = e->blocking->clients - e->blocking->in_first_pass;
}

/* Sends a WAIT_QUEUE_* operation for key `i` to the worker that stores the key. */
static void send_queue_operation(nd_engine *e, const conn *c, uint8_t what, uint32_t i)
{
    const waiting *w = c->waiting;
    const nd_arg *key = &c->py_argv[i], none = {(const uint8_t *)"", 0},
                 *group = w->group ? &c->py_argv[w->group] : &none;
    uint32_t vshard = nd_vshard_of_key(key), worker = nd_routing_table_lookup(e->page, vshard).here - 1u;
    if (worker == e->cfg.self) {
        waiter who = {.conn = c->idx, .gen = c->origin.gen, .number = i, .src = SRC_LOCAL, .since_us = w->since_us};
        wait_queue_apply_operation(e, what, w->type, vshard, &who, key, group);
        return;
    }
    if (worker >= e->cfg.workers)
        return;
    bytes *b = &e->blocking->peers[worker].lines;
    uint8_t *p = bytes_reserve(b, LINE_BYTES + key->len + group->len);
    p[0] = what;
    p[1] = w->type;
    put16(p + 2, (uint16_t)vshard);
    put32(p + 4, c->idx);
    put32(p + 8, c->origin.gen);
    put32(p + 12, i);
    put64(p + 16, w->since_us);
    put32(p + 24, key->len);
    put32(p + 28, group->len);
    memcpy(p + LINE_BYTES, key->ptr, key->len);
    memcpy(p + LINE_BYTES + key->len, group->ptr, group->len);
    b->len += LINE_BYTES + key->len + group->len;
}

/* ---- time ---- */

static void heap_set(blocking *b, uint32_t at, waiting *w)
{
    b->heap[at] = w;
    w->heap_at = at;
}

static void heap_up(blocking *b, uint32_t at, waiting *w)
{
    for (; at > 0 && b->heap[(at - 1) / 2]->until_us > w->until_us; at = (at - 1) / 2)
        heap_set(b, at, b->heap[(at - 1) / 2]);
    heap_set(b, at, w);
}

static void heap_remove(blocking *b, waiting *gone)
{
    uint32_t at = gone->heap_at, child;
    if (at == NO_HEAP)
        return;
    gone->heap_at = NO_HEAP;
    waiting *w = b->heap[--b->heap_n];
    if (w == gone)
        return;
    for (; (child = 2 * at + 1) < b->heap_n; at = child) {
        child += child + 1 < b->heap_n && b->heap[child + 1]->until_us < b->heap[child]->until_us;
        if (b->heap[child]->until_us >= w->until_us)
            break;
        heap_set(b, at, b->heap[child]);
    }
    heap_up(b, at, w);
}

static void heap_add(blocking *b, waiting *w)
{
    if (b->heap_n == b->heap_cap) {
        b->heap_cap = b->heap_cap ? b->heap_cap * 2 : 64;
        b->heap = realloc(b->heap, b->heap_cap * sizeof *b->heap);
        ND_ASSERT(b->heap);
    }
    heap_up(b, b->heap_n++, w);
}

/* Sets the timer to fire no later than the earliest timeout. */
static void arm_timer(nd_engine *e)
{
    blocking *b = e->blocking;
    uint64_t until = b->heap_n ? b->heap[0]->until_us : 0;
    if (until == 0 || (b->armed_us && b->armed_us <= until) || nd_clock_is_simulated())
        return;
    b->armed_us = until;
    struct itimerspec at = {.it_value = {(time_t)(until / 1000000), (long)(until % 1000000) * 1000}};
    int rc = timerfd_settime(b->timer_fd, TFD_TIMER_ABSTIME, &at, NULL);
    ND_ASSERT(rc == 0);
}

/* Merges the entries found in several streams into one reply. */
static void merge_stream_replies(const conn *c, nd_reply *to)
{
    const waiting *w = c->waiting;
    if (c->resp == 3)
        nd_reply_map(to, w->parts_n);
    else
        nd_reply_array(to, w->parts_n);
    nd_reply_raw(to, w->parts.p, w->parts.len);
}

/* Unblocks the client. Replies with the entries found so far, or else with `error`, or with nil if that is NULL. */
static void stop_waiting(nd_engine *e, conn *c, const char *error)
{
    uint32_t seq = c->tail;
    const bool found = c->waiting->parts_n > 0;
    e->reply.len = 0;
    e->reply.resp = c->resp;
    if (found)
        merge_stream_replies(c, &e->reply);
    blocking_end(e, c);
    conn_reserve_reply_slot(e, c, false, 0);
    if (found)
        ;
    else if (error)
        nd_reply_error(&e->reply, error);
    else
        nd_reply_nil_array(&e->reply);
    conn_complete_slot(e, c, seq, e->reply.buf, e->reply.len);
}

/* Whether some key is READY or unread, and so will be tried in this turn. */
static bool has_ready_key(const waiting *w) { return w->unseen || memchr(w->state, READY, w->end - w->first); }

static bool should_try_key(const waiting *w, uint32_t i)
{
    return w->unseen ? !w->was_read[i - w->first] : w->state[i - w->first] >= READY;
}

/* Makes a polling command try all its keys again, and schedules the next try. */
static void poll_keys(nd_engine *e, waiting *w)
{
    const bool rests = !w->tries && !has_ready_key(w);
    for (uint32_t i = w->first; rests && i < w->end; i++)
        record_key_readiness(e, e->conns[w->conn], i, false, WAKE_READY);
    w->until_us = e->now_us + POLL_US < w->polls_until_us ? e->now_us + POLL_US : w->polls_until_us;
    heap_add(e->blocking, w);
}

/* The timeout has passed, but the keys that are ASKED may have data. So their workers get one more deadline. */
static void await_answers(nd_engine *e, waiting *w)
{
    w->until_us = e->now_us + e->waits.timeouts.command_ms * 1000ull;
    heap_add(e->blocking, w);
}

void blocking_on_timer(nd_engine *e)
{
    blocking *b = e->blocking;
    uint64_t times;
    if (read(b->timer_fd, &times, sizeof times) != sizeof times && !nd_clock_is_simulated())
        return;
    b->armed_us = 0;
    while (b->heap_n && b->heap[0]->until_us <= e->now_us) {
        waiting *w = b->heap[0];
        heap_remove(b, w);
        if (e->now_us < w->polls_until_us) {
            poll_keys(e, w);
            continue;
        }
        if (w->asked && !w->over)
            await_answers(e, w);
        w->over = true;
        if (w->tries || w->heap_at != NO_HEAP || (!w->asked && has_ready_key(w)))
            continue;
        /* nil would say that the keys are empty */
        stop_waiting(e, e->conns[w->conn], w->once || w->asked ? e->texts[ND_TEXT_DEADLINE] : NULL);
    }
    arm_timer(e);
}

void blocking_unblock(nd_engine *e, conn *c, bool error)
{
    heap_remove(e->blocking, c->waiting);
    c->waiting->over = true;
    if (!c->waiting->tries) /* an attempt under way may still take an element */
        stop_waiting(e, c, error ? "UNBLOCKED client unblocked via CLIENT UNBLOCK" : NULL);
}

void blocking_recheck_client(nd_engine *e, conn *c)
{
    if (!c->waiting)
        return;
    c->waiting->unchecked = true;
    list_push(&e->blocking->ready, c->idx);
}

/* ---- beginning, trying, ending ---- */

/* Whether this connection can reach all the command's keys. Returns false after replying with an error. */
static bool check_keys_reachable(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    const char *error = NULL;
    uint32_t first = ND_VSHARD_NONE, away = 0;
    bool several = false;
    nd_route route;
    for (uint32_t n = 0, k; !error && (k = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++) {
        if (argv[k].len > ND_KEY_BYTES_MAX)
            error = e->texts[ND_TEXT_KEY_TOO_LONG];
        else if (names_reserved_key(c, &argv[k]))
            error = ND_ONCE_OWNS_TEXT;
        uint32_t vshard = nd_vshard_of_key(&argv[k]);
        first = n == 0 ? vshard : first;
        several |= vshard != first;
        nd_route to = nd_routing_table_lookup(e->page, vshard);
        if (to.here != e->cfg.self + 1 && (!to.here || !conn_forwards_commands(e, c))) {
            away = k;
            route = to;
        }
    }
    if (!error && away && !several) {
        conn_reply_moved(e, c, nd_slot_of(argv[away].ptr, argv[away].len), &route);
        return false;
    }
    error = !error && away ? e->texts[ND_TEXT_CROSSSLOT] : error;
    if (error)
        conn_reply_text(e, c, error);
    return !error;
}

/* Parses what the command waits for. Returns false after replying with an error about its arguments. */
static bool parse_blocking_args(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                nd_waits *waits)
{
    uint32_t seq = c->tail;
    e->reply.len = 0;
    e->reply.resp = c->resp;
    nd_cmd cmd = {.argv = argv, .argc = argc, .reply = &e->reply, .waits = waits};
    row->fn(&cmd);
    if (e->reply.len == 0)
        return true;
    conn_reserve_reply_slot(e, c, false, 0);
    conn_complete_slot(e, c, seq, e->reply.buf, e->reply.len);
    return false;
}

static bool in_one_vshard(const nd_arg *keys, uint32_t n)
{
    for (uint32_t i = 1; i < n; i++)
        if (nd_vshard_of_key(&keys[i]) != nd_vshard_of_key(&keys[0]))
            return false;
    return true;
}

static bool reads_new_entries(const conn *c, uint32_t i)
{
    const nd_arg *id = &c->py_argv[id_arg_index(c->waiting, i)];
    return c->waiting->group && id->len == 1 && id->ptr[0] == '>';
}

/* XREADGROUP writes even to an empty stream if its consumer is new there, or was last seen a second ago. These writes
 * would each take a sync in the first pass. An XCLAIM of no entry makes the same write, so all streams get one at once. */
static void mark_consumer_as_seen(nd_engine *e, const conn *c)
{
    const waiting *w = c->waiting;
    const nd_cmdrow *row = e->blocking->claim_row;
    const nd_arg name = {(const uint8_t *)"xclaim", 6}, zero = {(const uint8_t *)"0", 1};
    for (uint32_t i = w->first + 1; i < w->end; i++) {
        const nd_arg argv[6] = {name, c->py_argv[i], c->py_argv[w->group], c->py_argv[w->group + 1], zero, zero};
        if (reads_new_entries(c, i))
            e->blocking->send(e, row, nd_vshard_of_key(&argv[1]), argv, 6);
    }
}

bool blocking_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    nd_waits waits = {0};
    if (!parse_blocking_args(e, c, row, argv, argc, &waits))
        return true;
    if (waits.once && in_one_vshard(argv + waits.first, waits.end - waits.first))
        return e->blocking->keyed(e, c, row, argv, argc);
    if (!check_keys_reachable(e, c, row, argv, argc))
        return true;
    if (!conn_is_idle_else_defer_command(c, argv, argc))
        return true;
    const bool streams = waits.type == ND_TYPE_STREAM;
    const int64_t lasts_ms = waits.once ? e->waits.timeouts.command_ms : waits.timeout_ms;
    waiting *w = calloc(1, sizeof *w + waits.end - waits.first);
    ND_ASSERT(w);
    *w = (waiting){.conn = c->idx,
                   .heap_at = NO_HEAP,
                   .first = waits.first,
                   .end = waits.end,
                   .asked = waits.end - waits.first,
                   .since_us = e->now_us,
                   .until_us = e->now_us + (uint64_t)lasts_ms * 1000,
                   .row = row,
                   .type = !streams      ? waits.type
                           : waits.group ? WAIT_QUEUE_GROUP
                                         : WAIT_QUEUE_STREAM,
                   .group = waits.group,
                   .over = waits.once,
                   .once = waits.once,
                   .unseen = streams ? waits.end - waits.first : 0};
    w->was_read = streams ? calloc(w->unseen, sizeof *w->was_read) : NULL;
    ND_ASSERT(w->was_read || !streams);
    conn_save_command(c, argv, argc);
    c->waiting = w;
    c->solo = SOLO_BLOCKS;
    e->blocking->clients++;
    e->blocking->in_first_pass += w->unseen > 0;
    update_blocked_metric(e);
    const bool ends = lasts_ms && lasts_ms <= INT64_MAX / 2000, polls = waits.polls && !waits.once;
    if (polls) {
        w->polls_until_us = ends ? w->until_us : UINT64_MAX;
        w->until_us = e->now_us + POLL_US < w->polls_until_us ? e->now_us + POLL_US : w->polls_until_us;
    }
    if (ends || polls)
        heap_add(e->blocking, w);
    arm_timer(e);
    if (w->group)
        mark_consumer_as_seen(e, c);
    bool sent_away = !conn_forwards_commands(e, c);
    for (uint32_t i = w->first; i < w->end; i++) {
        const group *g = replicated_group_of(e, nd_vshard_of_key(&c->py_argv[i]));
        const bool at_end = w->end - w->first > 1 && !w->once && has_special_id(c, i, '$');
        send_queue_operation(e, c, at_end ? WAIT_QUEUE_JOIN_AT_END : WAIT_QUEUE_JOIN, i);
        if (sent_away && g && !g->leads)
            record_key_readiness(e, c, i, true, WAKE_READY); /* the attempt redirects the client to the leader */
    }
    return true;
}

void blocking_end(nd_engine *e, conn *c)
{
    waiting *w = c->waiting;
    if (!w)
        return;
    for (uint32_t i = w->first; i < w->end; i++)
        send_queue_operation(e, c, WAIT_QUEUE_LEAVE, i);
    heap_remove(e->blocking, w);
    c->waiting = NULL;
    e->blocking->in_first_pass -= w->unseen > 0;
    free(w->parts.p);
    free(w->ids);
    free(w->was_read);
    free(w->together.v);
    free(w);
    free(c->py_argv);
    free(c->py_bytes);
    c->py_argv = NULL;
    c->py_bytes = NULL;
    e->blocking->clients--;
    update_blocked_metric(e);
}

static bool is_nil_reply(const uint8_t *p, size_t n)
{
    return (n == 5 && (memcmp(p, "*-1\r\n", 5) == 0 || memcmp(p, "$-1\r\n", 5) == 0)) ||
           (n == 3 && memcmp(p, "_\r\n", 3) == 0);
}

/* Replaces the "$" of key `i` with the id in this reply. */
static void resolve_id_from_reply(conn *c, uint32_t i, const uint8_t *p, size_t n)
{
    const uint8_t *text = memchr(p, '\n', n);
    ND_ASSERT(text);
    set_resolved_id(c, i, text + 1, n - (size_t)(text + 1 - p) - 2);
}

static bool has_error_code(const uint8_t *p, size_t n, const char *code)
{
    return n > strlen(code) && memcmp(p, code, strlen(code)) == 0;
}

/* Whether the error of one stream is the answer of the whole command. If it did nothing and another stream has delivered new entries,
 * the client gets those, and meets the error when it asks again. After an unknown outcome it has to read its pending entries, and only
 * the error tells it so. */
static bool error_fails_command(const waiting *w, const uint8_t *p, size_t n)
{
    return !w->consumed || has_error_code(p, n, "-UNKNOWN");
}

/* Handles one stream's reply in the first pass. Returns true if the client must wait for more. */
static bool collect_stream_reply(nd_engine *e, conn *c, const uint8_t **p, size_t *n)
{
    waiting *w = c->waiting;
    const bool error = **p == '-', id = !error && has_special_id(c, w->tried, '$'),
               nothing = id || is_nil_reply(*p, *n);
    w->was_read[w->tried - w->first] = true;
    e->blocking->in_first_pass -= --w->unseen == 0;
    update_blocked_metric(e);
    if (id)
        resolve_id_from_reply(c, w->tried, *p, *n);
    if (nothing && has_special_id(c, w->tried, '+')) /* the stream is empty: wait for any entry */
        c->py_argv[id_arg_index(w, w->tried)] = (nd_arg){(const uint8_t *)"0", 1};
    if (error && error_fails_command(w, *p, *n))
        return false;
    if (!error && !nothing) {
        memcpy(bytes_reserve(&w->parts, *n - PART_HEAD), *p + PART_HEAD, *n - PART_HEAD);
        w->parts.len += *n - PART_HEAD;
        w->parts_n++;
        w->consumed |= reads_new_entries(c, w->tried);
    }
    if (w->unseen || (!w->parts_n && !w->over)) {
        w->tries = false;
        for (uint32_t i = w->first; !w->unseen && i < w->end; i++)
            send_queue_operation(e, c, WAIT_QUEUE_RETRY, i);
        list_push(&e->blocking->ready, c->idx);
        return true;
    }
    nd_reply *to = &e->blocking->joined;
    to->len = 0;
    to->resp = c->resp;
    if (w->parts_n)
        merge_stream_replies(c, to);
    else
        nd_reply_nil_array(to);
    *p = to->buf;
    *n = to->len;
    return false;
}

/* Like collect_stream_reply, also for the streams that were read together. */
static bool collect_stream_replies(nd_engine *e, conn *c, const uint8_t **p, size_t *n)
{
    waiting *w = c->waiting;
    const uint32_t count = w->together.n;
    if (count == 0)
        return collect_stream_reply(e, c, p, n);
    w->together.n = 0;
    bool waits = **p != '-'; /* after an error, any of the streams may have delivered entries */
    const uint8_t *next = *p + 1;
    for (uint32_t i = 0; waits && i < count; i++) {
        *n = get32(next);
        *p = next + 4;
        next = *p + *n;
        w->tried = w->together.v[i];
        waits = collect_stream_reply(e, c, p, n);
    }
    return waits;
}

/* Forgets what is known about key `i`. Until its worker answers, no key is tried, and the reply cannot be nil. */
static void reset_key_state(nd_engine *e, conn *c, uint32_t i)
{
    (void)e;
    uint8_t *state = &c->waiting->state[i - c->waiting->first];
    c->waiting->asked += *state != ASKED;
    *state = ASKED;
}

static void ask_again(nd_engine *e, conn *c, uint32_t i)
{
    reset_key_state(e, c, i);
    send_queue_operation(e, c, WAIT_QUEUE_ASK_AGAIN, i);
}

bool blocking_keeps_waiting(nd_engine *e, conn *c, const uint8_t **p, size_t *n)
{
    waiting *w = c->waiting;
    if (!w)
        return false;
    const bool blocked = w->type == WAIT_QUEUE_STREAM && !w->unseen; /* XREAD stays blocked if its key changes type */
    if (w->unseen && collect_stream_replies(e, c, p, n)) {
        if (w->unseen && DISTURBS("blocked-client-asks-again"))
            ask_again(e, c, w->tried);
        return true;
    }
    const bool pops = !(w->type & WAIT_QUEUE_STREAM);
    /* An attempt may find that the group has no leader at all. The client then waits for one, but not for a repair. */
    const bool has_no_leader =
        !w->over && !w->unseen && conn_forwards_commands(e, c) && has_error_code(*p, *n, NO_LEADER_ERROR);
    const bool nothing =
        has_no_leader || is_nil_reply(*p, *n) || ((blocked || w->is_recheck) && has_error_code(*p, *n, "-WRONGTYPE"));
    const bool may_have_data = pops && has_no_leader && !w->is_recheck;
    if (pops && nothing && w->state[w->end - 1 - w->first] == READY && DISTURBS("blocked-client-asks-again"))
        ask_again(e, c, w->end - 1);
    const bool has_untried_key = pops && (w->asked || has_ready_key(w));
    if (nothing && (!w->over || w->is_recheck || has_untried_key)) {
        w->tries = false;
        if (may_have_data)
            ask_again(e, c, w->tried);
        else if (!w->over)
            send_queue_operation(e, c, WAIT_QUEUE_RETRY, w->tried);
        list_push(&e->blocking->ready, c->idx);
        return true;
    }
    blocking_end(e, c);
    if (nothing) {
        *p = (const uint8_t *)(c->resp == 2 ? "*-1\r\n" : "_\r\n");
        *n = strlen((const char *)*p);
    }
    return false;
}

/* Returns the command's arguments with only one of its keys and, for a stream, that key's id. The caller frees them. */
static nd_arg *arguments_for_key(const conn *c, uint32_t key, uint32_t *count)
{
    const waiting *w = c->waiting;
    const uint32_t end = w->type & WAIT_QUEUE_STREAM ? c->py_argc : w->end;
    uint32_t argc = 0;
    nd_arg *argv = malloc((c->py_argc + 1) * sizeof *argv);
    ND_ASSERT(argv);
    for (uint32_t i = 0; i < c->py_argc; i++)
        if (i < w->first || i >= end || i == key || i == id_arg_index(w, key))
            argv[argc++] = c->py_argv[i];
    *count = argc;
    return argv;
}

static void read_ready_streams_together(nd_engine *e, conn *c)
{
    waiting *w = c->waiting;
    bytes commands = {0};
    for (uint32_t i = w->first, argc; i < w->end && w->together.n < ND_VSHARDS; i++) {
        if (!should_try_key(w, i))
            continue;
        nd_arg *argv = arguments_for_key(c, i, &argc);
        log_encode(&commands, w->row->id, (uint16_t)nd_vshard_of_key(&c->py_argv[i]), argv, argc);
        free(argv);
        w->state[i - w->first] = QUIET;
        list_push(&w->together, i);
    }
    w->tries = true;
    const nd_arg all = bytes_view(&commands);
    e->blocking->send_each(e, c, &all);
    free(commands.p);
}

static void try_command_on_key(nd_engine *e, conn *c, uint32_t key)
{
    const nd_cmdrow *row = c->waiting->row;
    uint32_t argc;
    nd_arg *argv = arguments_for_key(c, key, &argc);
    if (row->key_count)
        argv[row->key_count] = (nd_arg){(const uint8_t *)"1", 1};
    if (has_special_id(c, key, '$')) {
        row = e->blocking->last_id_row;
        argv[1] = c->py_argv[key];
        argc = 2;
    }
    MARK("blocked-client-tries");
    bool taken = e->blocking->keyed(e, c, row, argv, argc);
    ND_ASSERT(taken); /* a command that is already kept is never put back */
    free(argv);
    if (c->waiting && c->waiting->tries && c->head == c->tail) { /* it was answered without a reply slot */
        blocking_end(e, c);
        c->solo = SOLO_NONE;
        conn_resume(e, c);
    }
}

/* Ends the wait of a client that will get no reply, and drops its later commands. */
static void abandon_wait(nd_engine *e, conn *c)
{
    blocking_end(e, c);
    c->solo = SOLO_NONE;
    c->closing = true;
    conn_schedule_flush(e, c);
}

/* Ends the wait, and returns true, if the connection is closing or its user may no longer run the command. */
static bool unblock_if_forbidden(nd_engine *e, conn *c)
{
    char error[ACCESS_ERROR_BYTES];
    c->waiting->unchecked = false;
    if (c->closing && c->waiting->consumed)
        stop_waiting(e, c, NULL);
    else if (c->closing)
        abandon_wait(e, c);
    else if (!c->unrestricted && access_refuses_command(e, c, c->waiting->row, c->py_argv, c->py_argc, error))
        stop_waiting(e, c, error);
    else
        return false;
    return true;
}

static void try_first_ready_key(nd_engine *e, conn *c)
{
    waiting *w = c->waiting;
    if (w->tries || (w->unchecked && unblock_if_forbidden(e, c)))
        return;
    if (w->asked && w->over && w->heap_at == NO_HEAP) {
        await_answers(e, w);
        arm_timer(e);
    }
    if (w->asked)
        return;
    if (w->consumed && w->unseen > 1 && conn_forwards_commands(e, c)) {
        read_ready_streams_together(e, c);
        return;
    }
    for (uint32_t i = w->first; i < w->end; i++) {
        if (!should_try_key(w, i))
            continue;
        w->is_recheck = w->state[i - w->first] == RECHECK;
        w->state[i - w->first] = QUIET;
        w->tries = true;
        w->tried = i;
        try_command_on_key(e, c, i);
        return;
    }
    if (w->over) {
        heap_remove(e->blocking, w);
        stop_waiting(e, c, NULL);
        return;
    }
    if (c->gone) {
        abandon_wait(e, c);
    } else if (!c->watch_gone) { /* the client really blocks, so watch for a hang-up */
        c->watch_gone = true;
        conn_update_epoll(e, c);
    }
}

void blocking_serve_ready(nd_engine *e)
{
    blocking *b = e->blocking;
    while (blocking_has_work(b) && !e->fatal) {
        wait_queue_check_changed(e);
        for (uint32_t i = 0; i < b->ready.n; i++) {
            conn *c = e->conns[b->ready.v[i]];
            if (c && c->waiting)
                try_first_ready_key(e, c);
        }
        b->ready.n = 0;
    }
}

/* ---- other workers ---- */

/* Sends the bytes to a worker, or keeps them if its ring is full. If the worker is down they are dropped, and the
 * clients join the queues of its successor. */
static void push_to_ring(nd_engine *e, uint32_t worker, uint8_t type, bytes *b)
{
    nd_arg part = {b->p, (uint32_t)b->len};
    if (b->len && nd_ringset_push(e->rings, worker + 1, type, 0, &part, 1) != 0)
        b->len = 0;
}

void blocking_send_to_worker(nd_engine *e, uint32_t worker)
{
    push_to_ring(e, worker, MSG_LINE, &e->blocking->peers[worker].lines);
    push_to_ring(e, worker, MSG_READY, &e->blocking->peers[worker].ready);
}

static bool receive_queue_operations(nd_engine *e, uint32_t worker, const uint8_t *p, size_t n)
{
    while (n >= LINE_BYTES && n - LINE_BYTES >= (uint64_t)get32(p + 24) + get32(p + 28) && p[0] >= WAIT_QUEUE_JOIN &&
           p[0] <= WAIT_QUEUE_ASK_AGAIN) {
        nd_arg key = {p + LINE_BYTES, get32(p + 24)}, group = {key.ptr + key.len, get32(p + 28)};
        uint32_t vshard = get16(p + 2);
        waiter who = {.conn = get32(p + 4),
                      .gen = get32(p + 8),
                      .number = get32(p + 12),
                      .src = (uint16_t)(worker + 1),
                      .since_us = get64(p + 16)};
        if (vshard >= e->vshard_first && vshard <= e->vshard_last) /* else the sender's routes were stale */
            wait_queue_apply_operation(e, p[0], p[1], vshard, &who, &key, &group);
        p += LINE_BYTES + key.len + group.len;
        n -= LINE_BYTES + key.len + group.len;
    }
    return n == 0;
}

static bool receive_wakeups(nd_engine *e, const uint8_t *p, size_t n)
{
    for (size_t size; n >= READY_BYTES; p += size, n -= size) {
        size = READY_BYTES + (p[12] == TELLS_END ? sizeof(stream_id) : 0);
        if (n < size)
            return false;
        conn *c = find_blocked_conn(e, get32(p), get32(p + 4));
        uint32_t number = get32(p + 8);
        const bool is_for_earlier_command = !c || c->waiting->since_us != get64(p + 14);
        if (is_for_earlier_command || number < c->waiting->first || number >= c->waiting->end)
            continue;
        if (p[12] == TELLS_END)
            resolve_last_id(c, number, *(stream_id *)memcpy(&(stream_id){0}, p + READY_BYTES, sizeof(stream_id)));
        else
            record_key_readiness(e, c, number, p[12], p[13]);
        if (!p[12] && c->waiting->type != WAIT_QUEUE_STREAM) /* peers_flush sends this turn's commands first */
            send_queue_operation(e, c, WAIT_QUEUE_CONFIRM, number);
    }
    return n == 0;
}

bool blocking_receive_from_worker(nd_engine *e, uint32_t worker, uint8_t type, const uint8_t *p, size_t n)
{
    return type == MSG_LINE ? receive_queue_operations(e, worker, p, n) : receive_wakeups(e, p, n);
}

/* Calls fn for each key at that worker on which a local client is blocked. */
static void each_blocked_key_at(nd_engine *e, uint32_t worker, void (*fn)(nd_engine *e, conn *c, uint32_t i))
{
    for (uint32_t k = 0; k < e->cfg.connections_max && e->blocking->clients; k++) {
        conn *c = e->conns[k];
        for (uint32_t i = c && c->waiting ? c->waiting->first : UINT32_MAX; c && c->waiting && i < c->waiting->end; i++)
            if (nd_routing_table_lookup(e->page, nd_vshard_of_key(&c->py_argv[i])).here == worker + 1)
                fn(e, c, i);
    }
}

static void rejoin_queue(nd_engine *e, conn *c, uint32_t i) { send_queue_operation(e, c, WAIT_QUEUE_JOIN, i); }

void blocking_peer_died(nd_engine *e, uint32_t worker)
{
    e->blocking->peers[worker].lines.len = e->blocking->peers[worker].ready.len = 0;
    each_blocked_key_at(e, worker, reset_key_state);
    wait_queue_peer_died(e, worker);
}

void blocking_peer_started(nd_engine *e, uint32_t worker) { each_blocked_key_at(e, worker, rejoin_queue); }

/* ---- setup and cleanup ---- */

int blocking_init(nd_engine *e)
{
    blocking *b = e->blocking;
    struct epoll_event ev = {.events = EPOLLIN, .data.u32 = BLOCKING_TIMER};
    e->m->clients_blocked = 0; /* the previous process's clients are gone */
    b->timer_fd = timerfd_create(CLOCK_BOOTTIME, TFD_NONBLOCK | TFD_CLOEXEC);
    return b->timer_fd < 0 || epoll_ctl(e->epoll_fd, EPOLL_CTL_ADD, b->timer_fd, &ev) < 0 ? -errno : 0;
}

void blocking_free(nd_engine *e)
{
    blocking *b = e->blocking;
    wait_queue_free(e);
    nd_reply_free(&b->joined);
    free(b->ready.v);
    free(b->heap);
    for (uint32_t w = 0; w < e->cfg.workers; w++) {
        free(e->blocking->peers[w].lines.p);
        free(e->blocking->peers[w].ready.p);
    }
    if (b->timer_fd > 0)
        close(b->timer_fd);
}
