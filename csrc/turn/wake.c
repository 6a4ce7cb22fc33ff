/* wake.c: see wake.h. */
#include "turn/wake.h"

#include <errno.h>
#include <string.h>
#include <sys/random.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include "engine/entry.h"
#include "engine/remotes.h"
#include "groups/apply.h"
#include "groups/log/batch.h"
#include "groups/vshard/follower_read.h"
#include "groups/queues/forward.h"
#include "groups/raft_bundle.h"
#include "groups/receive.h"
#include "groups/seal.h"
#include "groups/txn/execute.h"
#include "net/frame.h"
#include "turn/events.h"

#define EVENTS_MAX 1024
#define MESSAGES_MAX 256
#define SEEDS 32           /* drawn with one system call; getrandom gives up to 256 bytes whole */
#define BODY_BYTES 2097152 /* appends beyond it go into another frame */
#define SKEW_MS 500        /* maximum clock skew, as in hlc.py */
#define REPEAT_US 500      /* for so long, turns follow each other without returning to the event loop */

static const uint32_t FRAME_BYTES[] = {262144, 4194304, 4194304}; /* by class; what is larger travels in parts */

typedef struct kept { /* a received bundle, kept until its entries are written */
    struct kept *next;
    uint8_t body[];
} kept;

typedef struct member_lane {
    uint32_t member;
    nd_lane *lane;
} member_lane;

struct nd_wake {
    nd_engine *engine;
    nd_fast_path *fast_path;
    nd_walio *io;
    nd_wal_index *wal_index;
    uint64_t *last;
    nd_carrier *carrier;
    turn_events polled;
    nd_time *time;
    nd_wake_rest rest;
    void *owner;
    int reported_bits; /* the result bits for which `rest` is called */
    uint32_t watched;  /* the bits of the descriptors */
    bool lent;
    nd_wake_log log;
    uint32_t cap; /* capacity of log.recs */
    kept *kept;
    bytes out;       /* the frame being built */
    bool mail_waits; /* set by nd_wake_set_messages_queued */
    member_lane lanes[REMOTES_MAX];
    uint32_t lanes_n;
    nd_wake_message *left;
    uint32_t left_n, left_cap, left_at;
    uint32_t events_n, seeds_n;
    uint64_t seeds[SEEDS];
    nd_quic_event events[EVENTS_MAX];
    nd_commit commits[ND_GROUPS_MAX];
    nd_fast_path_msg messages[MESSAGES_MAX];
};

nd_wake *nd_wake_new(nd_engine *e, nd_fast_path *s, nd_walio *io, nd_wal_index *wal_index, uint64_t *last)
{
    nd_wake *w = calloc(1, sizeof *w);
    if (w && (w->polled.alarm_fd = timerfd_create(CLOCK_BOOTTIME, TFD_NONBLOCK | TFD_CLOEXEC)) < 0) {
        free(w);
        return NULL;
    }
    if (w) {
        w->engine = e;
        w->fast_path = s;
        w->io = io;
        w->wal_index = wal_index;
        w->last = last;
        nd_wake_report_commits(w, 1);
    }
    return w;
}

static void free_retained_bundles(nd_wake *w)
{
    for (kept *k = w->kept, *next; k; k = next) {
        next = k->next;
        free(k);
    }
    w->kept = NULL;
    w->log.n = 0;
}

static void free_unhandled_messages(nd_wake *w)
{
    for (uint32_t i = 0; i < w->left_n; i++) {
        free((void *)w->left[i].body);
        free((void *)w->left[i].numbers);
    }
    w->left_n = w->left_at = 0;
}

void nd_wake_free(nd_wake *w)
{
    if (!w)
        return;
    free_retained_bundles(w);
    free_unhandled_messages(w);
    free(w->left);
    free(w->log.recs);
    free(w->out.p);
    close(w->polled.alarm_fd);
    if (w->watched)
        w->engine->polled = NULL;
    free(w);
}

