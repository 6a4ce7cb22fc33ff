/* test_wake.c: a worker's wake-up in C, with a disk, one client, and a carrier that notes what members are sent. What leaves rests on
 * records that are durable.
 */
#include "worker_kit.h"
#include "base/timer.h"
#include "groups/raft_bundle.h"
#include "groups/queues/forward.h"
#include "groups/replica.h"
#include "net/frame.h"
#include "turn/wake.h"

#define MEMBER 2u
#define CONN 7u
#define TIME_MS (now_us / 1000)

typedef struct stage {
    worker ws[WORKERS];
    uint32_t group;
    char dir[32];
    nd_walio *io;
    nd_wal_index *wal_index;
    nd_fast_path *steady;
    nd_wake *wake;
    uint64_t last[ND_GROUPS_MAX], terms[ND_GROUPS_MAX], ends[ND_GROUPS_MAX];
    nd_carrier carrier;
    nd_lane lane;
} stage;

static nd_quic_event coming;
static nd_fast_path_msg told[8];        /* the messages that left */
static uint32_t told_n, mail_n, sent_n; /* mail: of other types */

static int read_one(nd_quic *endpoint, nd_quic_event *events, uint32_t max)
{
    events[0] = coming;
    coming = (nd_quic_event){0};
    return events[0].kind != 0;
}

/* Head and body of a frame come one after the other. */
static int64_t note(nd_quic *endpoint, uint32_t conn, uint32_t stream, const uint8_t *data, uint32_t len, int borrowed)
{
    static uint32_t type, body;
    uint32_t entries;
    ND_ASSERT(conn == CONN);
    if (!body) {
        ND_ASSERT(len == ND_FRAME_HEADER_BYTES && data[6] == ND_FRAME_ONEWAY && data[7] == stream);
        type = data[4];
        memcpy(&body, data, 4);
        return len;
    }
    ND_ASSERT(len == body);
    body = 0;
    if (type != ND_FRAME_BUNDLE) {
        mail_n++;
        return len;
    }
    const int64_t n = nd_raft_bundle_check(data, len, &entries);
    ND_ASSERT(n > 0 && told_n + n <= 8);
    memcpy(told + told_n, data + 8, (size_t)n * sizeof *told);
    told_n += (uint32_t)n;
    return len;
}

static uint64_t count_sends(nd_quic *endpoint)
{
    sent_n++;
    return UINT64_MAX;
}

/* Opens a worker whose group has one applied entry. The log is not lent yet. */
static void open_stage(stage *s)
{
    nd_arg key = {(const uint8_t *)key_of(0, 1), (uint32_t)strlen(key_of(0, 1))};
    nd_wal_rec first = {.type = ND_WAL_ENTRY, .kind = ND_WAL_NOOP, .term = 1, .index = 1};
    nd_fast_path_limits limits = {1 << 20, 32 << 20, 64 << 20, ND_FAST_PATH_FLIGHTS, 1000000, 50000};
    memset(s, 0, sizeof *s);
    start_both(s->ws);
    nd_engine *e = s->ws[0].engine;
    first.group = s->group = nd_vshard_of_key(&key) * GROUPS / ND_VSHARDS;
    nd_engine_applied_set(e, s->group, 1, 1);
    strcpy(s->dir, "/tmp/nd_wake_XXXXXX");
    ND_ASSERT(mkdtemp(s->dir) != NULL);
    nd_walio_cfg io = {.dir = s->dir,
                       .backend = ND_WALIO_THREAD,
                       .log_id = 5,
                       .oldest_segment = 1,
                       .next_segment = 1,
                       .next_sequence = 1,
                       .first_segment_bytes = 1 << 20,
                       .segment_bytes = 1 << 20,
                       .buffer_bytes = 8192};
    ND_ASSERT(nd_walio_open(&io, &s->io) == 0);
    s->wal_index = nd_wal_index_new();
    ND_ASSERT(nd_wal_index_add_append(s->wal_index, &first, 1, 1, 4096, s->last) == 0);
    s->steady = nd_fast_path_new(&limits);
    s->carrier = (nd_carrier){(nd_quic *)s, read_one, note, count_sends, .armed = UINT64_MAX, .own = UINT64_MAX};
    s->carrier.timer = nd_timer_open();
    s->wake = nd_wake_new(e, s->steady, s->io, s->wal_index, s->last);
    told_n = mail_n = 0;
}

