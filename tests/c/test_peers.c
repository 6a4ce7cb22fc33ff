/* test_peers.c: what one worker forwards to the other comes back whole and in order; full rings, deaths and former lives
 * included.
 */
/* Proves: U16 */
#include "worker_kit.h"

#define LARGE_READS 10

/* More commands than a connection may have in flight, the last of them read from the socket but not yet scanned. */
static void a_long_pipeline_of_foreign_reads(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    for (int i = 0; i < 8400; i++)
        say(&c, "get", key_of(1, 1), NULL, 0);
    listen_only(&ws[0], &c);
    serve(ws, &c, 1, 8400);
    client_end(&c);
    end_both(ws);
}

static void order_over_both_workers(void)
{
    worker ws[WORKERS];
    char expected[1 << 18], *p = expected, value[24];
    start_both(ws);
    client c = connect_to(&ws[0]);
    for (uint32_t i = 0; i < 3000; i++) {
        int n = sprintf(value, "value-%u", i);
        const char *key = key_of(kit_mix(i) % 2, i % 10);
        say(&c, "set", key, value, (size_t)n);
        say(&c, "get", key, NULL, 0);
        p += sprintf(p, "+OK\r\n$%d\r\n%s\r\n", n, value);
    }
    serve(ws, &c, 1, 6000);
    ND_ASSERT(c.in_len == (size_t)(p - expected) && memcmp(c.in, expected, c.in_len) == 0);
    client_end(&c);
    end_both(ws);
}

/* Each worker owes the other more than the rings and their queues hold, and both go on reading. */
static void large_replies_cross(void)
{
    static uint8_t value[8000000];
    worker ws[WORKERS];
    start_both(ws);
    client cs[2] = {connect_to(&ws[0]), connect_to(&ws[1])};
    kit_fill(value, sizeof value, 5);
    for (uint32_t i = 0; i < 2; i++)
        say(&cs[i], "set", key_of(1 - i, 3), value, sizeof value);
    serve(ws, cs, 2, 1);
    for (uint32_t i = 0; i < 2; i++)
        for (int k = 0; k < LARGE_READS; k++)
            say(&cs[i], "get", key_of(1 - i, 3), NULL, 0);
    for (uint32_t i = 0; i < 2; i++) /* both read their clients before either looks at its ring */
        while (cs[i].sent < cs[i].out_len)
            client_io(&cs[i]);
    for (uint32_t i = 0; i < 2; i++)
        ND_ASSERT(nd_engine_poll(ws[i].engine, now_us, now_us / 1000 << 16, 0) >= 0);
    for (uint32_t i = 0; i < 2; i++)
        flush(&ws[i]);
    serve(ws, cs, 2, LARGE_READS + 1);
    for (uint32_t i = 0; i < 2; i++) {
        const size_t each = 10 + sizeof value + 2;
        ND_ASSERT(cs[i].in_len == 5 + LARGE_READS * each && memcmp(cs[i].in, "+OK\r\n", 5) == 0);
        for (size_t k = 0; k < LARGE_READS; k++) {
            ND_ASSERT(memcmp(cs[i].in + 5 + k * each, "$8000000\r\n", 10) == 0);
            ND_ASSERT(kit_is(cs[i].in + 15 + k * each, sizeof value, 5));
        }
        client_end(&cs[i]);
    }
    end_both(ws);
}

#define LARGE_WRITES 7

/* A client that says more than its peer may owe answers for, and the peer does not answer: the client is not read on. */
static client hold_back(worker *ws)
{
    static uint8_t value[6000000];
    client c = connect_to(&ws[0]);
    for (uint32_t i = 0; i < LARGE_WRITES; i++)
        say(&c, "set", key_of(1, i), value, sizeof value);
    ws[1].stopped = true;
    for (int still = 0; still < 20;) {
        int moved = client_io(&c) + turn_if_called(&ws[0], 0) + turn_if_called(&ws[1], 0);
        still = moved ? 0 : still + 1;
    }
    ND_ASSERT(replies(&c) == 0 && c.sent < c.out_len);
    ND_ASSERT(nd_engine_pending_count(ws[1].engine) ==
              2); /* 12 MB of 20, of which 5 are for reads: a third does not fit */
    return c;
}