void nd_wake_set_transport(nd_wake *w, nd_carrier *carrier) { w->engine->carrier = w->carrier = carrier; }

void nd_wake_set_lane(nd_wake *w, uint32_t member, nd_lane *lane)
{
    remote *r = remote_find_or_add(w->engine, member);
    if (r)
        r->lane = lane;
    uint32_t at = 0;
    while (at < w->lanes_n && w->lanes[at].member != member)
        at++;
    if (!lane && at < w->lanes_n)
        w->lanes[at] = w->lanes[--w->lanes_n];
    if (!lane)
        return;
    ND_ASSERT(at < REMOTES_MAX);
    w->lanes_n += at == w->lanes_n;
    w->lanes[at] = (member_lane){member, lane};
}

void nd_wake_set_messages_queued(nd_wake *w, uint32_t waits) { w->mail_waits = waits != 0; }

/* ---- ownership of the log ---- */

static nd_wal_rec *reserve_records(nd_wake *w, uint32_t more)
{
    if (w->log.n + more > w->cap) {
        w->cap = 2 * (w->log.n + more) + 64;
        w->log.recs = realloc(w->log.recs, w->cap * sizeof *w->log.recs);
        ND_ASSERT(w->log.recs);
    }
    return w->log.recs + w->log.n;
}

void nd_wake_lend_log(nd_wake *w, const nd_wake_log *log)
{
    ND_ASSERT(!w->lent && (!log->n || (log->busy && !log->terms)));
    w->log.n = 0;
    if (log->n) /* they may be w->log.recs itself, and point into the retained bundles */
        memmove(reserve_records(w, log->n), log->recs, log->n * sizeof *log->recs);
    else
        free_retained_bundles(w);
    nd_wal_rec *recs = w->log.recs;
    w->log = *log;
    w->log.recs = recs;
    w->lent = true;
}

void nd_wake_reclaim_log(nd_wake *w, nd_wake_log *log)
{
    ND_ASSERT(w->lent);
    *log = w->log;
    w->lent = false;
}

/* ---- descriptors ---- */

int nd_wake_watch_fd(nd_wake *w, int fd, uint32_t what)
{
    if (!w->watched) {
        const int code = events_add_source(w->engine, w->polled.alarm_fd, ND_WAKE_CLIENTS, true);
        if (code < 0)
            return code;
    }
    w->watched |= what & ~ND_WAKE_EDGE;
    w->polled.interrupting |= what & ND_WAKE_DISK;
    w->engine->polled = &w->polled;
    return events_add_source(w->engine, fd, what & ~ND_WAKE_EDGE, what & (ND_WAKE_EDGE | ND_WAKE_BELL));
}

void nd_wake_set_callback(nd_wake *w, nd_time *time, nd_wake_rest rest, void *owner)
{
    w->time = time;
    w->rest = rest;
    w->owner = owner;
}

void nd_wake_report_commits(nd_wake *w, uint32_t commits)
{
    w->reported_bits = ~(ND_TURN_PROPOSE | (commits ? 0 : ND_WAKE_COMMITTED));
}

uint32_t nd_wake_wait(nd_wake *w, int timeout_ms)
{
    events_wait(w->engine, timeout_ms);
    const uint32_t ready = (w->polled.sources & (w->watched | ND_WAKE_CLIENTS)) | (w->polled.n ? ND_WAKE_CLIENTS : 0);
    w->polled.sources = 0;
    return ready;
}

int nd_wake_busy(const nd_wake *w) { return w->log.busy != 0; }

/* Returns the number of the turn whose records go into the next append. */
static uint64_t next_append_turn(nd_wake *w)
{
    if (w->log.turn == w->log.flying)
        w->log.turn++;
    return w->log.turn;
}

/* ---- what is left for Python ---- */

static void *copy_bytes(const void *p, size_t n)
{
    void *copy = malloc(n + 1);
    ND_ASSERT(copy);
    memcpy(copy, p, n);
    return copy;
}