/* The groups have no other members. */
static void start_alone(stage *s)
{
    open_stage(s);
    s->terms[s->group] = s->ends[s->group] = 1;
    nd_wake_lend_log(s->wake, &(nd_wake_log){.segment = nd_walio_segment(s->io), .terms = s->terms, .ends = s->ends});
}

/* The group has one entry, which everybody has. leads: it is led here, else by the member. */
static void start(stage *s, bool leads)
{
    nd_fast_path_state state = {
        .leads = leads, .term = 1, .replica = 1, .last = 1, .durable = 1, .commit = 1, .delivered = 1};
    open_stage(s);
    state.group = s->group;
    nd_engine_set_replicated(s->ws[0].engine, s->group, 1);
    nd_engine_set_role(s->ws[0].engine, s->group, leads, leads ? UINT64_MAX : 0, 1, leads ? 1 : MEMBER);
    if (leads) {
        state.members_n = 1;
        state.members[0] = (nd_fast_path_member){.node = MEMBER,
                                                 .reachable = 1,
                                                 .votes = 1,
                                                 .replica = 2,
                                                 .match = 1,
                                                 .acked = 1,
                                                 .next = 2,
                                                 .commit_sent = 1};
    } else {
        state.leader = MEMBER;
        state.leader_replica = 2;
    }
    nd_fast_path_adopt_group(s->steady, &state, NULL);
    s->lane = (nd_lane){.conn = CONN, .room = {1 << 18, 1 << 20, 1 << 20}};
    nd_wake_set_transport(s->wake, &s->carrier);
    nd_wake_set_lane(s->wake, MEMBER, &s->lane);
    nd_wake_lend_log(s->wake, &(nd_wake_log){.turn = 1, .flying = 1, .durable = 1, .segment = nd_walio_segment(s->io)});
}

static void end(stage *s)
{
    char command[64];
    nd_wake_free(s->wake);
    nd_fast_path_free(s->steady);
    nd_wal_index_free(s->wal_index);
    nd_walio_close(s->io);
    close(s->carrier.timer);
    end_both(s->ws);
    snprintf(command, sizeof command, "rm -r '%s'", s->dir);
    ND_ASSERT(system(command) == 0);
}

static int wake(stage *s, uint32_t what)
{
    const int bits = nd_wake_run(s->wake, what, now_us, TIME_MS);
    ND_ASSERT(bits >= 0);
    return bits & ~255; /* without those of ND_TURN_ */
}

/* Turns until the append is durable, and the first turn that knows it; its descriptor may wake for other things. */
static int see_it_durable(stage *s)
{
    struct pollfd p = {.fd = nd_walio_fd(s->io), .events = POLLIN};
    int bits = 0;
    while (nd_wake_busy(s->wake)) {
        ND_ASSERT(poll(&p, 1, 60000) == 1);
        bits = wake(s, ND_WAKE_DISK);
    }
    return bits;
}

/* A frame with a body of len bytes comes from the member. */
static int hear_frame(stage *s, uint32_t type, uint32_t stream, uint8_t *frame, uint32_t len)
{
    memcpy(frame, &len, 4);
    memcpy(frame + 4, &type, 2);
    frame[6] = ND_FRAME_ONEWAY;
    frame[7] = (uint8_t)stream;
    coming = (nd_quic_event){CONN, ND_QUIC_FRAMES, stream, ND_FRAME_HEADER_BYTES + len, frame, 0};
    return wake(s, ND_WAKE_LANES);
}

