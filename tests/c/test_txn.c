/* test_txn.c: transactions of clients on sockets, in one worker and over two: in whose order, what is refused as a whole, and who
 * waits for whom.
 */
#include "groups/vshard/expiry.h"
#include "talk_kit.h"

static void all_is_done_in_order_wherever_the_keys_are(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    for (uint32_t w = 0; w < WORKERS; w++) {
        const char *a = keys[w][0], *b = keys[w][1], *d = keys[w][2];
        lines(&c, "set %s 5\nmulti\nincr %s\nmget %s %s %s\nmset %s 1 %s 2 %s 3\nmget %s %s\nexec\nget %s\n", a, a, a,
              b, d, a, b, d, d, a, b);
        expect(ws, &c,
               "+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n"
               "*4\r\n:6\r\n*3\r\n$1\r\n6\r\n$-1\r\n$-1\r\n+OK\r\n*2\r\n$1\r\n3\r\n$1\r\n1\r\n$1\r\n2\r\n");
        lines(&c, "incr %s\ndel %s %s %s %s\nmget %s %s\nmulti\nexec\n", a, a, b, d, a, a, b);
        expect(ws, &c, ":2\r\n:3\r\n*2\r\n$-1\r\n$-1\r\n+OK\r\n*0\r\n");
    }
    lines(&c, "multi\nincr %s\nincr %s\nexec\nget %s\n", keys[0][0], keys[1][0], keys[0][0]);
    expect(ws, &c, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n:1\r\n$1\r\n1\r\n");
    client_end(&c);
    end_both(ws);
}

/* It was to be part of the whole. */
static void a_command_that_is_too_long_spoils_it(void)
{
    worker ws[WORKERS];
    const size_t long_value = 16777217;
    start_both(ws);
    client c = connect_to(&ws[0]);
    lines(&c, "multi\nincr %s\n*3\r\n$3\r\nset\r\n$1\r\nk\r\n$%zu\r\n", keys[0][0], long_value);
    memset(c.out + c.out_len, 'x', long_value);
    c.out_len += long_value;
    lines(&c, "\r\nexec\nget %s\n", keys[0][0]);
    expect(ws, &c,
           "+OK\r\n+QUEUED\r\n-" ND_RESP_LONG_VALUE
           "\r\n-EXECABORT Transaction discarded because of previous errors.\r\n$-1\r\n");
    client_end(&c);
    end_both(ws);
}

static void a_watched_key_that_changed_ends_it(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]), other = connect_to(&ws[1]);
    for (uint32_t w = 0; w < WORKERS; w++) {
        const char *a = keys[w][0], *b = keys[w][1];
        lines(&c, "incr %s\nwatch %s %s\nincr %s\nmulti\nincr %s\nexec\n", a, a, b, a, a);
        expect(ws, &c, ":1\r\n+OK\r\n:2\r\n+OK\r\n+QUEUED\r\n*-1\r\n");
        lines(&c, "watch %s\n", b);
        expect(ws, &c, "+OK\r\n");
        lines(&other, "incr %s\n", a);
        expect(ws, &other, ":3\r\n");
        lines(&c, "multi\nincr %s\nexec\n", b);
        expect(ws, &c, "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n");
    }
    client_end(&c);
    client_end(&other);
    end_both(ws);
}