static void leave_for_python(nd_wake *w, nd_wake_message m)
{
    if (w->left_n == w->left_cap) {
        w->left_cap = 2 * w->left_cap + 16;
        w->left = realloc(w->left, w->left_cap * sizeof *w->left);
        ND_ASSERT(w->left);
    }
    m.body = copy_bytes(m.body, m.len);
    m.numbers = copy_bytes(m.numbers ? m.numbers : (const uint32_t *)"", m.numbers_n * sizeof *m.numbers);
    w->left[w->left_n++] = m;
}

int nd_wake_next_unhandled(nd_wake *w, nd_wake_message *out)
{
    if (w->left_at == w->left_n)
        return 0;
    *out = w->left[w->left_at++];
    return 1;
}

const nd_quic_event *nd_wake_unhandled_events(const nd_wake *w, uint32_t *n)
{
    *n = w->events_n;
    return w->events;
}

/* ---- receiving ---- */

static const member_lane *find_lane(const nd_wake *w, uint32_t conn)
{
    for (uint32_t i = 0; i < w->lanes_n; i++)
        if (w->lanes[i].lane->conn == conn)
            return &w->lanes[i];
    return NULL;
}

/* Returns the ND_REMOTE_* kind of a frame with commands, replies or published messages, and 0 for other frames. */
static uint32_t remote_message_kind(uint32_t type, uint32_t stream)
{
    if (stream != 2)
        return 0;
    return type == ND_FRAME_COMMANDS   ? ND_REMOTE_COMMANDS
           : type == ND_FRAME_REPLIES  ? ND_REMOTE_REPLIES
           : type == ND_FRAME_MESSAGES ? ND_REMOTE_MESSAGES
                                       : 0;
}

/* Whether a whole frame begins here that is for the engine, or a bundle whose groups are all held. */
static bool can_handle_frame(const nd_wake *w, const uint8_t *p, uint64_t len, uint32_t stream)
{
    uint32_t entries, groups[ND_GROUPS_MAX];
    if (len < ND_FRAME_HEADER_BYTES || p[6] != ND_FRAME_ONEWAY || p[7] != stream || get64(p + 8) ||
        get32(p) > len - ND_FRAME_HEADER_BYTES || get32(p) > FRAME_BYTES[stream])
        return false;
    if (get16(p + 4) != ND_FRAME_BUNDLE)
        return remote_message_kind(get16(p + 4), stream) != 0;
    const uint8_t *body = p + ND_FRAME_HEADER_BYTES;
    return nd_raft_bundle_check(body, get32(p), &entries) >= 0 &&
           !nd_raft_bundle_slow_path_groups(w->fast_path, body, groups);
}

static void handle_raft_bundle(nd_wake *w, const member_lane *from, uint32_t stream, const uint8_t *body, uint32_t len,
                               uint64_t now_us)
{
    uint32_t entries, taken = 0;
    const int64_t n = nd_raft_bundle_check(body, len, &entries);
    if (entries) { /* the records point into it until they are written */
        kept *k = malloc(sizeof *k + len);
        ND_ASSERT(k);
        memcpy(k->body, body, len);
        k->next = w->kept;
        w->kept = k;
        body = k->body;
    }
    uint32_t *numbers = malloc(((size_t)n + 1) * sizeof *numbers);
    ND_ASSERT(numbers);
    uint32_t left =
        nd_raft_bundle_process(w->engine, w->fast_path, from->member, body, entries ? next_append_turn(w) : 0, now_us,
                               reserve_records(w, entries + 1), &taken, numbers);
    w->log.n += taken;
    if (left)
        leave_for_python(w, (nd_wake_message){.member = from->member,
                                              .stream = stream,
                                              .type = ND_FRAME_BUNDLE,
                                              .came = 1,
                                              .numbers = numbers,
                                              .numbers_n = left,
                                              .body = body,
                                              .len = len});
    free(numbers);
}