/* One with one message of a group. */
static int hear(stage *s, uint32_t type, nd_fast_path_msg m, const char *entry)
{
    uint8_t frame[512] = {0};
    uint32_t one = 1, len = 8 + sizeof m, size = entry ? (uint32_t)strlen(entry) : 0, kind = ND_WAL_DATA;
    m.group = s->group;
    m.sender_replica = 2;
    m.receiver_replica = m.term = 1;
    memcpy(frame + ND_FRAME_HEADER_BYTES, &one, 4);
    memcpy(frame + ND_FRAME_HEADER_BYTES + 8, &m, sizeof m);
    if (entry) {
        memcpy(frame + ND_FRAME_HEADER_BYTES + len, &size, 4);
        memcpy(frame + ND_FRAME_HEADER_BYTES + len + 4, &kind, 4);
        memcpy(frame + ND_FRAME_HEADER_BYTES + len + 8, entry, size);
        len += 8 + size;
    }
    return hear_frame(s, type, 1, frame, len);
}

static void a_member_answers_once_the_entry_is_durable(void)
{
    static stage s;
    const nd_fast_path_msg append = {
        .kind = ND_FAST_PATH_APPEND, .entries = 1, .request = 1, .prev = 1, .last = 2, .commit = 1};
    start(&s, false);
    ND_ASSERT(hear(&s, ND_FRAME_BUNDLE, append, "an entry") == 0);
    ND_ASSERT(nd_wake_busy(s.wake) && told_n == 0);
    see_it_durable(&s);
    ND_ASSERT(told_n == 1 && told[0].kind == ND_FAST_PATH_ANSWER && told[0].last == 2);
    end(&s);
}

static void a_client_is_answered_once_a_majority_has_the_entry(void)
{
    static stage s;
    start(&s, true);
    client c = connect_to(&s.ws[0]);
    say(&c, "set", key_of(0, 1), "value", 5);
    while (!nd_wake_busy(s.wake)) {
        client_io(&c);
        wake(&s, ND_WAKE_CLIENTS);
    }
    ND_ASSERT(told_n == 1 && told[0].kind == ND_FAST_PATH_APPEND && told[0].last == 2);
    see_it_durable(&s);
    ND_ASSERT(nd_fast_path_get_state(s.steady, s.group)->durable == 2 &&
              nd_fast_path_get_state(s.steady, s.group)->commit == 1);
    const nd_fast_path_msg answer = {.kind = ND_FAST_PATH_ANSWER, .request = told[0].request, .last = 2};
    ND_ASSERT(hear(&s, ND_FRAME_BUNDLE, answer, NULL) & ND_WAKE_COMMITTED);
    struct pollfd p = {.fd = c.fd, .events = POLLIN};
    ND_ASSERT(poll(&p, 1, 60000) == 1);
    client_io(&c);
    ND_ASSERT(c.in_len == 5 && memcmp(c.in, "+OK\r\n", 5) == 0);
    client_end(&c);
    end(&s);
}

/* Turns until the client's request has started an append, or has been left for Python. Returns the last turn's bits. */
static int serve_request(stage *s, client *c)
{
    int bits = 0;
    while (!nd_wake_busy(s->wake) && !(bits & ND_WAKE_BACK)) {
        client_io(c);
        bits = wake(s, ND_WAKE_CLIENTS);
    }
    return bits;
}

static void expect_reply(client *c, const char *reply)
{
    struct pollfd p = {.fd = c->fd, .events = POLLIN};
    while (c->in_len < strlen(reply)) {
        ND_ASSERT(poll(&p, 1, 60000) == 1);
        client_io(c);
    }
    ND_ASSERT(c->in_len == strlen(reply) && memcmp(c->in, reply, c->in_len) == 0);
}

static void a_single_node_replies_once_the_entry_is_durable(void)
{
    static stage s;
    start_alone(&s);
    client c = connect_to(&s.ws[0]);
    say(&c, "set", key_of(0, 1), "value", 5);
    ND_ASSERT(serve_request(&s, &c) == 0 && s.ends[s.group] == 2 && s.last[s.group] == 2);
    ND_ASSERT(wake(&s, ND_WAKE_CLIENTS) == 0 && nd_engine_applied_index(s.ws[0].engine, s.group) == 1);
    client_io(&c);
    ND_ASSERT(c.in_len == 0);
    ND_ASSERT(see_it_durable(&s) == ND_WAKE_COMMITTED);
    expect_reply(&c, "+OK\r\n");
    client_end(&c);
    end(&s);
}

