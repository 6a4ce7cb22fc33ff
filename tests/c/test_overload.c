/* test_overload.c: workers that get more than they can take slow their clients down, and refuse nothing. */
#include "clients/budget.h"
#include "clients/cpu_lag.h"
#include "rounds_kit.h"

static void expect_only(worker *ws, client *c, const char *reply, uint32_t n)
{
    serve(ws, c, 1, n);
    if (c->in_len != n * strlen(reply))
        fprintf(stderr, "got %.*s\nnot %u times %s", (int)c->in_len, (const char *)c->in, n, reply);
    ND_ASSERT(c->in_len == n * strlen(reply));
    for (uint32_t i = 0; i < n; i++)
        ND_ASSERT(memcmp(c->in + i * strlen(reply), reply, strlen(reply)) == 0);
    c->in_len = 0;
}

static void say_script_on_both_workers(client *c)
{
    lines(c, "EVAL \"redis.call('incr', KEYS[1]) redis.call('incr', KEYS[2]) return 1\" 2 %s %s\r\n", keys[0][0],
          keys[1][0]);
}

/* The scripts fill the backlog of worker 1 while they wait for the coordinator, which needs a lock from worker 1. */
static void lock_requests_pass_a_full_backlog(void)
{
    worker ws[WORKERS];
    gather_bytes_max = 1000;
    start_stopped(ws);
    gather_bytes_max = 32 << 20;
    client c = connect_to(&ws[1]);
    for (int i = 0; i < 50; i++)
        say_script_on_both_workers(&c);
    send_all(ws, &c);
    rounds_to_finish(ws);
    expect_only(ws, &c, ":1\r\n", 50);
    end_all(ws, &c, 1);
}

static void pass_time(worker *ws, uint32_t ms)
{
    for (uint32_t passed = 0; passed < ms; passed += 100) {
        now_us += 100000;
        for (uint32_t i = 0; i < WORKERS; i++) {
            ND_ASSERT(nd_engine_check_timeouts(ws[i].engine, now_us) >= 0);
            ws[i].more = true;
        }
        settle_both(ws);
    }
}

/* One append of each worker, whose sync takes so long. */
static void slow_round(worker *ws, uint32_t ms)
{
    uint32_t group;
    for (uint32_t i = 0; i < WORKERS; i++)
        propose(&ws[i], &group);
    pass_time(ws, ms);
    for (worker *w = ws; w < ws + WORKERS; w++) {
        for (group = 0; group < GROUPS; group++) {
            const nd_commit range = {group, nd_engine_applied_index(w->engine, group) + 1, w->index[group]};
            ND_ASSERT(nd_engine_commit(w->engine, &range, 1, now_us) >= 0);
        }
        w->more = true;
    }
    settle_both(ws);
}

/* Returns how many rounds of a second it took to finish all commands. */
static uint32_t finish_slowly(worker *ws)
{
    uint32_t n = 0;
    for (; nd_engine_pending_count(ws[0].engine) + nd_engine_pending_count(ws[1].engine); n++) {
        ND_ASSERT(n < 200);
        slow_round(ws, 1000);
    }
    return n;
}

static uint8_t value[1100000]; /* two do not share an append */

static void writes_outlast_their_deadline_in_a_log_that_moves(uint32_t owner, uint64_t backlog_bytes)
{
    enum { N = 10 };
    worker ws[WORKERS];
    client cs[N];
    gather_bytes_max = backlog_bytes;
    start_stopped(ws);
    gather_bytes_max = 32 << 20;
    connect_all(ws, cs, N);
    for (client *c = cs; c < cs + N; c++) {
        say(c, "set", keys[owner][0], value, sizeof value);
        send_all(ws, c);
    }
    ND_ASSERT(finish_slowly(ws) == N);
    for (client *c = cs; c < cs + N; c++)
        expect_only(ws, c, "+OK\r\n", 1);
    end_all(ws, cs, N);
}