static void handle_remote_message(nd_wake *w, const member_lane *from, uint32_t type, const uint8_t *body, uint32_t len,
                                  uint64_t now_us, uint64_t stamp)
{
    if (nd_engine_remote_receive(w->engine, from->member, remote_message_kind(type, 2), body, len, now_us, stamp) < 0)
        leave_for_python(w,
                         (nd_wake_message){.member = from->member, .stream = 2, .type = type, .came = 1, .body = body});
}

/* Handles the event's frames and returns true, if C can handle them all. Otherwise it takes none, to keep their
 * order. */
static bool handle_frames(nd_wake *w, const nd_quic_event *event, uint64_t now_us, uint64_t stamp)
{
    const uint32_t stream = event->stream;
    const member_lane *from = event->kind == ND_QUIC_FRAMES && stream < 3 ? find_lane(w, event->conn) : NULL;
    if (!from || from->lane->begun & 1u << stream)
        return false;
    for (uint32_t at = 0; at < event->len; at += ND_FRAME_HEADER_BYTES + get32(event->data + at))
        if (!can_handle_frame(w, event->data + at, event->len - at, stream))
            return false;
    for (const uint8_t *p = event->data, *end = p + event->len; p < end; p += ND_FRAME_HEADER_BYTES + get32(p)) {
        if (get16(p + 4) == ND_FRAME_BUNDLE)
            handle_raft_bundle(w, from, stream, p + ND_FRAME_HEADER_BYTES, get32(p), now_us);
        else
            handle_remote_message(w, from, get16(p + 4), p + ND_FRAME_HEADER_BYTES, get32(p), now_us, stamp);
        w->carrier->frames_in++;
    }
    w->carrier->bytes_in += event->len;
    return true;
}

static int read_lanes(nd_wake *w, uint64_t now_us, uint64_t stamp)
{
    const int n = w->carrier->read(w->carrier->endpoint, w->events, EVENTS_MAX);
    for (int i = 0; i < n; i++)
        if (!handle_frames(w, &w->events[i], now_us, stamp))
            w->events[w->events_n++] = w->events[i];
    return n < 0 ? n : w->events_n || nd_carrier_deadline_passed(w->carrier) ? ND_WAKE_TOLD : 0;
}

/* ---- the log ---- */

/* Collects a finished append. The descriptor also signals new segments, so it must be read even while none is in
 * flight. */
static int reap_append(nd_wake *w)
{
    uint64_t sequence;
    const int code = nd_walio_reap(w->io, &sequence);
    if (code <= 0)
        return code;
    w->log.busy = 0;
    if (w->log.terms)
        return 0;
    w->log.durable = w->log.flying;
    nd_fast_path_mark_durable(w->fast_path, w->log.durable); /* the groups may now acknowledge the entries */
    return 0;
}

static bool is_log_clock_ahead(const nd_wake *w, uint64_t time_ms)
{
    return nd_engine_newest_timestamp(w->engine) >> 16 > time_ms + SKEW_MS;
}

/* Returns the timestamp for reads. It is at least that of the last write, unless the clock was set back. */
static uint64_t timestamp_for_reads(const nd_wake *w, uint64_t time_ms)
{
    const uint64_t newest = nd_engine_newest_timestamp(w->engine), stamp = time_ms << 16;
    return stamp > newest || is_log_clock_ahead(w, time_ms) ? stamp : newest;
}

/* Whether the replicated groups will accept everything that the engine seals now. */
static bool groups_have_room(nd_wake *w)
{
    const nd_engine *e = w->engine;
    for (uint32_t i = 0; i < e->open_groups.n; i++) {
        const group *g = &e->groups[e->open_groups.v[i]];
        uint64_t size = g->open ? g->open->entry.len : 0;
        for (const batch *b = g->sealed; b; b = b->next)
            size += b->entry.len;
        if (!nd_fast_path_can_propose_bytes(w->fast_path, e->open_groups.v[i], size, next_append_turn(w)))
            return false;
    }
    /* A script may write to any group that is led here, and its size is known only after it has run. */
    for (uint32_t i = 0; e->txns->first && i < e->groups_n; i++)
        if (e->groups[i].leads &&
            !nd_fast_path_can_propose_bytes(w->fast_path, i, ND_WAL_APPEND_BYTES_MAX, next_append_turn(w)))
            return false;
    return true;
}

