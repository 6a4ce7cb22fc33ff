/* background.c: see background.h. */
#include "base/background.h"

#include <errno.h>
#include <linux/futex.h>
#include <stdatomic.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/clock.h"

#define SLOW_APPEND_US 500
#define RECENT_MS 10000 /* without an append for this long, there is none to protect */
#define TURN_US 20000
#define GROWTH_MAX 1023
#define LEASE_MS 500
#define RECHECK_NS 20000000
#define HAND_OVER_US 200 /* lets the woken thread take the turn, before this one asks again */

typedef struct shared {
    _Atomic uint32_t turn; /* a futex: the time in ms at which the turn began, made odd; 0 = the disk is free */
    _Atomic uint32_t append_us, appended_ms;
} shared;

static shared *_Atomic node;

static uint32_t now_ms(void) { return (uint32_t)(nd_clock_us() / 1000) | 1; }

/* Taking the time as an argument makes sure that it is read before the clock. */
static uint32_t ms_since(uint32_t then_ms) { return now_ms() - then_ms; }

int nd_background_attach(int fd)
{
    shared *mapped = mmap(NULL, ND_BACKGROUND_SHARED_BYTES, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (mapped == MAP_FAILED)
        return -errno;
    node = mapped;
    return 0;
}

/* The average falls faster than it rises, because a busy worker notices the end of an append late. */
void nd_background_on_append(uint64_t us)
{
    if (node == NULL)
        return;
    const uint32_t sample = us < TURN_US ? (uint32_t)us : TURN_US, known = node->append_us;
    node->append_us = sample < known ? known - (known - sample) / 4 : known + (sample - known) / 16;
    node->appended_ms = now_ms();
}

static bool takes_turns(const nd_background_job *job)
{
    return node != NULL && !job->urgent && node->append_us >= SLOW_APPEND_US && ms_since(node->appended_ms) < RECENT_MS;
}

uint32_t nd_background_begin_job_turn(const nd_background_job *job)
{
    while (takes_turns(job)) {
        uint32_t held = node->turn;
        const uint32_t turn = now_ms();
        if (held != 0 && turn - held < LEASE_MS)
            syscall(SYS_futex, &node->turn, FUTEX_WAIT, held, &(struct timespec){0, RECHECK_NS}, NULL, 0);
        else if (atomic_compare_exchange_strong(&node->turn, &held, turn))
            return turn;
    }
    return 0;
}

uint32_t nd_background_begin_turn(void) { return nd_background_begin_job_turn(&(nd_background_job){0}); }

void nd_background_end_turn(uint32_t turn)
{
    if (turn != 0 && atomic_compare_exchange_strong(&node->turn, &turn, 0) &&
        syscall(SYS_futex, &node->turn, FUTEX_WAKE, 1, NULL, NULL, 0) > 0)
        usleep(HAND_OVER_US);
}

bool nd_background_turn_has_room(const nd_background_job *job, uint64_t rows, uint64_t bytes)
{
    const uint64_t times = 1 + (uint64_t)job->growth;
    return (rows < times * ND_BACKGROUND_TURN_ROWS && bytes < times * ND_BACKGROUND_TURN_BYTES) || !takes_turns(job);
}

/* Where even the fastest turn is long, a sync has a high fixed cost, and small turns would only waste the disk. */
void nd_background_resize_turns(nd_background_job *job, uint64_t us)
{
    if (job->fastest_us == 0 || us < job->fastest_us)
        job->fastest_us = us;
    const uint64_t wanted_us = 2 * job->fastest_us > TURN_US ? 2 * job->fastest_us : TURN_US;
    const uint64_t now = 1 + (uint64_t)job->growth, fitting = (now * wanted_us + us / 2) / (us + 1);
    const uint64_t times = fitting > 2 * now ? 2 * now : fitting < (now + 1) / 2 ? (now + 1) / 2 : fitting;
    job->growth = times > GROWTH_MAX ? GROWTH_MAX : (uint32_t)times - 1;
}