/* Returns the key itself for n = 0, and otherwise one of its group, in a slot that depends on n. */
static const char *key_beside(const char *key, uint32_t n)
{
    static char name[48];
    const uint32_t slot = nd_slot_of((const uint8_t *)key, (uint32_t)strlen(key)) ^ n;
    for (uint32_t i = 0; n; i++)
        if (nd_slot_of((const uint8_t *)name, (uint32_t)sprintf(name, "%s-%u", key, i)) == slot)
            return name;
    return key;
}

static void batches_wait_before_raft_would_refuse_them(void)
{
    enum { N = 40 };
    worker ws[WORKERS];
    uint32_t group, proposed = 0;
    gather_bytes_max = 64 << 20;
    start_stopped(ws);
    gather_bytes_max = 32 << 20;
    ws[0].engine->cfg.slot_order = true;
    client c = connect_to(&ws[0]);
    for (uint32_t i = 0; i < N; i++)
        say(&c, "set", key_beside(keys[0][0], i), value, sizeof value);
    send_all(ws, &c);
    while (propose(&ws[0], &group))
        proposed++;
    ND_ASSERT(proposed == (32 << 20) / sizeof value + 1);
    finish_slowly(ws);
    expect_only(ws, &c, "+OK\r\n", N);
    end_all(ws, &c, 1);
}

/* They wait for the coordinator, for locks and for both logs, and a read waits for their locks. */
static void transactions_outlast_their_deadline_on_slow_disks(void)
{
    enum { SCRIPTS = 1200 };
    worker ws[WORKERS];
    start_stopped(ws);
    client cs[3] = {connect_to(&ws[1]), connect_to(&ws[1]), connect_to(&ws[0])};
    for (int i = 0; i < SCRIPTS; i++)
        say_script_on_both_workers(&cs[0]);
    send_all(ws, &cs[0]);
    slow_round(ws, 1000);
    lines(&cs[1], "MSET %s 1 %s 1\r\n", keys[0][0], keys[1][0]);
    lines(&cs[2], "SET %s 1\r\n", keys[1][0]);
    send_all(ws, &cs[1]);
    send_all(ws, &cs[2]);
    ND_ASSERT(finish_slowly(ws) > 8);
    expect_only(ws, &cs[0], ":1\r\n", SCRIPTS);
    expect_only(ws, &cs[1], "+OK\r\n", 1);
    expect_only(ws, &cs[2], "+OK\r\n", 1);
    end_all(ws, cs, 3);
}

static void progress_elsewhere_does_not_hide_a_hung_disk(void)
{
    worker ws[WORKERS];
    client cs[3];
    start_both(ws);
    ws[1].stopped = true;
    connect_all(ws, cs, 3);
    lines(&cs[0], "SET %s 1\r\n", keys[1][1]);
    say_script_on_both_workers(&cs[1]);
    send_all(ws, &cs[0]);
    send_all(ws, &cs[1]);
    for (int i = 0; i < 40; i++) {
        lines(&cs[2], "SET %s 1\r\n", keys[0][1]);
        expect(ws, &cs[2], "+OK\r\n");
        pass_time(ws, 100);
    }
    expect(ws, &cs[0], "-UNKNOWN\r\n");
    expect(ws, &cs[1], "-TRYAGAIN\r\n");
    end_all(ws, cs, 3);
}

#define BULK 50 /* writes of about 1 KB */

static void start_bulk_loads(worker *ws, client *cs, uint32_t n)
{
    admit_bytes_min = 10000;
    start_stopped(ws);
    admit_bytes_min = 0;
    ws[0].engine->cfg.slot_order = true;
    connect_all(ws, cs, n);
    for (uint32_t i = 0; i < n; i++) {
        for (uint32_t k = 0; k < BULK; k++)
            say(&cs[i], "append", key_beside(keys[0][i], k), value, 1000);
        send_all(ws, &cs[i]);
    }
}

