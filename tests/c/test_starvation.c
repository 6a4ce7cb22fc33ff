/* test_starvation.c: under a steady stream of transactions, every other client is served within a few rounds. */
#include "groups/vshard/expiry.h"
#include "rounds_kit.h"

#define BUSY 6u      /* clients that keep the stream going */
#define REPEATS 100u /* transactions of each */

/* Each busy client writes one of worker 0's first `hot` keys, together with a key of worker 1. */
static void start_stream(worker *ws, client *cs, uint32_t hot)
{
    for (uint32_t i = 0; i < BUSY; i++) {
        for (uint32_t k = 0; k < REPEATS; k++)
            lines(&cs[i], "multi\nincr %s\nincr %s\nexec\n", keys[0][1 + i % hot], keys[1][i % hot]);
        send_all(ws, &cs[i]);
        one_round(ws);
    }
}

static void local_transactions_go_before_the_next_lock(void)
{
    worker ws[WORKERS];
    client cs[BUSY + 2];
    char by_multi[64], by_script[64];
    sprintf(by_multi, "{%s}multi", keys[0][1]);
    sprintf(by_script, "{%s}script", keys[0][1]);
    start_stopped(ws);
    connect_all(ws, cs, BUSY + 2);
    start_stream(ws, cs, 1);
    lines(&cs[BUSY], "multi\nincr %s\nexec\n", by_multi);
    send_all(ws, &cs[BUSY]);
    /* The script cannot share the append of the transaction before it. */
    lines(&cs[BUSY + 1], "eval \"return redis.call('incr', KEYS[1])\" 1 %s\n", by_script);
    send_all(ws, &cs[BUSY + 1]);
    ND_ASSERT(rounds_to_write(ws, by_multi) <= 4);
    ND_ASSERT(rounds_to_write(ws, by_script) <= 1);
    end_all(ws, cs, BUSY + 2);
}

/* The three vShards are locked by separate streams, so they are never free together. */
static void a_transaction_on_several_busy_vshards_gets_its_turn(bool script)
{
    worker ws[WORKERS];
    client cs[BUSY + 1];
    char names[3][64];
    for (uint32_t i = 0; i < 3; i++)
        sprintf(names[i], "{%s}own", keys[0][1 + i]);
    start_stopped(ws);
    connect_all(ws, cs, BUSY + 1);
    start_stream(ws, cs, 3);
    if (script)
        lines(&cs[BUSY], "eval \"for _, key in ipairs(KEYS) do redis.call('incr', key) end\" 3 %s %s %s\n", names[0],
              names[1], names[2]);
    else
        lines(&cs[BUSY], "mset %s 1 %s 1 %s 1\n", names[0], names[1], names[2]);
    send_all(ws, &cs[BUSY]);
    ND_ASSERT(rounds_to_write(ws, names[0]) <= 20);
    end_all(ws, cs, BUSY + 1);
}

static void watches_on_different_keys_of_a_vshard_share_an_append(void)
{
    worker ws[WORKERS];
    client cs[BUSY];
    start_stopped(ws);
    connect_all(ws, cs, BUSY);
    for (uint32_t i = 0; i < BUSY; i++) {
        lines(&cs[i], "watch {%s}%u\nmulti\nincr {%s}%u\nexec\n", keys[0][0], i, keys[0][0], i);
        send_all(ws, &cs[i]);
    }
    ND_ASSERT(rounds_to_finish(ws) == 1);
    for (uint32_t i = 0; i < BUSY; i++)
        expect(ws, &cs[i], "+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n:1\r\n");
    end_all(ws, cs, BUSY);
}

/* All watch one key, so some transaction waits at every append. They only read the key of the second group. */
static void plain_writes_pass_transactions_that_wait_for_each_other(void)
{
    worker ws[WORKERS];
    client cs[BUSY + 2];
    char same_group[64], read_group[64];
    sprintf(same_group, "{%s}plain", keys[0][0]);
    sprintf(read_group, "{%s}plain", keys[0][1]);
    start_stopped(ws);
    connect_all(ws, cs, BUSY + 2);
    for (uint32_t i = 0; i < BUSY; i++) {
        for (uint32_t k = 0; k < REPEATS; k++)
            lines(&cs[i], "watch %s %s\nmulti\ndel %s\nexec\n", keys[0][0], keys[0][1], keys[0][0]);
        send_all(ws, &cs[i]);
    }
    for (uint32_t i = 0; i < 2; i++) {
        lines(&cs[BUSY + i], "set %s 1\n", i ? read_group : same_group);
        send_all(ws, &cs[BUSY + i]);
    }
    one_round(ws);
    ND_ASSERT(key_exists(ws, same_group) && key_exists(ws, read_group));
    end_all(ws, cs, BUSY + 2);
}

static void expiry_passes_a_lock_on_other_keys(void)
{
    worker ws[WORKERS];
    const char *locked = keys[0][1];
    start_both(ws);
    client c = connect_to(&ws[0]);
    lines(&c, "set {%s}other 1 px 100\r\nset %s 1 px 100\r\n", locked, locked);
    expect(ws, &c, "+OK\r\n+OK\r\n");
    ws[1].stopped = true;
    lines(&c, "mset %s 2 %s 2\r\n", locked, keys[1][1]);
    send_all(ws, &c);
    now_us += 200000;
    const uint32_t pending = nd_engine_pending_count(ws[0].engine);
    ND_ASSERT(ws[0].engine->locked_n == 1);
    ND_ASSERT(nd_engine_sweep_expired(ws[0].engine, now_us / 1000 << 16, now_us, 100, 0) == 2);
    ND_ASSERT(nd_engine_pending_count(ws[0].engine) == pending + 1);
    ws[1].stopped = false;
    ws[0].more = ws[1].more = true;
    expect(ws, &c, "+OK\r\n");
    end_all(ws, &c, 1);
}

int main(void)
{
    choose_keys();
    expiry_passes_a_lock_on_other_keys();
    local_transactions_go_before_the_next_lock();
    a_transaction_on_several_busy_vshards_gets_its_turn(false);
    a_transaction_on_several_busy_vshards_gets_its_turn(true);
    watches_on_different_keys_of_a_vshard_share_an_append();
    plain_writes_pass_transactions_that_wait_for_each_other();
    return 0;
}