static bool has_unproposed_writes(const nd_engine *e) { return e->open_groups.n || e->txns->first; }

/* Whether the waiting writes can be proposed here. Otherwise Python proposes them, and replies to those refused. */
static bool may_propose(nd_wake *w, uint64_t time_ms)
{
    return !is_log_clock_ahead(w, time_ms) && !nd_walio_nospace(w->io) && (w->log.terms || groups_have_room(w));
}

/* Runs the waiting scripts and turns the batches into nd_engine_sealed_records. Returns the number of records. */
static uint32_t seal_batches(nd_wake *w, uint64_t now_us, uint64_t time_ms)
{
    if (!w->seeds_n) {
        ND_ASSERT(getrandom(w->seeds, sizeof w->seeds, 0) == sizeof w->seeds);
        w->seeds_n = SEEDS;
    }
    const uint64_t next = nd_engine_newest_timestamp(w->engine) + 1,
                   stamp = time_ms << 16 > next ? time_ms << 16 : next;
    return (uint32_t)nd_engine_seal_batches(w->engine, stamp, w->seeds[--w->seeds_n], now_us, w->log.terms != NULL);
}

static int propose(nd_wake *w, uint64_t now_us, uint64_t time_ms)
{
    nd_engine *e = w->engine;
    uint32_t left[ND_GROUPS_MAX];
    if (!has_unproposed_writes(e))
        return 0;
    if (!may_propose(w, time_ms))
        return ND_WAKE_BACK;
    const uint32_t n = seal_batches(w, now_us, time_ms);
    if (!n)
        return 0;
    const uint32_t refused =
        nd_fast_path_propose(w->fast_path, nd_engine_sealed_records(e), n, next_append_turn(w), left);
    ND_ASSERT(!refused);
    memcpy(reserve_records(w, n), nd_engine_sealed_records(e), n * sizeof *w->log.recs);
    w->log.n += n;
    nd_engine_on_batches_proposed(e, n);
    return 0;
}

/* Submits the records as one append and sets `busy`, unless they do not fit into one. Returns bits, or -errno. */
static int submit_append(nd_wake *w, const nd_wal_rec *recs, uint32_t n)
{
    if (nd_wal_count_fitting_records(recs, n, nd_walio_append_bytes_max(w->io)) < n)
        return ND_WAKE_BACK;
    const int64_t sequence = nd_walio_append(w->io, recs, n, 1);
    if (sequence < 0)
        return (int)sequence;
    w->log.busy = 1;
    const uint64_t segment = nd_walio_segment(w->io);
    const int code = nd_wal_index_add_append(w->wal_index, recs, n, segment, nd_walio_append_off(w->io), w->last);
    ND_ASSERT(code == 0);
    return segment == w->log.segment ? 0 : ND_WAKE_BACK | ND_WAKE_CHECKPOINT; /* the previous segment is closed */
}

/* Writes the waiting records in one append. */
static int write_log(nd_wake *w, uint64_t now_us, uint64_t time_ms)
{
    int code = propose(w, now_us, time_ms);
    if (code || !w->log.n)
        return code;
    code = submit_append(w, w->log.recs, w->log.n);
    if (w->log.busy) {
        w->log.flying = w->log.turn;
        free_retained_bundles(w);
    }
    return code;
}

