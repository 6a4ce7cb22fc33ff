/* test_background.c: turns on the disk exclude each other, expire, yield to urgency and adapt their size. */
#define _GNU_SOURCE
#include <pthread.h>
#include <sched.h>
#include <sys/mman.h>
#include <unistd.h>

#include "base/background.h"
#include "base/clock.h"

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

int main(void)
{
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

    ND_ASSERT(nd_background_begin_turn() != 0); /* its holder dies */
    ND_ASSERT(pthread_create(&threads[0], NULL, take_turns, &job) == 0);
    job.urgent = true;
    pthread_join(threads[0], NULL);
    nd_clock_set(2000000);
    ND_ASSERT(nd_background_begin_turn() != 0);
    nd_clock_set(60000000); /* no client writes any more */
    ND_ASSERT(nd_background_begin_turn() == 0);
    return 0;
}