/* The command has changed another of its keys. */
static void a_watched_key_that_a_command_leaves_as_it_was_has_not_changed(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]), other = connect_to(&ws[1]);
    const char *tag = keys[0][0];
    lines(&c, "sadd {%s}from a b\nsadd {%s}to a\nwatch {%s}to\n", tag, tag, tag);
    expect(ws, &c, ":2\r\n:1\r\n+OK\r\n");
    lines(&other, "smove {%s}from {%s}to a\ndel {%s}from {%s}to2\n", tag, tag, tag, tag);
    expect(ws, &other, ":1\r\n:1\r\n");
    lines(&c, "multi\nscard {%s}to\nexec\nwatch {%s}to {%s}none\n", tag, tag, tag);
    expect(ws, &c, "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n+OK\r\n");
    lines(&other, "sadd {%s}from a b\ndel {%s}none {%s}from\n", tag, tag, tag);
    expect(ws, &other, ":2\r\n:1\r\n");
    lines(&c, "multi\nscard {%s}to\nexec\nwatch {%s}to\n", tag, tag);
    expect(ws, &c, "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n+OK\r\n");
    lines(&other, "sadd {%s}from b\nsmove {%s}from {%s}to b\n", tag, tag, tag);
    expect(ws, &other, ":1\r\n:1\r\n");
    lines(&c, "multi\nscard {%s}to\nexec\n", tag);
    expect(ws, &c, "+OK\r\n+QUEUED\r\n*-1\r\n");
    client_end(&c);
    client_end(&other);
    end_both(ws);
}

/* Both watch the same key, and their transactions wait for the same append: one of them has to fail. */
static void of_two_that_watch_a_key_one_goes_on(void)
{
    worker ws[WORKERS];
    start_both(ws);
    const char *a = keys[0][0], *b = keys[0][1];
    client one = connect_to(&ws[0]), two = connect_to(&ws[0]);
    lines(&one, "watch %s\n", a);
    expect(ws, &one, "+OK\r\n");
    lines(&two, "watch %s\n", a);
    expect(ws, &two, "+OK\r\n");
    ws[0].stopped = true;
    lines(&one, "multi\nincr %s\nincr %s\nexec\n", b, a);
    listen_only(&ws[0], &one);
    lines(&two, "multi\nincr %s\nincr %s\nexec\n", a, b);
    listen_only(&ws[0], &two);
    ND_ASSERT(nd_engine_pending_count(ws[0].engine) == 2);
    listen_only(&ws[0], &one);
    ND_ASSERT(one.in_len == 0 && two.in_len == 0); /* the acknowledgements wait for the results, or for a tick */
    nd_engine_check_timeouts(ws[0].engine, now_us);
    expect(ws, &one, "+OK\r\n+QUEUED\r\n+QUEUED\r\n");
    expect(ws, &two, "+OK\r\n+QUEUED\r\n+QUEUED\r\n");
    ws[0].stopped = false;
    ws[0].more = true;
    expect(ws, &one, "*2\r\n:1\r\n:1\r\n");
    expect(ws, &two, "*-1\r\n");
    client_end(&one);
    client_end(&two);
    end_both(ws);
}

static void with_members_elsewhere_its_groups_are_locked(void)
{
    worker ws[WORKERS];
    start_both(ws);
    ws[0].has_members = true;
    const char *a = keys[0][0], *b = keys[0][1];
    client c = connect_to(&ws[0]);
    lines(&c, "multi\nincr %s\nget %s\nincr %s\nexec\nmulti\nincr %s\nincr %s\nexec\nget %s\n", a, b, a, a, b, a);
    expect(ws, &c,
           "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*3\r\n:1\r\n$-1\r\n:2\r\n"
           "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:3\r\n:1\r\n$1\r\n3\r\n");
    client_end(&c);
    end_both(ws);
}