/* Like write_log, while every group is alone. Raft learns of the entries later (SingleMemberGroups.settle). */
static int write_log_unreplicated(nd_wake *w, uint64_t now_us, uint64_t time_ms)
{
    nd_engine *e = w->engine;
    if (!may_propose(w, time_ms))
        return ND_WAKE_BACK;
    const uint32_t n = w->log.proposed = seal_batches(w, now_us, time_ms);
    if (!n)
        return 0;
    nd_wal_assign_indexes(nd_engine_sealed_records(e), n, ND_GROUPS_MAX, w->log.terms, w->log.ends);
    const int code = submit_append(w, nd_engine_sealed_records(e), n);
    nd_engine_on_batches_proposed(e, n);
    return code;
}

/* Applies the first n of `commits`. Returns bits, or -errno. */
static int apply_commits(nd_wake *w, uint32_t n, uint64_t now_us)
{
    const int code = nd_engine_commit(w->engine, w->commits, n, now_us);
    if (code < 0)
        return code;
    return ND_WAKE_COMMITTED | (code & ND_TURN_STOPPED ? ND_TURN_STOPPED | ND_WAKE_BACK : 0) |
           (nd_store_wants_checkpoint(w->engine->store, 0) ? ND_WAKE_CHECKPOINT : 0);
}

static int poll_clients(nd_wake *w, uint32_t what, uint64_t now_us, uint64_t time_ms)
{
    /* A reply may have freed a slot, whose waiting commands should not miss the next append. */
    if (!(what & (ND_WAKE_CLIENTS | ND_WAKE_BELL)) && !w->engine->resume.n)
        return 0;
    return nd_engine_poll(w->engine, now_us, timestamp_for_reads(w, time_ms), 0); /* the bell need not be read */
}

/* ---- sending ---- */

/* Sends one frame. Returns false if the lane has no room, or the message is too large for a frame. */
static bool send_frame(nd_wake *w, nd_lane *lane, uint32_t type, uint32_t stream, const uint8_t *body, uint64_t len)
{
    uint8_t head[ND_FRAME_HEADER_BYTES] = {0};
    const int64_t size = (int64_t)(len + sizeof head);
    if (!lane)
        return false;
    if (!lane->conn || len > FRAME_BYTES[stream] || size > lane->room[stream]) {
        lane->room[stream] = 0; /* later frames must not overtake this one */
        return false;
    }
    put32(head, (uint32_t)len);
    put32(head + 4, type | ND_FRAME_ONEWAY << 16 | stream << 24);
    lane->room[stream] -= size;
    w->carrier->frames_out++;
    w->carrier->bytes_out += (uint64_t)size;
    (void)w->carrier->write(w->carrier->endpoint, lane->conn, stream, head, sizeof head, 0);
    (void)w->carrier->write(w->carrier->endpoint, lane->conn, stream, body, (uint32_t)len, 0);
    return true;
}

static void send_messages(nd_wake *w, const member_lane *to, uint32_t stream, const nd_fast_path_msg *messages,
                          uint32_t n)
{
    uint64_t len;
    for (uint32_t fit; n; messages += fit, n -= fit) {
        fit = nd_raft_bundle_count_fitting(w->engine, messages, n, BODY_BYTES, &len);
        if (!fit) {
            fit = 1;
            to->lane->room[stream] = 0;
            leave_for_python(w, (nd_wake_message){.member = to->member,
                                                  .stream = stream,
                                                  .type = ND_FRAME_BUNDLE,
                                                  .alone = 1,
                                                  .body = (const uint8_t *)messages,
                                                  .len = sizeof *messages});
            continue;
        }
        w->out.len = 0;
        nd_raft_bundle_write(w->engine, messages, fit, bytes_reserve(&w->out, len));
        if (!send_frame(w, to->lane, ND_FRAME_BUNDLE, stream, w->out.p, len))
            leave_for_python(
                w, (nd_wake_message){
                       .member = to->member, .stream = stream, .type = ND_FRAME_BUNDLE, .body = w->out.p, .len = len});
    }
}