/* Python may take the log back while an append is in flight, and lend it again before the append ends. */
static void an_append_in_flight_changes_hands(void)
{
    static stage s;
    nd_wake_log log;
    start_alone(&s);
    client c = connect_to(&s.ws[0]);
    say(&c, "set", key_of(0, 1), "value", 5);
    serve_request(&s, &c);
    nd_wake_reclaim_log(s.wake, &log);
    ND_ASSERT(log.busy && log.proposed == 1 && nd_engine_sealed_records(s.ws[0].engine)->index == 2);
    nd_wake_lend_log(s.wake, &log);
    see_it_durable(&s);
    expect_reply(&c, "+OK\r\n");
    client_end(&c);
    end(&s);
}

/* A busy follower nearly always has entries that wait for the next append. */
static void waiting_records_change_hands(void)
{
    static stage s;
    nd_wake_log log;
    nd_fast_path_msg append = {.kind = ND_FAST_PATH_APPEND, .entries = 1, .request = 1, .prev = 1, .last = 2};
    start(&s, false);
    hear(&s, ND_FRAME_BUNDLE, append, "in flight");
    append.request++, append.prev++, append.last++;
    hear(&s, ND_FRAME_BUNDLE, append, "waiting");
    nd_wake_reclaim_log(s.wake, &log);
    ND_ASSERT(log.busy && log.n == 1);
    nd_wake_lend_log(s.wake, &log);
    see_it_durable(&s);
    ND_ASSERT(s.last[s.group] == 3 && told[told_n - 1].last == 3);
    end(&s);
}

static void records_that_need_several_appends_are_left_for_python(void)
{
    static stage s;
    static char value[1 << 20];
    nd_wake_log log;
    start_alone(&s);
    client c = connect_to(&s.ws[0]);
    say(&c, "set", key_of(0, 1), value, sizeof value);
    ND_ASSERT(serve_request(&s, &c) == ND_WAKE_BACK);
    nd_wake_reclaim_log(s.wake, &log);
    ND_ASSERT(!log.busy && log.proposed == 1 && s.ends[s.group] == 2 && s.last[s.group] == 1);
    client_end(&c);
    end(&s);
}

static void send_script(client *c)
{
    char text[256];
    const char *script = "return redis.call('incr', KEYS[1])", *key = key_of(0, 1);
    snprintf(text, sizeof text, "*4\r\n$4\r\neval\r\n$%zu\r\n%s\r\n$1\r\n1\r\n$%zu\r\n%s\r\n", strlen(script), script,
             strlen(key), key);
    say_raw(c, text);
}

static void a_script_needs_no_python(void)
{
    static stage s;
    for (int alone = 0; alone < 2; alone++) {
        if (alone)
            start_alone(&s);
        else
            start(&s, true);
        client c = connect_to(&s.ws[0]);
        send_script(&c);
        ND_ASSERT(serve_request(&s, &c) == 0 && s.last[s.group] == 2);
        see_it_durable(&s);
        const nd_fast_path_msg answer = {.kind = ND_FAST_PATH_ANSWER, .request = told[0].request, .last = 2};
        if (!alone)
            ND_ASSERT(hear(&s, ND_FRAME_BUNDLE, answer, NULL) == ND_WAKE_COMMITTED);
        expect_reply(&c, ":1\r\n");
        client_end(&c);
        end(&s);
    }
}

/* The fast path would refuse the entry, and only Python can tell the client. */
static void a_script_is_left_for_python_while_it_runs_a_led_group(void)
{
    static stage s;
    start(&s, true);
    nd_fast_path_release(s.steady, s.group);
    client c = connect_to(&s.ws[0]);
    send_script(&c);
    ND_ASSERT(serve_request(&s, &c) == ND_WAKE_BACK && s.last[s.group] == 1);
    client_end(&c);
    end(&s);
}

