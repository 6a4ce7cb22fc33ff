/* test_background.c: turns on the disk exclude each other, expire, yield to urgency and adapt their size. */
#define _GNU_SOURCE
#include <pthread.h>
#include <sched.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/background.h"
#include "base/clock.h"
#include "wal/fill_pace.h"

static _Atomic int inside;

static void appends_take(uint64_t us)
{
    for (int i = 0; i < 50; i++)
        nd_background_on_append(us);
}

static void *take_turns(void *job)
{
    for (int i = 0; i < 50; i++) {
        const uint32_t turn = nd_background_begin_job_turn(job);
        ND_ASSERT(++inside == 1);
        sched_yield();
        inside--;
        nd_background_end_turn(turn);
    }
    return NULL;
}

/* Returns how long a turn comes to take on a disk with these costs. */
static uint64_t settled_turn_us(uint64_t sync_us, uint64_t row_us)
{
    nd_background_job job = {0};
    uint64_t us = 0;
    for (int i = 0; i < 20; i++) {
        uint64_t rows = 0;
        while (nd_background_turn_has_room(&job, rows, 100 * rows))
            rows++;
        nd_background_resize_turns(&job, us = sync_us + rows * row_us);
    }
    return us;
}

/* Returns the percentage of its time that a job with this debt spends in bursts, on a disk with these costs. */
static uint64_t burst_share(uint32_t debt_percent, uint64_t pages, uint64_t burst_page_us)
{
    nd_background_job job = {.debt_percent = debt_percent};
    uint64_t us[2] = {0};
    for (int i = 0; i < 20000; i++) {
        const uint32_t turn = nd_background_wants_pacing(&job, pages) ? nd_background_begin_paced_turn(&job, pages) : 0;
        const uint64_t took_us = pages * (turn ? 1000 : burst_page_us);
        nd_background_record_commit(&job, turn != 0, pages, took_us);
        nd_background_end_paced_turn(turn);
        us[turn != 0] += took_us;
    }
    return (100 * us[0] + (us[0] + us[1]) / 2) / (us[0] + us[1]);
}

/* Runs the first commits of a checkpoint, and returns the pages of the largest. */
static uint64_t largest_commit(nd_background_job *job, bool paced, uint64_t page_us)
{
    uint64_t largest = 0;
    nd_background_restart_commits(job);
    for (int commits = 0; commits < 6; commits++) {
        uint64_t pages = 0;
        while (pages < ND_BACKGROUND_PACED_PAGES && nd_background_commit_has_room(job, paced, pages))
            pages++;
        nd_background_record_commit(job, paced, pages, pages * page_us);
        largest = pages > largest ? pages : largest;
    }
    return largest;
}

static void no_commit_is_long_on_a_slow_disk(void)
{
    nd_background_job job = {0};
    ND_ASSERT(largest_commit(&job, true, 16000) == 24); /* its speed is unknown */
    ND_ASSERT(largest_commit(&job, true, 1300) > 200 && largest_commit(&job, false, 262) > 200);   /* a cloud volume */
    ND_ASSERT(largest_commit(&job, true, 16000) == 24 && largest_commit(&job, false, 5000) <= 30); /* now throttled */
    ND_ASSERT(largest_commit(&job, false, 900000) == 24);
    job.debt_percent = 60;
    ND_ASSERT(nd_background_commit_has_room(&job, false, 10000));
}

/* The disk was fast before, so the job is far behind with its bursts. */
static void a_hot_vshard_is_paced_while_the_debt_is_low(void)
{
    nd_background_job job = {.burst_page_ns = 5000, .paced_page_ns = 18000000, .excess_burst_us = -1000000};
    ND_ASSERT(!nd_background_wants_pacing(&job, 10) && nd_background_wants_pacing(&job, 700));
    const uint32_t turn = nd_background_begin_paced_turn(&job, 700);
    ND_ASSERT(turn != 0);
    nd_background_end_paced_turn(turn);
    job.debt_percent = 60;
    ND_ASSERT(!nd_background_wants_pacing(&job, 700));
    job.debt_percent = 0;
    nd_background_record_commit(&job, true, 700, 70000); /* the disk is fast again */
    ND_ASSERT(!nd_background_wants_pacing(&job, 700));
}