/* Sends forwarded commands, replies and published messages to other nodes. */
static void send_remote_messages(nd_wake *w)
{
    static const uint32_t types[] = {[ND_REMOTE_COMMANDS] = ND_FRAME_COMMANDS,
                                     [ND_REMOTE_REPLIES] = ND_FRAME_REPLIES,
                                     [ND_REMOTE_MESSAGES] = ND_FRAME_MESSAGES};
    nd_remote_out out;
    while (!w->mail_waits && nd_engine_next_outgoing_message(w->engine, &out)) {
        nd_lane *lane = NULL;
        for (uint32_t i = 0; i < w->lanes_n; i++)
            lane = w->lanes[i].member == out.member ? w->lanes[i].lane : lane;
        if (send_frame(w, lane, types[out.kind], 2, out.p, out.n))
            continue;
        leave_for_python(
            w,
            (nd_wake_message){.member = out.member, .stream = 2, .type = types[out.kind], .body = out.p, .len = out.n});
        w->mail_waits = true; /* until Python calls nd_wake_set_messages_queued */
    }
}

static void send_raft_messages(nd_wake *w, uint64_t now_us)
{
    if (w->engine->follower_reads->awaited)
        nd_fast_path_hurry_commit_notices(w->fast_path);
    w->engine->follower_reads->awaited = false;
    if (!nd_fast_path_has_work(w->fast_path))
        return;
    for (uint32_t i = 0; i < w->lanes_n; i++) {
        const member_lane *to = &w->lanes[i];
        for (uint32_t n = MESSAGES_MAX, answers; n == MESSAGES_MAX;) {
            n = nd_fast_path_next_messages(w->fast_path, to->member, now_us, w->messages, MESSAGES_MAX, &answers);
            send_messages(w, to, 0, w->messages, answers);
            send_messages(w, to, 1, w->messages + answers, n - answers);
        }
    }
    nd_fast_path_on_messages_sent(w->fast_path, now_us);
}

/* ---- a wake-up ---- */

/* Applies committed entries, reads clients, and appends waiting entries, until none are left. */
static int apply_and_append(nd_wake *w, uint32_t what, uint64_t now_us, uint64_t time_ms)
{
    int bits = 0, code = 0;
    uint32_t n;
    bool has_polled = false;
    do {
        n = nd_fast_path_take_committed_ranges(w->fast_path, w->commits);
        code = n ? apply_commits(w, n, now_us) : 0;
        if (code < 0)
            return code;
        bits |= code;
        if (!has_polled && (bits & ND_TURN_STOPPED)) /* Python must see to that group first */
            bits |= ND_TURN_MORE;
        else if (!has_polled && (code = poll_clients(w, what, now_us, time_ms)) < 0)
            return code;
        has_polled = true;
        code = w->log.busy || bits & ND_TURN_STOPPED ? 0 : write_log(w, now_us, time_ms);
        if (code < 0)
            return code;
        bits |= code;
    } while (n && !(bits & ND_WAKE_BACK));
    send_raft_messages(w, now_us);
    return bits;
}

/* Runs a turn while no group is replicated. Clients are read first, so that the next append includes their writes. */
static int run_unreplicated_turn(nd_wake *w, uint32_t what, uint64_t now_us, uint64_t time_ms)
{
    int bits = 0, code;
    ND_ASSERT(w->log.busy == (w->log.proposed != 0));
    if (what & ND_WAKE_DISK && (code = reap_append(w)) < 0)
        return code;
    if (w->log.proposed && !w->log.busy) {
        const uint32_t n = nd_wal_commit_ranges(nd_engine_sealed_records(w->engine), w->log.proposed, w->commits);
        w->log.proposed = 0;
        if ((bits = apply_commits(w, n, now_us)) < 0)
            return bits;
    }
    if ((code = poll_clients(w, what, now_us, time_ms)) < 0)
        return code;
    /* After a split, the child group has no term until Python has started it. */
    const bool writes = !w->log.busy && !(bits & ND_TURN_STOPPED) && has_unproposed_writes(w->engine);
    if (writes) /* so that the workers' appends overlap, and the disk can serve them with one flush */
        turn_send_forwarded_commands(w->engine);
    code = writes ? write_log_unreplicated(w, now_us, time_ms) : 0;
    return code < 0 ? code : bits | code | nd_engine_flush(w->engine, now_us);
}