/* Else a transaction of a busy group with members elsewhere might never find it idle. */
static void writes_of_a_group_wait_behind_its_transaction_and_others_go_on(void)
{
    worker ws[WORKERS];
    start_both(ws);
    ws[0].has_members = true;
    const char *a = keys[0][0], *b = keys[0][1];
    uint32_t flying = 0, group = 0;
    client c = connect_to(&ws[0]), same = connect_to(&ws[0]), other = connect_to(&ws[0]);
    lines(&c, "watch %s\n", a);
    expect(ws, &c, "+OK\r\n");
    ws[0].stopped = true;
    lines(&same, "setrange {%s}x 0 1\n", a);
    listen_only(&ws[0], &same);
    ND_ASSERT(propose(&ws[0], &flying) == 1);
    lines(&c, "multi\nincr %s\nexec\n", a);
    listen_only(&ws[0], &c);
    lines(&same, "incr %s\n", a);
    listen_only(&ws[0], &same);
    lines(&other, "incr %s\n", b);
    listen_only(&ws[0], &other);
    ND_ASSERT(propose(&ws[0], &group) == 1 && group != flying);
    nd_commit ends[2] = {{group, ws[0].index[group], ws[0].index[group]},
                         {flying, ws[0].index[flying], ws[0].index[flying]}};
    ND_ASSERT(nd_engine_commit(ws[0].engine, ends, 1, now_us) == ND_TURN_PROPOSE);
    flush(&ws[0]);
    expect(ws, &other, ":1\r\n");
    ND_ASSERT(propose(&ws[0], &group) == 0);
    ND_ASSERT(nd_engine_commit(ws[0].engine, ends + 1, 1, now_us) == ND_TURN_PROPOSE);
    ws[0].stopped = false;
    ws[0].more = true;
    expect(ws, &c, "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n");
    expect(ws, &same, ":1\r\n:2\r\n");
    client_end(&c);
    client_end(&same);
    client_end(&other);
    end_both(ws);
}

static void a_read_behind_a_write_and_a_transaction_is_answered(void)
{
    worker ws[WORKERS];
    start_both(ws);
    ws[0].has_members = true;
    const char *a = keys[0][0];
    uint32_t group = 0;
    client c = connect_to(&ws[0]), other = connect_to(&ws[0]);
    ws[0].stopped = true;
    lines(&c, "incr %s\n", a);
    listen_only(&ws[0], &c);
    ND_ASSERT(propose(&ws[0], &group) == 1);
    lines(&other, "multi\nincr {%s}x\nexec\n", a);
    listen_only(&ws[0], &other);
    ND_ASSERT(propose(&ws[0], &group) == 1);
    lines(&c, "get %s\nincr %s\n", a, a);
    listen_only(&ws[0], &c);
    const nd_commit both = {group, ws[0].index[group] - 1, ws[0].index[group]};
    ND_ASSERT(nd_engine_commit(ws[0].engine, &both, 1, now_us) >= 0);
    ws[0].stopped = false;
    ws[0].more = true;
    expect(ws, &c, ":1\r\n$1\r\n1\r\n:2\r\n");
    expect(ws, &other, "+OK\r\n+QUEUED\r\n*1\r\n:1\r\n");
    ND_ASSERT(nd_engine_pending_count(ws[0].engine) == 0);
    client_end(&c);
    client_end(&other);
    end_both(ws);
}

static void what_the_log_refuses_is_refused_as_a_whole(void)
{
    worker ws[WORKERS];
    start_both(ws);
    const char *a = keys[0][0], *b = keys[0][1];
    client c = connect_to(&ws[0]), gone = connect_to(&ws[0]);
    ws[0].stopped = true;
    lines(&c, "mset %s 1 %s 2\n", a, b);
    listen_only(&ws[0], &c);
    lines(&gone, "multi\nincr %s\nincr %s\nexec\n", a, b);
    listen_only(&ws[0], &gone);
    client_end(&gone);
    ND_ASSERT(nd_engine_seal_batches(ws[0].engine, now_us / 1000 << 16, now_us, now_us, 1) == 2);
    nd_engine_refuse_sealed(ws[0].engine, ND_TEXT_NOSPACE);
    flush(&ws[0]);
    ws[0].stopped = false;
    expect(ws, &c, "-NOSPACE\r\n");
    ND_ASSERT(nd_engine_pending_count(ws[0].engine) == 0);
    lines(&c, "mget %s %s\n", a, b);
    expect(ws, &c, "*2\r\n$-1\r\n$-1\r\n");
    ws[0].stopped = true; /* and one that still waits when the worker ends */
    lines(&c, "mset %s 1 %s 2\n", a, b);
    listen_only(&ws[0], &c);
    client_end(&c);
    end_both(ws);
}

