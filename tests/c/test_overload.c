/* test_overload.c: workers that get more than they can take slow their clients down, and refuse nothing. */
#include "rounds_kit.h"

static void expect_only(worker *ws, client *c, const char *reply, uint32_t n)
{
    serve(ws, c, 1, n);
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

int main(void)
{
    choose_keys();
    lock_requests_pass_a_full_backlog();
    return 0;
}