int nd_wake_run(nd_wake *w, uint32_t what, uint64_t now_us, uint64_t time_ms)
{
    int bits = 0, code;
    ND_ASSERT(w->lent);
    if (w->log.terms)
        return run_unreplicated_turn(w, what, now_us, time_ms);
    free_unhandled_messages(w);
    w->events_n = 0;
    const bool lanes = w->carrier && w->carrier->endpoint;
    if (what & ND_WAKE_LANES && lanes) {
        if ((bits = read_lanes(w, now_us, timestamp_for_reads(w, time_ms))) < 0)
            return bits;
    }
    if (what & ND_WAKE_DISK && (code = reap_append(w)) < 0)
        return code;
    if ((code = apply_and_append(w, what, now_us, time_ms)) < 0)
        return code;
    bits |= code | nd_engine_flush(w->engine, now_us);
    if (bits & ND_TURN_REMOTE) {
        send_remote_messages(w);
        bits &= remote_has_outgoing_messages(w->engine) ? ~0 : ~ND_TURN_REMOTE;
    }
    bits |= w->left_n ? ND_WAKE_LEFT | ND_WAKE_BACK : 0;
    if (nd_engine_forwarding_resumed(w->engine))
        bits |= ND_TURN_MORE;
    if (bits & ND_WAKE_TOLD) /* Python sends after it has handled the events */
        return bits;
    if (lanes &&
        (what & ND_WAKE_LANES || !nd_carrier_timer_expired(w->carrier))) /* else the next run reads and sends */
        nd_carrier_arm_timer(w->carrier, w->carrier->send(w->carrier->endpoint));
    return bits;
}

/* Runs one turn or a few, and calls `rest` if work is left. Returns whether it did. */
static bool run_turns(nd_wake *w, uint32_t what)
{
    const uint64_t began_us = nd_clock_us();
    int bits;
    for (uint64_t now_us = began_us;;) {
        const int64_t wall_ms = (int64_t)(nd_clock_ns(CLOCK_REALTIME) / 1000000);
        const int64_t time_ms = w->lent ? nd_cluster_time_read(w->time, wall_ms, (int64_t)(now_us / 1000)) : -1;
        bits = time_ms < 0 ? ND_WAKE_UNDONE : nd_wake_run(w, what, now_us, (uint64_t)time_ms);
        /* Another worker's message often arrives during a turn, and Python would only schedule the next one. */
        if ((bits & w->reported_bits) != ND_TURN_MORE || nd_clock_us() - began_us >= REPEAT_US)
            break;
        what = nd_wake_wait(w, 0) | ND_WAKE_CLIENTS;
        now_us = nd_clock_us(); /* after the wait, or a turn could take an alarm whose time has not come for it */
    }
    w->polled.is_fresh = false;
    if ((bits & w->reported_bits) == ND_TURN_MORE && (w->watched & ND_WAKE_LOOP)) {
        w->polled.sources |= ND_WAKE_CLIENTS; /* loop.c waits next, and that wait returns at once */
        return false;
    }
    if (!(bits & w->reported_bits)) /* a negative error code has some of them too */
        return false;
    w->rest(w->owner, what, bits);
    return true;
}

bool nd_wake_run_ready(nd_wake *w, uint32_t ready)
{
    const bool called_python = (ready & ~ND_WAKE_LOOP) && run_turns(w, ready);
    w->polled.is_fresh = false;
    return called_python || (ready & ND_WAKE_LOOP);
}

void nd_wake_on_readable(nd_wake *w) { run_turns(w, nd_wake_wait(w, 0)); }