/* The disk also tells that the next segment is there. */
static void an_idle_disk_wakes_nobody_twice(void)
{
    static stage s;
    start(&s, false);
    struct pollfd p = {.fd = nd_walio_fd(s.io), .events = POLLIN};
    ND_ASSERT(poll(&p, 1, 60000) == 1 && !nd_wake_busy(s.wake));
    wake(&s, ND_WAKE_DISK);
    ND_ASSERT(poll(&p, 1, 0) == 0);
    end(&s);
}

/* Frames of other types, messages that do not fit the log, and those that find no room. */
static void what_is_unusual_is_left_for_python(void)
{
    static stage s;
    nd_fast_path_msg append = {
        .kind = ND_FAST_PATH_APPEND, .entries = 1, .request = 1, .prev = 1, .last = 2, .commit = 1};
    nd_wake_message left;
    nd_wake_log log;
    uint32_t n;
    start(&s, false);
    ND_ASSERT(hear(&s, ND_FRAME_BUNDLE + 1, append, "other") & ND_WAKE_TOLD);
    ND_ASSERT(nd_wake_unhandled_events(s.wake, &n)->conn == CONN && n == 1 && !nd_wake_busy(s.wake));
    s.lane.begun = 1u << 1; /* the frame is the rest of a message */
    ND_ASSERT(hear(&s, ND_FRAME_BUNDLE, append, "rest") & ND_WAKE_TOLD);
    s.lane.begun = 0;
    append.prev = 2;
    append.last = 3;
    ND_ASSERT(hear(&s, ND_FRAME_BUNDLE, append, "a gap is before it") & ND_WAKE_LEFT);
    ND_ASSERT(nd_wake_next_unhandled(s.wake, &left) && left.came && left.numbers_n == 1 && left.numbers[0] == 0);
    ND_ASSERT(!nd_wake_next_unhandled(s.wake, &left));
    append.prev = 1;
    append.last = 2;
    s.lane.room[0] = 10;
    ND_ASSERT(hear(&s, ND_FRAME_BUNDLE, append, "an entry") == 0);
    ND_ASSERT(see_it_durable(&s) & ND_WAKE_LEFT);
    ND_ASSERT(nd_wake_next_unhandled(s.wake, &left) && !left.came && left.member == MEMBER && told_n == 0);
    ND_ASSERT(s.lane.room[0] == 0); /* what comes after it waits too */
    nd_wake_reclaim_log(s.wake, &log);
    ND_ASSERT(log.turn == log.durable && log.flying == log.durable && !log.busy && log.n == 0);
    end(&s);
}

/* A write that another node's client asked for, and its answer, by the same wake-ups. */
static void another_nodes_client_is_served(void)
{
    static stage s;
    uint8_t frame[512] = {0}, *p = frame + ND_FRAME_HEADER_BYTES;
    const char *const argv[] = {"set", key_of(0, 1), "value"};
    start(&s, true);
    nd_engine_set_remote_connected(s.ws[0].engine, MEMBER, 1);
    const nd_arg key = {(const uint8_t *)argv[1], (uint32_t)strlen(argv[1])};
    const uint32_t id = 9, vshard = nd_vshard_of_key(&key), argc = 3;
    const uint64_t term = 1;
    const uint16_t set = 2;
    memcpy(p, &id, 4);
    memcpy(p + 4, &vshard, 4);
    memcpy(p + 8, &term, 8);
    memcpy(p + 16, &set, 2);
    p[18] = 2;
    p += 20;
    memcpy(p, &argc, 4);
    p += 4;
    for (uint32_t i = 0; i < argc; i++) {
        const uint32_t n = (uint32_t)strlen(argv[i]);
        memcpy(p, &n, 4);
        memcpy(p + 4, argv[i], n);
        p += 4 + n;
    }
    ND_ASSERT(hear_frame(&s, ND_FRAME_COMMANDS, 2, frame, (uint32_t)(p - frame) - ND_FRAME_HEADER_BYTES) == 0);
    ND_ASSERT(told_n == 1 && told[0].kind == ND_FAST_PATH_APPEND && mail_n == 0);
    see_it_durable(&s);
    const nd_fast_path_msg answer = {.kind = ND_FAST_PATH_ANSWER, .request = told[0].request, .last = 2};
    hear(&s, ND_FRAME_BUNDLE, answer, NULL);
    ND_ASSERT(mail_n == 1);
    end(&s);
}

