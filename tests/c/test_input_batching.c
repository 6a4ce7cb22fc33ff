/* When the commands of a connection that many callers share start together (csrc/clients/input_batching.h). */
#include "../../csrc/clients/input_batching.h"

#define CALLERS 64

typedef struct connection {
    input_batching batching;
    batching_progress progress;
} connection;

static void run_round_with_conflicts(connection *c)
{
    c->progress.tail += CALLERS;
    for (int i = 0; i < 10; i++)
        batching_count_conflict(&c->batching, c->progress.head, c->progress.tail);
    c->progress.head = c->progress.tail;
}

/* Returns a connection with a batch in flight. Its reply slots are about to wrap. */
static connection batching_connection(void)
{
    connection c = {.progress = {.now_us = 1000, .head = UINT32_MAX - 280, .tail = UINT32_MAX - 280}};
    for (int i = 0; i < BATCHING_CONFLICTS_MIN; i++) {
        ND_ASSERT(!batching_is_on(&c.batching));
        run_round_with_conflicts(&c);
    }
    c.progress.tail += CALLERS;
    ND_ASSERT(batching_is_on(&c.batching) && !batching_holds(&c.batching, &c.progress));
    batching_start_batch(&c.batching, &c.progress);
    return c;
}

static void answer_batch(connection *c, uint64_t round_us)
{
    c->progress.now_us += round_us;
    c->progress.wrote_us = c->progress.now_us;
    c->progress.head = c->batching.end;
}

/* Starts the next batch, with so many more commands, and returns how long it was held. */
static uint64_t held_us(connection *c, uint32_t commands)
{
    const uint64_t since_us = c->progress.now_us;
    c->progress.tail += commands;
    while (batching_holds(&c->batching, &c->progress)) {
        ND_ASSERT(c->batching.until_us > c->progress.now_us);
        c->progress.now_us = c->batching.until_us;
    }
    batching_start_batch(&c->batching, &c->progress);
    return c->progress.now_us - since_us;
}

static void test_a_batch_waits_for_its_callers(void)
{
    connection c = batching_connection();
    answer_batch(&c, 700);
    ND_ASSERT(held_us(&c, CALLERS) == 0);
    answer_batch(&c, 700);
    ND_ASSERT(held_us(&c, CALLERS - 2) == 0);
    answer_batch(&c, 700);
    ND_ASSERT(held_us(&c, CALLERS / 2) == 700);
    answer_batch(&c, 30000);
    ND_ASSERT(held_us(&c, 1) == BATCHING_WAIT_US_MAX);
    answer_batch(&c, 700);
    ND_ASSERT(held_us(&c, 1) == 0); /* only one caller is left */
}

static void test_callers_that_come_during_a_batch_are_expected(void)
{
    connection c = batching_connection();
    c.progress.tail += CALLERS;
    ND_ASSERT(batching_holds(&c.batching, &c.progress));
    answer_batch(&c, 700);
    ND_ASSERT(batching_holds(&c.batching, &c.progress) && held_us(&c, CALLERS) == 0);
}

static void test_what_is_not_held(void)
{
    connection idle = batching_connection();
    answer_batch(&idle, 700);
    idle.progress.now_us += 700;
    ND_ASSERT(held_us(&idle, 1) == 0);

    connection reader = batching_connection();
    reader.progress.head = reader.progress.tail;
    ND_ASSERT(held_us(&reader, 1) == 0);

    connection loader = batching_connection();
    ND_ASSERT(held_us(&loader, BATCHING_COMMANDS_MAX) == 0);
}

static void expect_suspension(connection *c)
{
    for (int i = 0; i < BATCHING_OFF_TICKS; i++) {
        for (int round = 0; round < BATCHING_CONFLICTS_MIN; round++)
            run_round_with_conflicts(c);
        ND_ASSERT(!batching_is_on(&c->batching));
        batching_tick(&c->batching);
    }
    for (int round = 0; round < BATCHING_CONFLICTS_MIN; round++)
        run_round_with_conflicts(c);
    ND_ASSERT(batching_is_on(&c->batching));
}

static void test_a_slow_batch_suspends_batching(void)
{
    connection c = batching_connection();
    ND_ASSERT(held_us(&c, 1) == BATCHING_ROUND_US_MAX);
    expect_suspension(&c);
}

static void test_late_callers_suspend_batching(void)
{
    connection c = batching_connection();
    for (int i = 0; i < BATCHING_LATE_WAITS_MAX; i++) {
        c.progress.tail += CALLERS; /* commands come at a steady rate, whatever the replies do */
        ND_ASSERT(batching_holds(&c.batching, &c.progress));
        answer_batch(&c, 700);
        ND_ASSERT(held_us(&c, 1) == 700);
    }
    expect_suspension(&c);
}

static void test_batching_needs_recent_conflicts(void)
{
    connection c = batching_connection();
    for (int i = 0; i < BATCHING_ON_TICKS; i++) {
        ND_ASSERT(batching_is_on(&c.batching));
        batching_tick(&c.batching);
    }
    for (int i = 0; i < 100 * BATCHING_OFF_TICKS; i++) {
        if (i % BATCHING_OFF_TICKS == 0)
            run_round_with_conflicts(&c);
        ND_ASSERT(!batching_is_on(&c.batching));
        batching_tick(&c.batching);
    }
}

int main(void)
{
    test_a_batch_waits_for_its_callers();
    test_callers_that_come_during_a_batch_are_expected();
    test_what_is_not_held();
    test_a_slow_batch_suspends_batching();
    test_late_callers_suspend_batching();
    test_batching_needs_recent_conflicts();
    return 0;
}