static void connections_share_a_short_queue(void)
{
    worker ws[WORKERS];
    client cs[4];
    start_bulk_loads(ws, cs, 2);
    ND_ASSERT(nd_engine_pending_count(ws[0].engine) < 20);
    connect_all(ws, cs + 2, 2);
    say(&cs[2], "set", keys[0][2], "v", 1);
    say(&cs[3], "set", keys[0][3], value, 70000); /* more than the limit and the reserve */
    send_all(ws, &cs[2]);
    send_all(ws, &cs[3]);
    ND_ASSERT(rounds_to_write(ws, keys[0][2]) == 1 && key_exists(ws, keys[0][1]));
    ND_ASSERT(rounds_to_write(ws, keys[0][3]) <= 3);
    rounds_to_finish(ws);
    serve(ws, cs, 2, BULK);
    ND_ASSERT(!memchr(cs[0].in, '-', cs[0].in_len) && ws[0].engine->waits.admission.bytes == 0);
    end_all(ws, cs, 4);
}

static void the_limit_follows_the_rate(void)
{
    worker ws[WORKERS];
    client c;
    start_bulk_loads(ws, &c, 1);
    pass_time(ws, 100);
    rounds_to_finish(ws);
    pass_time(ws, 100);
    ND_ASSERT(ws[0].engine->waits.admission.limit > 15000);
    pass_time(ws, 2000);
    ND_ASSERT(ws[0].engine->waits.admission.limit == 10000);
    end_all(ws, &c, 1);
}

static void unadmitted_writes_learn_of_a_hung_disk(void)
{
    worker ws[WORKERS];
    client c;
    start_bulk_loads(ws, &c, 1);
    pass_time(ws, 6500);
    expect_only(ws, &c, "-UNKNOWN\r\n", BULK);
    end_all(ws, &c, 1);
}

static void a_worker_that_waits_for_a_cpu_is_not_stuck(bool then_hangs)
{
    worker ws[WORKERS];
    client c;
    start_bulk_loads(ws, &c, 1);
    nd_engine_share_connection_limit(ws[0].engine, ws[0].shm, 10);
    nd_engine_report_cpu_wait(ws[1].engine, now_us, 1200);
    pass_time(ws, 7000);
    ND_ASSERT(ws[0].engine->waits.admission.limit < 5000);
    if (then_hangs)
        pass_time(ws, 16000);
    else
        rounds_to_finish(ws);
    serve(ws, &c, 1, BULK);
    ND_ASSERT(!memchr(c.in, then_hangs ? ':' : '-', c.in_len));
    end_all(ws, &c, 1);
}

/* The subscriber's worker takes no turns at first, and the messages exceed what the ring's queue holds. */
static void a_publisher_waits_for_another_worker(void)
{
    enum { N = 60 };
    static const char head[] = "*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1100000\r\n";
    worker ws[WORKERS];
    start_both(ws);
    client cs[2] = {connect_to(&ws[0]), connect_to(&ws[1])};
    lines(&cs[1], "SUBSCRIBE c\r\n");
    expect(ws, &cs[1], "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n");
    for (int i = 0; i < N; i++)
        say(&cs[0], "publish", "c", value, sizeof value);
    while (!ws[0].engine->waits.queues[WAIT_SUBSCRIBERS].n) {
        client_io(&cs[0]);
        turn_if_called(&ws[0], 0);
        ND_ASSERT(replies(&cs[0]) < N);
    }
    ND_ASSERT(nd_ringset_queued_bytes(ws[0].rings, 2) < 3 * sizeof value); /* replies would wait behind these */
    while (cs[1].in_len < N * (strlen(head) + sizeof value + 2))
        if (!client_io(&cs[1]) && !turn_if_called(&ws[1], 0) && !turn_if_called(&ws[0], 0) && !client_io(&cs[0]))
            ND_ASSERT(somebody_is_called(ws, cs, 2));
    expect_only(ws, &cs[0], ":1\r\n", N);
    end_all(ws, cs, 2);
}