/* Subscriptions end by a command, with their connection, or with the worker. */
static void messages_reach_the_subscribers_of_both_workers(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client near = connect_to(&ws[0]), far = connect_to(&ws[1]), other = connect_to(&ws[1]);
    const char *joined = "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n";
    const char *message = "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$2\r\nhi\r\n";
    lines(&near, "subscribe a\n");
    expect(ws, &near, joined);
    lines(&far, "subscribe a\n");
    expect(ws, &far, joined);
    lines(&other, "publish a hi\nmulti\npublish a hi\npublish b hi\nexec\n");
    expect(ws, &other, ":2\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:2\r\n:0\r\n");
    for (int i = 0; i < 2; i++) {
        client *c = i ? &near : &far;
        char twice[128];
        snprintf(twice, sizeof twice, "%s%s", message, message);
        expect(ws, c, twice);
    }
    lines(&near, "psubscribe a* b*\nunsubscribe a\n");
    expect(ws, &near,
           "*3\r\n$10\r\npsubscribe\r\n$2\r\na*\r\n:2\r\n*3\r\n$10\r\npsubscribe\r\n$2\r\nb*\r\n:3\r\n"
           "*3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:2\r\n");
    client_end(&far);
    for (int still = 0; still < 20;)
        still = turn_if_called(&ws[1], 0) + turn_if_called(&ws[0], 0) ? 0 : still + 1;
    lines(&other, "publish a hi\n");
    expect(ws, &other, ":1\r\n");
    client_end(&near);
    client_end(&other);
    end_both(ws);
}

/* Until both workers rest. */
static void rest(worker *ws)
{
    for (int still = 0; still < 20;)
        still = turn_if_called(&ws[1], 0) + turn_if_called(&ws[0], 0) ? 0 : still + 1;
}

static void pass_time(worker *ws)
{
    now_us += 100000;
    for (uint32_t i = 0; i < WORKERS; i++) {
        ND_ASSERT(nd_engine_check_timeouts(ws[i].engine, now_us) >= 0);
        ws[i].more = true;
    }
    rest(ws);
}

static void a_worker_whose_disk_hangs_keeps_no_keys_of_others(void)
{
    worker ws[WORKERS];
    start_both(ws);
    const char *near = keys[0][1], *far = keys[1][1];
    client c = connect_to(&ws[0]), other = connect_to(&ws[0]);
    ws[1].stopped = true;
    lines(&c, "mset %s 1 %s 2\n", near, far);
    while (client_io(&c))
        rest(ws);
    rest(ws);
    lines(&other, "get %s\n", near);
    while (client_io(&other))
        rest(ws);
    rest(ws);
    client_io(&other);
    ND_ASSERT(other.in_len == 0); /* it might be done at any moment */
    for (int i = 0; i < 5; i++)
        pass_time(ws);
    expect(ws, &other, "$-1\r\n");
    ws[1].stopped = false;
    for (int i = 0; i < 20 && c.in_len == 0; i++) {
        pass_time(ws);
        client_io(&c);
    }
    expect(ws, &c, "+OK\r\n");
    lines(&other, "mget %s %s\n", near, far);
    expect(ws, &other, "*2\r\n$1\r\n1\r\n$1\r\n2\r\n");
    ND_ASSERT(nd_engine_pending_count(ws[0].engine) + nd_engine_pending_count(ws[1].engine) == 0);
    client_end(&c);
    client_end(&other);
    end_both(ws);
}

/* Turns the worker alone until it rests. */
static void rest_one(worker *w, client *c)
{
    for (int still = 0; still < 20;)
        still = client_io(c) + turn_if_called(w, 0) ? 0 : still + 1;
}

/* Sends MGET of a key on each worker to worker 0, which reads its own key. Worker 1 has not run yet. */
static void begin_read(worker *ws, client *c)
{
    const uint64_t before = ws[0].engine->m->commands_forwarded;
    lines(c, "mget %s %s\n", keys[0][0], keys[1][0]);
    while (ws[0].engine->m->commands_forwarded == before)
        rest_one(&ws[0], c);
}

