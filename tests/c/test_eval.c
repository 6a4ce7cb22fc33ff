/* test_eval.c: scripts of clients on sockets, in one worker and over two: where they run, in whose order, and what they wait for. */
#include "turn/eval.h"
#include "talk_kit.h"

#define INCR "\"return redis.call('incr', KEYS[1])\" 1"

static void a_script_runs_where_its_keys_are(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    for (uint32_t w = 0; w < WORKERS; w++) {
        const char *a = keys[w][0], *b = keys[w][1];
        lines(&c, "eval " INCR " %s\neval " INCR " %s\nget %s\n", a, a, a);
        expect(ws, &c, ":1\r\n:2\r\n$1\r\n2\r\n");
        lines(&c, "eval \"redis.call('mset', '%s', 5, '%s', 6) return redis.call('mget', '%s', '%s')\" 0\n", a, b, b,
              a);
        expect(ws, &c, "*2\r\n$1\r\n6\r\n$1\r\n5\r\n");
        lines(&c, "eval \"return redis.call('get', '%s')\" 0\ndel %s %s\n", b, a, b);
        expect(ws, &c, "$1\r\n6\r\n:2\r\n");
    }
    client_end(&c);
    end_both(ws);
}

/* Each finds what those before it did, though all are in one append. */
static void a_pipeline_keeps_its_order(void)
{
    worker ws[WORKERS];
    start_both(ws);
    const char *a = keys[0][0], *b = keys[0][1];
    client c = connect_to(&ws[0]);
    ws[0].stopped = true;
    for (int i = 0; i < 3; i++)
        lines(&c, "eval " INCR " %s\n", a);
    lines(&c,
          "eval \"redis.call('mset', KEYS[2], redis.call('get', KEYS[1]))\" 2 %s %s\nget %s\nincr %s\neval " INCR
          " %s\n",
          a, b, b, a, a);
    listen_only(&ws[0], &c);
    ND_ASSERT(c.in_len == 0 &&
              nd_engine_pending_count(ws[0].engine) == 2); /* one merged transaction, and the queue that it came from */
    ws[0].stopped = false;
    ws[0].more = true;
    expect(ws, &c, ":1\r\n:2\r\n:3\r\n$-1\r\n$1\r\n3\r\n:4\r\n:5\r\n");
    client_end(&c);
    end_both(ws);
}

static void a_script_waits_until_nothing_of_its_groups_is_in_flight(void)
{
    worker ws[WORKERS];
    start_both(ws);
    ws[0].has_members = ws[0].stopped = true;
    const char *a = keys[0][0], *b = keys[0][1];
    uint32_t flying = 0, group = 0;
    client plain = connect_to(&ws[0]), declares = connect_to(&ws[0]), finds = connect_to(&ws[0]);
    lines(&plain, "incr %s\n", a);
    listen_only(&ws[0], &plain);
    ND_ASSERT(propose(&ws[0], &flying) == 1);
    lines(&declares, "eval " INCR " %s\n", a);
    listen_only(&ws[0], &declares);
    lines(&finds, "eval \"return {redis.call('get', '%s') or 0, redis.call('incr', '%s')}\" 0\n", b, a);
    listen_only(&ws[0], &finds);
    ND_ASSERT(propose(&ws[0], &group) == 0);
    nd_commit end = {flying, ws[0].index[flying], ws[0].index[flying]};
    ND_ASSERT(nd_engine_commit(ws[0].engine, &end, 1, now_us) == ND_TURN_PROPOSE);
    ND_ASSERT(propose(&ws[0], &group) == 1 && group == flying); /* both */
    end.first = end.last = ws[0].index[flying];
    ND_ASSERT(nd_engine_commit(ws[0].engine, &end, 1, now_us) >= 0);
    flush(&ws[0]);
    expect(ws, &plain, ":1\r\n");
    expect(ws, &declares, ":2\r\n");
    expect(ws, &finds, "*2\r\n:0\r\n:3\r\n");
    client_end(&plain);
    client_end(&declares);
    client_end(&finds);
    end_both(ws);
}

/* What it did before stays, as in Redis; what it did beyond a limit does not. */
static void errors_and_limits(void)
{
    worker ws[WORKERS];
    start_both(ws);
    const char *a = keys[0][0];
    client c = connect_to(&ws[0]);
    nd_engine_set_script_time_limit(ws[0].engine, 20);
    lines(&c, "eval \"redis.call('incr', KEYS[1]) return redis.call('incr')\" 1 %s\nget %s\n", a, a);
    expect(ws, &c,
           "-ERR Wrong number of args calling Redis command from script script: "
           "83c33f54600128208a76bd41fc836bff0cbdeec1, on "
           "@user_script:1.\r\n$1\r\n1\r\n");
    lines(&c, "eval \"redis.call('incr', KEYS[1]) while true do end\" 1 %s\n", a);
    serve_one(&ws[0], &c, 1);
    ND_ASSERT(strstr((char *)c.in, "too much time"));
    c.in_len = 0;
    lines(&c, "get %s\n", a);
    expect(ws, &c, "$1\r\n1\r\n");
    client_end(&c);
    end_both(ws);
}

/* Reads that take long together are spread over several turns, and no turn waits for anything but its own time. */
static void slow_scripts_that_write_nothing_go_on(void)
{
    worker ws[WORKERS];
    start_both(ws);
    client c = connect_to(&ws[0]);
    for (int i = 0; i < 4; i++)
        lines(&c, "eval \"for i = 1, 3e6 do end return redis.call('del', KEYS[1])\" 1 %s\n", keys[0][0]);
    expect(ws, &c, ":0\r\n:0\r\n:0\r\n:0\r\n");
    client_end(&c);
    end_both(ws);
}

int main(void)
{
    choose_keys();
    a_script_runs_where_its_keys_are();
    a_pipeline_keeps_its_order();
    a_script_waits_until_nothing_of_its_groups_is_in_flight();
    slow_scripts_that_write_nothing_go_on();
    errors_and_limits();
    return 0;
}