/* The ring would hold more, but other clients' commands would wait until the worker has delivered all of it. */
static void few_small_messages_wait_for_another_worker(void)
{
    enum { N = 2000, BYTES = 1000 };
    static const char head[] = "*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1000\r\n";
    worker ws[WORKERS];
    start_both(ws);
    client cs[2] = {connect_to(&ws[0]), connect_to(&ws[1])};
    lines(&cs[1], "SUBSCRIBE c\r\n");
    expect(ws, &cs[1], "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n");
    for (int i = 0; i < N; i++)
        say(&cs[0], "publish", "c", value, BYTES);
    while (!ws[0].engine->waits.queues[WAIT_SUBSCRIBERS].n) {
        client_io(&cs[0]);
        turn_if_called(&ws[0], 0);
        ND_ASSERT(replies(&cs[0]) < 300);
    }
    while (cs[1].in_len < N * (strlen(head) + BYTES + 2))
        if (!client_io(&cs[1]) && !turn_if_called(&ws[1], 0) && !turn_if_called(&ws[0], 0) && !client_io(&cs[0]))
            ND_ASSERT(somebody_is_called(ws, cs, 2));
    expect_only(ws, &cs[0], ":1\r\n", N);
    end_all(ws, cs, 2);
}

/* Each has begun a command of several large arguments, and together they hold all the memory for clients. */
static void partly_read_commands_do_not_block_each_other(void)
{
    enum { N = 6, MEMBERS = 8, BYTES = 100000 };
    worker ws[WORKERS];
    client cs[N];
    clients_bytes_max = 1 << 20;
    start_both(ws);
    clients_bytes_max = 0;
    connect_all(ws, cs, N);
    for (int i = 0; i < N; i++) {
        lines(&cs[i], "*%d\r\n$4\r\nsadd\r\n$1\r\n%d\r\n", 2 + MEMBERS, i);
        for (int k = 0; k < MEMBERS; k++)
            cs[i].out_len += (size_t)sprintf((char *)cs[i].out + cs[i].out_len, "$%d\r\n%0*d\r\n", BYTES, BYTES, k);
    }
    serve(ws, cs, N, 1);
    for (client *c = cs; c < cs + N; c++)
        expect_only(ws, c, ":8\r\n", 1);
    end_all(ws, cs, N);
}

static void reads_shrink_while_turns_are_long(void)
{
    read_size r = {0};
    uint64_t at_us = 0;
    read_size_begin_turn(&r, at_us += 1000000); /* the worker was idle */
    ND_ASSERT(read_size_bytes(&r) == READ_BYTES);
    for (int turn = 0; turn < 10; turn++) {
        r.was_filled = true;
        read_size_begin_turn(&r, at_us += 2 * LONG_TURN_US);
    }
    ND_ASSERT(read_size_bytes(&r) == 4096);
    for (int turn = 0; turn < READ_HALVINGS_MAX; turn++) {
        r.was_filled = true;
        read_size_begin_turn(&r, at_us += 1000);
    }
    ND_ASSERT(read_size_bytes(&r) == READ_BYTES);
}

/* The value is longer than a shrunken read, and begins in the middle of one. */
static void short_reads_lose_nothing(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    for (int i = 0; i < 20; i++)
        say(&c, "set", keys[0][0], value, 1 + 1500 * (size_t)i);
    while (replies(&c) < 20) {
        ws[0].engine->read_size.halvings = READ_HALVINGS_MAX + 1; /* the turn takes one back */
        client_io(&c);
        turn_if_called(&ws[0], 0);
    }
    expect_only(ws, &c, "+OK\r\n", 20);
    end_all(ws, &c, 1);
}

int main(void)
{
    choose_keys();
    lock_requests_pass_a_full_backlog();
    for (uint32_t owner = 0; owner < WORKERS; owner++) {
        writes_outlast_their_deadline_in_a_log_that_moves(owner, 32 << 20);
        writes_outlast_their_deadline_in_a_log_that_moves(owner, 2 << 20);
    }
    transactions_outlast_their_deadline_on_slow_disks();
    progress_elsewhere_does_not_hide_a_hung_disk();
    batches_wait_before_raft_would_refuse_them();
    connections_share_a_short_queue();
    the_limit_follows_the_rate();
    unadmitted_writes_learn_of_a_hung_disk();
    a_worker_that_waits_for_a_cpu_is_not_stuck(false);
    a_worker_that_waits_for_a_cpu_is_not_stuck(true);
    a_publisher_waits_for_another_worker();
    few_small_messages_wait_for_another_worker();
    partly_read_commands_do_not_block_each_other();
    reads_shrink_while_turns_are_long();
    short_reads_lose_nothing();
    return 0;
}
