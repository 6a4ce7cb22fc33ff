/* When the coordinator of a cluster gathers transactions (csrc/groups/txn/cluster_gathering.h). */
#include "../../csrc/groups/txn/cluster_gathering.h"

#define TICK_US 100000
#define TICKS 2000
#define SEPARATE 1000 /* transactions in a tick without gathering */

/* A tick in which so many transactions end, and as many begin. Returns whether the next one gathers. */
static bool tick(cluster_gathering *g, uint64_t transactions, uint64_t busy_percent)
{
    const uint64_t now_us = g->last_tick.at_us + TICK_US;
    for (uint64_t i = 0; i < transactions; i++) {
        cluster_gathering_count_end(g, now_us);
        cluster_gathering_count_begin(g, now_us);
    }
    cluster_gathering_tick(g, now_us, g->last_tick.busy_us + TICK_US * busy_percent / 100);
    return cluster_gathering_is_on(g, now_us / 1000);
}

/* A busy coordinator that has just begun to gather. */
static cluster_gathering begun(uint64_t transactions)
{
    cluster_gathering g = {.members = 200};
    ND_ASSERT(!tick(&g, transactions, 100) && tick(&g, transactions, 100));
    return g;
}

static void test_it_needs_many_transactions_and_a_busy_worker(void)
{
    cluster_gathering few = {.members = CLUSTER_GATHERING_MEMBERS_MIN - 1};
    ND_ASSERT(!tick(&few, SEPARATE, 100) && !tick(&few, SEPARATE, 100));
    cluster_gathering many = {.members = 200};
    ND_ASSERT(!tick(&many, SEPARATE, 70) && !tick(&many, SEPARATE, 70));
    for (int i = 0; i < 3 * CLUSTER_GATHERING_TICKS; i++)
        ND_ASSERT(tick(&many, SEPARATE, 80));
    for (int i = 1; i < CLUSTER_GATHERING_TICKS; i++)
        ND_ASSERT(tick(&many, SEPARATE, 40));
    ND_ASSERT(!tick(&many, SEPARATE, 40));
}

static void test_a_slow_batch_pauses_it(void)
{
    cluster_gathering g = begun(SEPARATE);
    cluster_gathering_note_slow_batch(&g, 100, 30);
    ND_ASSERT(!cluster_gathering_is_on(&g, 219) && cluster_gathering_is_on(&g, 220));
}

/* Returns the transactions of all ticks. */
static uint64_t run(cluster_gathering *g, uint64_t gathered, uint64_t gathering_busy_percent)
{
    uint64_t total = 0;
    bool gathers = cluster_gathering_is_on(g, g->last_tick.at_us / 1000);
    for (int i = 0; i < TICKS; i++) {
        total += gathers ? gathered : SEPARATE;
        gathers = gathers ? tick(g, gathered, gathering_busy_percent) : tick(g, SEPARATE, 100);
    }
    return total;
}

static void test_a_slow_node_costs_little_even_if_other_commands_keep_the_worker_busy(void)
{
    for (uint64_t busy_percent = 40; busy_percent <= 100; busy_percent += 60)
        for (uint64_t gathered = 0; gathered < SEPARATE; gathered += 20) {
            cluster_gathering g = {.members = 200};
            ND_ASSERT(100 * run(&g, gathered, busy_percent) >= 95 * SEPARATE * TICKS);
        }
}

static void test_a_rate_from_a_calmer_time_does_not_last(void)
{
    cluster_gathering g = begun(SEPARATE / 10);
    ND_ASSERT(100 * run(&g, SEPARATE / 5, 100) >= 94 * SEPARATE * TICKS);
}

static void test_a_rising_rate_is_no_yardstick(void)
{
    cluster_gathering g = {.members = 200};
    for (uint64_t transactions = SEPARATE / 5; transactions <= SEPARATE; transactions += SEPARATE / 5)
        ND_ASSERT(!tick(&g, transactions, 100));
    ND_ASSERT(tick(&g, SEPARATE, 100) && !tick(&g, SEPARATE / 3, 100));
}

static void test_a_gain_is_kept_through_a_stall(void)
{
    cluster_gathering g = begun(SEPARATE);
    ND_ASSERT(tick(&g, 2 * SEPARATE, 100) && tick(&g, 0, 100));
    ND_ASSERT(100 * run(&g, 2 * SEPARATE, 100) >= 2 * 97 * SEPARATE * TICKS);
}

static void test_the_gaps_between_bursts_do_not_count(void)
{
    cluster_gathering g = begun(SEPARATE);
    for (int burst = 0; burst < 20; burst++) {
        while (g.members)
            cluster_gathering_count_end(&g, g.last_tick.at_us);
        ND_ASSERT(!tick(&g, 0, 0) && !tick(&g, 0, 0));
        while (g.members < 200)
            cluster_gathering_count_begin(&g, g.last_tick.at_us);
        ND_ASSERT(tick(&g, SEPARATE - 200, 100));
    }
}

int main(void)
{
    test_it_needs_many_transactions_and_a_busy_worker();
    test_a_slow_batch_pauses_it();
    test_a_slow_node_costs_little_even_if_other_commands_keep_the_worker_busy();
    test_a_rate_from_a_calmer_time_does_not_last();
    test_a_rising_rate_is_no_yardstick();
    test_a_gain_is_kept_through_a_stall();
    test_the_gaps_between_bursts_do_not_count();
    return 0;
}
