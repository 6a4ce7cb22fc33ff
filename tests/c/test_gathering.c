/* How long the coordinator waits for the clients that it has just answered (csrc/groups/txn/gathering.h). */
#include "../../csrc/groups/txn/gathering.h"

/* A tick with 100 syncs of this length and 10 ms of CPU time. */
static void tick(gathering *g, uint64_t sync_us, uint64_t run_queue_us)
{
    const gathering_totals *t = &g->totals;
    gathering_tick(g, &(gathering_totals){t->appends + 100, t->append_us + 100 * sync_us, t->cpu_us + 10000,
                                          t->run_queue_us + run_queue_us});
}

/* Returns how long a round waits for four clients, of which so many come back at once. */
static uint64_t wait_us(gathering *g, uint32_t returning)
{
    uint64_t waited_us = 0;
    const bool began = gathering_begin(g, 1000, 4);
    ND_ASSERT(began == (g->until_us != 0));
    while (returning--)
        gathering_count_arrival(g);
    while (g->until_us && !gathering_try_end(g, 1000 + waited_us))
        waited_us++;
    return waited_us;
}

static void test_limits(void)
{
    gathering g = {0};
    ND_ASSERT(wait_us(&g, 0) == 0);
    tick(&g, 600, 0);
    ND_ASSERT(wait_us(&g, 3) == 300 && wait_us(&g, 4) == 0 && wait_us(&g, 9) == 0);
    gathering_tick(&g, &(gathering_totals){g.totals.appends, g.totals.append_us, g.totals.cpu_us, 0});
    ND_ASSERT(wait_us(&g, 3) == 300); /* an idle tick changes nothing */
    tick(&g, 30000, 0);
    ND_ASSERT(wait_us(&g, 3) == GATHERING_US_MAX);
    tick(&g, 600, 10000);
    ND_ASSERT(wait_us(&g, 3) == GATHERING_US_MAX);
}

static void test_futile_waits_are_suspended(void)
{
    gathering g = {0};
    tick(&g, 600, 0);
    for (int i = 0; i < 3 * GATHERING_SAMPLE; i++)
        ND_ASSERT(wait_us(&g, 3) == 300);
    for (int i = 0; i < GATHERING_SAMPLE; i++)
        ND_ASSERT(wait_us(&g, 1) == 300);
    for (int i = 0; i < GATHERING_SUSPENDED_TICKS; i++) {
        ND_ASSERT(wait_us(&g, 1) == 0);
        tick(&g, 600, 0);
    }
    for (int i = 0; i < GATHERING_SAMPLE; i++)
        ND_ASSERT(wait_us(&g, 1) == 300);
    ND_ASSERT(wait_us(&g, 1) == 0);
    tick(&g, 600, 10000); /* much longer waits get their chance at once */
    ND_ASSERT(wait_us(&g, 1) == GATHERING_US_MAX);
}

int main(void)
{
    test_limits();
    test_futile_waits_are_suspended();
    return 0;
}