/* What was heard meanwhile is in the socket: sent before it is read, peers would be taken for dead. */
static void a_worker_that_stood_still_reads_before_it_sends(void)
{
    static stage s;
    start(&s, true);
    s.carrier.armed = 1;
    const uint32_t before = sent_n;
    wake(&s, ND_WAKE_CLIENTS);
    ND_ASSERT(sent_n == before && s.carrier.armed == 1);
    wake(&s, ND_WAKE_CLIENTS | ND_WAKE_LANES);
    ND_ASSERT(sent_n == before + 1 && s.carrier.armed > 1);
    end(&s);
}

typedef struct rest {
    uint32_t what;
    int32_t bits, calls;
} rest;

static void note_rest(void *owner, uint32_t what, int32_t bits)
{
    *(rest *)owner = (rest){what, bits, ((rest *)owner)->calls + 1};
}

/* The loop calls no Python for a wake-up of which nothing is left. */
static void only_what_is_left_is_told(void)
{
    static stage s;
    rest r = {0};
    nd_wake_log log;
    const int64_t boot_ms = (int64_t)(nd_clock_us() / 1000), wall_ms = (int64_t)(nd_clock_ns(CLOCK_REALTIME) / 1000000);
    nd_time time = {.own = wall_ms - boot_ms, .judged = wall_ms - boot_ms};
    start(&s, false);
    nd_wake_set_callback(s.wake, &time, note_rest, &r);
    ND_ASSERT(nd_wake_watch_fd(s.wake, nd_walio_fd(s.io), ND_WAKE_DISK) == 0);
    const nd_fast_path_msg append = {
        .kind = ND_FAST_PATH_APPEND, .entries = 1, .request = 1, .prev = 1, .last = 2, .commit = 1};
    hear(&s, ND_FRAME_BUNDLE, append, "an entry");
    for (struct pollfd p = {.fd = nd_engine_epoll_fd(s.ws[0].engine), .events = POLLIN}; nd_wake_busy(s.wake);) {
        ND_ASSERT(poll(&p, 1, 60000) == 1);
        nd_wake_on_readable(s.wake);
    }
    ND_ASSERT(told_n == 1 && told[0].last == 2 && !(r.bits & ~ND_TURN_MORE)); /* this engine has rings */
    r.calls = 0;
    time.own += 5000; /* the clock was set */
    nd_wake_on_readable(s.wake);
    ND_ASSERT(r.calls == 1 && r.bits == ND_WAKE_UNDONE);
    time.own -= 5000;
    nd_wake_reclaim_log(s.wake, &log);
    nd_wake_on_readable(s.wake);
    ND_ASSERT(r.calls == 2 && r.bits == ND_WAKE_UNDONE);
    end(&s);
}

int main(void)
{
    a_member_answers_once_the_entry_is_durable();
    a_client_is_answered_once_a_majority_has_the_entry();
    a_single_node_replies_once_the_entry_is_durable();
    an_append_in_flight_changes_hands();
    waiting_records_change_hands();
    records_that_need_several_appends_are_left_for_python();
    a_script_needs_no_python();
    a_script_is_left_for_python_while_it_runs_a_led_group();
    an_idle_disk_wakes_nobody_twice();
    another_nodes_client_is_served();
    what_is_unusual_is_left_for_python();
    a_worker_that_stood_still_reads_before_it_sends();
    only_what_is_left_is_told();
    return 0;
}