static void large_writes_wait_for_room(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = hold_back(ws);
    client other = connect_to(&ws[0]); /* of the same worker, with nothing for the crowded one */
    say(&other, "set", key_of(0, 1), "v", 1);
    serve_one(&ws[0], &other, 1);
    client_end(&other);
    ws[1].stopped = false;
    ws[1].more = true;
    serve(ws, &c, 1, LARGE_WRITES);
    for (uint32_t i = 0; i < LARGE_WRITES; i++)
        ND_ASSERT(memcmp(c.in + 5 * i, "+OK\r\n", 5) == 0);
    client_end(&c);
    end_both(ws);
}

static void death_ends_the_wait_for_room(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = hold_back(ws);
    worker_end(&ws[1]);
    kit_died(&the_kit, 2);
    serve_one(&ws[0], &c, LARGE_WRITES);
    ND_ASSERT(memcmp(c.in, "-UNKNOWN\r\n-UNKNOWN\r\n-TRYAGAIN\r\n", 31) == 0);
    client_end(&c);
    nd_shm_proc_started(the_kit.shm, 2, 1);
    worker_start(&ws[1], 1, 2);
    end_both(ws);
}

/* What was sent is answered by its deadline, and that makes room. */
static void the_deadline_ends_the_wait_for_room(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = hold_back(ws);
    now_us += 5000000;
    ND_ASSERT(nd_engine_check_timeouts(ws[0].engine, now_us) & ND_TURN_MORE);
    ws[0].more = true;
    while (replies(&c) < 2)
        ND_ASSERT(client_io(&c) + turn_if_called(&ws[0], 0) + turn_if_called(&ws[1], 0));
    ws[1].stopped = false;
    ws[1].more = true;
    serve(ws, &c, 1, LARGE_WRITES);
    ND_ASSERT(memcmp(c.in, "-UNKNOWN\r\n-UNKNOWN\r\n+OK\r\n", 25) == 0);
    client_end(&c);
    end_both(ws);
}

/* A reply larger than the queue of a full ring is not lost. */
static void one_reply_larger_than_the_queue(void)
{
    static uint8_t value[15000000];
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    char key[40];
    snprintf(key, sizeof key, "%s", key_of(1, 2));
    say(&c, "set", key, value, sizeof value);
    serve(ws, &c, 1, 1);
    say(&c, "mget", key, key, strlen(key));
    size_t whole = 5 + 4 + 2 * (strlen("$15000000\r\n") + sizeof value + 2);
    while (c.in_len < whole) {
        int moved = client_io(&c) + turn_if_called(&ws[0], 0) + turn_if_called(&ws[1], 0);
        ND_ASSERT(moved || turn_if_called(&ws[0], 2000) || turn_if_called(&ws[1], 2000));
    }
    ND_ASSERT(c.in_len == whole && memcmp(c.in + 5, "*2\r\n$15000000\r\n", 15) == 0);
    client_end(&c);
    end_both(ws);
}

static void death_answers_what_is_in_flight(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    ws[1].stopped = true;
    say(&c, "set", key_of(1, 1), "v", 1);
    say(&c, "get", key_of(1, 2), NULL, 0);
    say(&c, "get", key_of(0, 1), NULL, 0);
    listen_only(&ws[0], &c);
    worker_end(&ws[1]);
    kit_died(&the_kit, 2);
    serve_one(&ws[0], &c, 3);
    ND_ASSERT(c.in_len == 26 && memcmp(c.in, "-UNKNOWN\r\n-TRYAGAIN\r\n$-1\r\n", 26) == 0);
    say(&c, "set", key_of(1, 1), "v", 1);
    serve_one(&ws[0], &c, 4);
    ND_ASSERT(memcmp(c.in + 26, "-TRYAGAIN\r\n", 11) == 0);
    nd_shm_proc_started(the_kit.shm, 2, 1);
    worker_start(&ws[1], 1, 2);
    say(&c, "set", key_of(1, 1), "v", 1);
    serve(ws, &c, 1, 5);
    ND_ASSERT(memcmp(c.in + 37, "+OK\r\n", 5) == 0);
    client_end(&c);
    end_both(ws);
}

static void restart_worker_0(worker *ws)
{
    worker_end(&ws[0]);
    kit_died(&the_kit, 1);
    nd_shm_proc_started(the_kit.shm, 1, 1);
    worker_start(&ws[0], 0, 2);
    turn(&ws[1], 1); /* takes notice */
}

