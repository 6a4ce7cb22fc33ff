/* test_congestion.c: on which disks, and under which loads, the workers turn to the journal. */
#include "wal/congestion.h"

/* A round of appends that begin together, on a disk that takes one request every gap_us. */
static bool wants_journal_after(nd_congestion *c, uint32_t rounds, uint32_t workers, uint64_t latency_us,
                                uint64_t gap_us)
{
    for (uint32_t i = 0; i < rounds * workers; i++)
        nd_congestion_on_append(c, latency_us + i % workers * gap_us, i % workers);
    return nd_congestion_wants_journal(c);
}

static uint32_t batches_until_left(uint64_t us, uint32_t appends)
{
    nd_congestion c = {0};
    uint32_t n = 0;
    ND_ASSERT(wants_journal_after(&c, 1, 15, 1000, 333));
    for (; nd_congestion_wants_journal(&c); n++)
        nd_congestion_on_batch(&c, us, 0, appends);
    return n;
}

static bool keeps_journal(uint64_t direct_us, uint64_t journal_us)
{
    nd_congestion c = {0};
    ND_ASSERT(wants_journal_after(&c, 1, 15, 1000, 333));
    for (uint32_t i = 0; i < 200; i++)
        nd_congestion_on_durable(&c, i < 100 ? direct_us : journal_us, i >= 100);
    return nd_congestion_wants_journal(&c);
}

int main(void)
{
    nd_congestion parallel = {.lone_ns = 3000000}, misled = {.lone_ns = 5000000};
    ND_ASSERT(!wants_journal_after(&(nd_congestion){0}, 1000, 15, 50, 10));   /* a local disk */
    ND_ASSERT(!wants_journal_after(&(nd_congestion){0}, 1000, 4, 1000, 333)); /* one client's transactions */
    ND_ASSERT(!wants_journal_after(&parallel, 1000, 15, 3000, 0));
    ND_ASSERT(batches_until_left(1000, 8) > 1000);
    ND_ASSERT(batches_until_left(1000, 1) < 50 && batches_until_left(100, 8) < 50);
    ND_ASSERT(keeps_journal(5000, 1500) && !keeps_journal(600, 800));
    for (uint32_t i = 0; i < 20000; i++) /* no write is ever alone, after one that was delayed */
        nd_congestion_on_append(&misled, 5000, 14);
    ND_ASSERT(nd_congestion_wants_journal(&misled));
    return 0;
}