/* Returns the number of requests that worker 1 gets for such a read. */
static uint64_t rounds_of_read(worker *ws, client *c, const char *reply)
{
    const uint64_t before = ws[1].engine->m->commands_served_for_peers;
    begin_read(ws, c);
    expect(ws, c, reply);
    return ws[1].engine->m->commands_served_for_peers - before;
}

static void a_read_of_unchanged_vshards_takes_one_round(void)
{
    worker ws[WORKERS];
    const char *both = "*2\r\n$1\r\n1\r\n$1\r\n2\r\n";
    start_both(ws);
    client c = connect_to(&ws[0]);
    lines(&c, "mset %s 1 %s 2\n", keys[0][0], keys[1][0]);
    expect(ws, &c, "+OK\r\n");
    ND_ASSERT(rounds_of_read(ws, &c, both) == 2); /* the writes have the time of this read */
    ND_ASSERT(rounds_of_read(ws, &c, both) == 1);
    lines(&c, "set %s 3\n", keys[1][1]);
    expect(ws, &c, "+OK\r\n");
    ND_ASSERT(rounds_of_read(ws, &c, both) == 1);
    client_end(&c);
    end_both(ws);
}

static void a_read_of_many_vshards_asks_each_worker_once(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    lines(&c, "mset %s 1 %s 2\nmget %s %s\n", keys[1][0], keys[1][1], keys[0][0], keys[1][0]);
    expect(ws, &c, "+OK\r\n*2\r\n$-1\r\n$1\r\n1\r\n");
    const uint64_t before = ws[1].engine->m->commands_served_for_peers;
    lines(&c, "mget %s %s %s %s\n", keys[1][1], keys[0][0], keys[1][0], keys[1][1]);
    expect(ws, &c, "*4\r\n$1\r\n2\r\n$-1\r\n$1\r\n1\r\n$1\r\n2\r\n");
    ND_ASSERT(ws[1].engine->m->commands_served_for_peers == before + 1);
    client_end(&c);
    end_both(ws);
}

/* Worker 1 applies a write that began after worker 0's, and only then serves the read. */
static void a_read_sees_no_write_without_an_earlier_one(void)
{
    worker ws[WORKERS];
    uint32_t group;
    start_both(ws);
    client c = connect_to(&ws[0]), near = connect_to(&ws[0]), far = connect_to(&ws[1]);
    ND_ASSERT(rounds_of_read(ws, &c, "*2\r\n$-1\r\n$-1\r\n") == 1);
    ws[1].stopped = true;
    lines(&far, "set %s 2\n", keys[1][0]);
    while (!nd_engine_pending_count(ws[1].engine))
        rest_one(&ws[1], &far);
    begin_read(ws, &c);
    lines(&near, "set %s 1\n", keys[0][0]);
    serve_one(&ws[0], &near, 1);
    ND_ASSERT(propose(&ws[1], &group) == 1);
    const nd_commit written = {group, ws[1].index[group], ws[1].index[group]};
    ND_ASSERT(nd_engine_commit(ws[1].engine, &written, 1, now_us) >= 0);
    ws[1].stopped = false;
    expect(ws, &c, "*2\r\n$1\r\n1\r\n$1\r\n2\r\n");
    client_end(&c);
    client_end(&near);
    client_end(&far);
    end_both(ws);
}

/* The keys expire after worker 0 has read its own: a little before worker 1 reads, or long before. */
static void a_read_sees_keys_expire_together(void)
{
    for (uint64_t late_ms = 20; late_ms < 1000; late_ms *= 20) {
        worker ws[WORKERS];
        start_both(ws);
        client c = connect_to(&ws[0]);
        lines(&c, "set %s 1 px 10\nset %s 2 px 10\n", keys[0][0], keys[1][0]);
        expect(ws, &c, "+OK\r\n+OK\r\n");
        rounds_of_read(ws, &c, "*2\r\n$1\r\n1\r\n$1\r\n2\r\n");
        begin_read(ws, &c);
        now_us += late_ms * 1000;
        expect(ws, &c, "*2\r\n$-1\r\n$-1\r\n");
        client_end(&c);
        end_both(ws);
    }
}