/* A write is answered after its client's worker has restarted. A new connection then gets that client's index. */
static void a_late_reply_does_not_disturb_the_order_of_a_new_connection(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    ws[1].stopped = true;
    say(&c, "set", key_of(1, 1), "a", 1);
    listen_only(&ws[0], &c);
    turn(&ws[1], 0);
    restart_worker_0(ws);
    client_end(&c);
    ws[1].stopped = false;
    turn(&ws[1], 0);
    c = connect_to(&ws[0]);
    say(&c, "append", key_of(1, 1), "b", 1);
    say(&c, "get", key_of(1, 1), NULL, 0);
    serve(ws, &c, 1, 2);
    ND_ASSERT(c.in_len == 12 && memcmp(c.in, ":2\r\n$2\r\nab\r\n", 12) == 0);
    client_end(&c);
    end_both(ws);
}

/* So many connections come and go between two that use the same index. */
static void a_connection_keeps_its_order_after_any_number_of_others(uint32_t others)
{
    worker ws[WORKERS];
    start_both(ws);
    for (uint32_t round = 1; round <= 2; round++) {
        client c = connect_to(&ws[0]);
        say(&c, "set", key_of(1, round), "a", 1);
        say(&c, "get", key_of(1, round), NULL, 0);
        serve(ws, &c, 1, 2);
        ND_ASSERT(c.in_len == 12 && memcmp(c.in, "+OK\r\n$1\r\na\r\n", 12) == 0);
        client_end(&c);
        while (ws[0].engine->conns_open)
            turn_if_called(&ws[0], 5);
        ws[0].engine->next_gen += others;
    }
    end_both(ws);
}

static void no_connection_gets_generation_zero(void)
{
    worker ws[WORKERS];
    start_both(ws);
    ws[0].engine->next_gen = UINT32_MAX;
    client c = connect_to(&ws[0]);
    say(&c, "get", key_of(1, 1), NULL, 0);
    serve(ws, &c, 1, 1);
    ND_ASSERT(ws[0].engine->next_gen == 1);
    client_end(&c);
    end_both(ws);
}

/* The answer to a call of a former life does not answer this life's call of the same number. */
static void a_former_lifes_call(void)
{
    worker ws[WORKERS];
    nd_arg flush_name = {(const uint8_t *)"nd.flush", 8}, dbsize_name = {(const uint8_t *)"nd.dbsize", 9};
    start_both(ws);
    ws[1].stopped = true;
    ND_ASSERT(nd_engine_call(ws[0].engine, 5, 1, 512, &flush_name, 1, 2, now_us) == 0);
    flush(&ws[0]);
    turn(&ws[1], 0); /* gathered, not committed */
    restart_worker_0(ws);
    ND_ASSERT(nd_engine_call(ws[0].engine, 5, 1, 512, &dbsize_name, 1, 2, now_us) == 0);
    flush(&ws[0]);
    commit(&ws[1]);
    flush(&ws[1]);
    uint32_t token;
    uint64_t n;
    const uint8_t *p;
    while (turn_if_called(&ws[0], 0)) {
    }
    ND_ASSERT(nd_engine_next_call_result(ws[0].engine, &token, &p, &n) == 0);
    while (turn_if_called(&ws[1], 0) || turn_if_called(&ws[0], 0)) {
    }
    ND_ASSERT(nd_engine_next_call_result(ws[0].engine, &token, &p, &n) == 1 && token == 5 && n > 9);
    ND_ASSERT(memcmp(p, "*32\r\n:0\r\n", 9) == 0);
    end_both(ws);
}

int main(void)
{
    slot_order = true;
    order_over_both_workers();
    a_long_pipeline_of_foreign_reads();
    large_replies_cross();
    large_writes_wait_for_room();
    death_ends_the_wait_for_room();
    the_deadline_ends_the_wait_for_room();
    one_reply_larger_than_the_queue();
    death_answers_what_is_in_flight();
    a_former_lifes_call();
    a_late_reply_does_not_disturb_the_order_of_a_new_connection();
    a_connection_keeps_its_order_after_any_number_of_others(INT32_MAX + 1000u);
    a_connection_keeps_its_order_after_any_number_of_others(UINT32_MAX);
    no_connection_gets_generation_zero();
    return 0;
}
