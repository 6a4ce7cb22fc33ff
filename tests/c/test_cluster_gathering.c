/* When the coordinator of a cluster gathers transactions (csrc/groups/txn/cluster_gathering.h). */
#include "../../csrc/groups/txn/cluster_gathering.h"

#define TICK_US 100000

/* A tick in which so many transactions end, and as many begin. Returns whether the next one gathers. */
static bool tick(cluster_gathering *g, uint64_t transactions, uint64_t busy_percent)
{
    g->begun += transactions;
    g->ended += transactions;
    cluster_gathering_tick(g, g->last_tick.at_us + TICK_US, g->last_tick.busy_us + TICK_US * busy_percent / 100);
    return cluster_gathering_is_on(g, g->last_tick.at_us / 1000);
}

static void test_it_needs_many_transactions_and_a_busy_worker(void)
{
    cluster_gathering few = {.begun = CLUSTER_GATHERING_MEMBERS_MIN - 1};
    ND_ASSERT(!tick(&few, 1000, 100));
    cluster_gathering many = {.begun = 200};
    ND_ASSERT(!tick(&many, 1000, 70));
    for (int i = 0; i < 3 * CLUSTER_GATHERING_TICKS; i++)
        ND_ASSERT(tick(&many, 1000, 80));
    for (int i = 1; i < CLUSTER_GATHERING_TICKS; i++)
        ND_ASSERT(tick(&many, 1000, 40));
    ND_ASSERT(!tick(&many, 1000, 40));
}

static void test_a_slow_batch_pauses_it(void)
{
    cluster_gathering g = {.begun = 200};
    ND_ASSERT(tick(&g, 1000, 100));
    cluster_gathering_note_slow_batch(&g, 100, 30);
    ND_ASSERT(!cluster_gathering_is_on(&g, 219) && cluster_gathering_is_on(&g, 220));
}

static void test_a_mildly_slow_node_costs_little(void)
{
    for (uint64_t gathered = 0; gathered < 850; gathered += 50) {
        cluster_gathering g = {.begun = 200};
        uint64_t total = 0;
        bool gathers = false;
        for (int i = 0; i < 1000; i++) {
            total += gathers ? gathered : 1000;
            gathers = gathers ? tick(&g, gathered, 40) : tick(&g, 1000, 100);
        }
        ND_ASSERT(total >= 950 * 1000);
    }
}

int main(void)
{
    test_it_needs_many_transactions_and_a_busy_worker();
    test_a_slow_batch_pauses_it();
    test_a_mildly_slow_node_costs_little();
    return 0;
}