/* Serves the client while worker 1's clock is a millisecond ahead, until a reply of this many lines has come. */
static void serve_with_skew(worker *ws, client *c, uint32_t wanted)
{
    c->in_len = 0;
    while (replies(c) < wanted) {
        rest_one(&ws[0], c);
        now_us += 1000;
        rest_one(&ws[1], c);
        now_us -= 1000;
    }
}

/* The keys have expired by the clock of worker 1, which may have deleted its own, but not by that of worker 0. */
static void a_read_judges_expiry_by_one_clock(const char *request, bool is_swept)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    lines(&c, "set %s 1 px 10\nset %s 2 px 10\n", keys[0][0], keys[1][0]);
    expect(ws, &c, "+OK\r\n+OK\r\n");
    now_us += 10000;
    if (is_swept) {
        ND_ASSERT(nd_engine_sweep_expired(ws[1].engine, now_us / 1000 << 16, now_us, 10, 0) == 1);
        commit(&ws[1]);
    }
    now_us -= 1000;
    for (uint32_t i = 0; i < 2; i++) { /* the second read finds the vShards unchanged */
        lines(&c, "%s %s %s\n", request, keys[0][0], keys[1][0]);
        serve_with_skew(ws, &c, 3);
        ND_ASSERT(c.in_len == 14 && memcmp(c.in, "*2\r\n$-1\r\n$-1\r\n", 14) == 0);
    }
    client_end(&c);
    end_both(ws);
}

static void a_read_of_many_groups_counts_once_in_each(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    lines(&c, "mget %s %s\n", keys[0][0], keys[1][0]);
    lines(&c, "multi\nget %s\nget %s\nexec\n", keys[0][0], keys[1][0]);
    expect(ws, &c, "*2\r\n$-1\r\n$-1\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n$-1\r\n$-1\r\n");
    for (uint32_t i = 0; i < WORKERS; i++) {
        const nd_arg key = {(const uint8_t *)keys[i][0], (uint32_t)strlen(keys[i][0])};
        ND_ASSERT(ws[i].engine->vshard_commands[nd_vshard_of_key(&key)] == 2);
    }
    client_end(&c);
    end_both(ws);
}

int main(void)
{
    choose_keys();
    all_is_done_in_order_wherever_the_keys_are();
    a_command_that_is_too_long_spoils_it();
    a_watched_key_that_changed_ends_it();
    a_watched_key_that_a_command_leaves_as_it_was_has_not_changed();
    of_two_that_watch_a_key_one_goes_on();
    with_members_elsewhere_its_groups_are_locked();
    writes_of_a_group_wait_behind_its_transaction_and_others_go_on();
    a_read_behind_a_write_and_a_transaction_is_answered();
    what_the_log_refuses_is_refused_as_a_whole();
    messages_reach_the_subscribers_of_both_workers();
    a_worker_whose_disk_hangs_keeps_no_keys_of_others();
    a_read_of_unchanged_vshards_takes_one_round();
    a_read_sees_no_write_without_an_earlier_one();
    a_read_sees_keys_expire_together();
    for (uint32_t is_swept = 0; is_swept < 2; is_swept++) {
        a_read_judges_expiry_by_one_clock("mget", is_swept);
        a_read_judges_expiry_by_one_clock("eval return{redis.call([[get]],KEYS[1]),redis.call([[get]],KEYS[2])} 2",
                                          is_swept);
    }
    a_read_of_many_groups_counts_once_in_each();
    a_read_of_many_vshards_asks_each_worker_once();
    return 0;
}