static void *take_paced_turn(void *job) { return (void *)(uintptr_t)nd_background_begin_paced_turn(job, 100); }

static void slow_paced_commits_do_not_overlap(void)
{
    nd_background_job job = {.excess_burst_us = 1};
    pthread_t thread;
    void *second;
    const uint32_t first = nd_background_begin_paced_turn(&job, 100);
    nd_clock_set(nd_clock_us() + 2000000);
    appends_take(1000);
    ND_ASSERT(first != 0 && pthread_create(&thread, NULL, take_paced_turn, &job) == 0);
    struct timespec until;
    clock_gettime(CLOCK_REALTIME, &until);
    until.tv_sec++;
    ND_ASSERT(pthread_timedjoin_np(thread, &second, &until) != 0);
    nd_background_end_paced_turn(first);
    ND_ASSERT(pthread_join(thread, &second) == 0 && second);
    nd_background_end_paced_turn((uint32_t)(uintptr_t)second);
}

static void zeros_keep_step_with_appends(uint64_t size, uint64_t next_size, uint64_t append)
{
    uint64_t filled = 0, used = 0;
    for (uint64_t paced = 0; filled < next_size && used < size; used += append) {
        const uint64_t n = fill_bytes_due(filled, next_size, used, size, used - paced);
        ND_ASSERT(n <= FILL_STEP_BYTES + FILL_CATCH_UP * append);
        filled += n;
        paced = n ? used : paced;
    }
    ND_ASSERT(filled >= next_size && used > size * 7 / 8);
}

int main(void)
{
    zeros_keep_step_with_appends(64 << 20, 64 << 20, 500000);
    zeros_keep_step_with_appends(8 << 20, 16 << 20, 4096);
    ND_ASSERT(fill_write_bytes_max(2 << 20, 250000) == 768 << 10 && fill_write_bytes_max(4096, 900000) == 128 << 10);
    nd_background_job job = {0};
    pthread_t threads[3];
    const int fd = memfd_create("turns", 0);
    nd_clock_set(1000000);
    ND_ASSERT(nd_background_begin_turn() == 0);
    ND_ASSERT(ftruncate(fd, ND_BACKGROUND_SHARED_BYTES) == 0 && nd_background_attach(fd) == 0);
    appends_take(100);
    ND_ASSERT(nd_background_begin_turn() == 0 && nd_background_turn_has_room(&job, 10000, 1 << 30));

    appends_take(1000);
    for (int i = 0; i < 3; i++)
        ND_ASSERT(pthread_create(&threads[i], NULL, take_turns, &job) == 0);
    for (int i = 0; i < 3; i++)
        pthread_join(threads[i], NULL);
    ND_ASSERT(settled_turn_us(4000, 5) > 15000 && settled_turn_us(4000, 5) < 25000); /* rows that share pages */
    ND_ASSERT(settled_turn_us(4000, 333) < 200000);                                  /* a request for each row */
    ND_ASSERT(settled_turn_us(50000, 5) > 90000);                                    /* a costly sync */

    no_commit_is_long_on_a_slow_disk();
    a_hot_vshard_is_paced_while_the_debt_is_low();
    slow_paced_commits_do_not_overlap();

    ND_ASSERT(burst_share(0, 256, 333) == 1);
    for (uint32_t debt = 60; debt <= 100; debt += 10)
        ND_ASSERT(burst_share(debt, 256, 333) == 2 * (debt - 50));
    ND_ASSERT(burst_share(0, 256, 10) >= 94);    /* the disk empties a queue quickly */
    ND_ASSERT(burst_share(0, 7000, 333) == 100); /* a paced commit would take too long */
    ND_ASSERT(burst_share(0, 7000, 600) < 100);  /* but so would a burst */

    ND_ASSERT(nd_background_begin_turn() != 0); /* its holder dies */
    ND_ASSERT(pthread_create(&threads[0], NULL, take_turns, &job) == 0);
    job.urgent = true;
    pthread_join(threads[0], NULL);
    nd_clock_set(nd_clock_us() + 1000000);
    ND_ASSERT(nd_background_begin_turn() != 0);
    nd_clock_set(60000000); /* no client writes any more */
    ND_ASSERT(nd_background_begin_turn() == 0);
    return 0;
}
