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
#define PACED_LEASE_MS 3000 /* if commits overlapped, an append would wait behind a write of each */
#define RECHECK_NS 20000000
#define HAND_OVER_US 200           /* lets the woken thread take the turn, before this one asks again */
#define PACED_RECENT_MS 1000       /* pacing is costly, so it ends sooner than turns do */
#define PACED_US_MAX 2000000       /* a commit cannot be hurried once it has begun */
#define LARGE_PAGES_MAX 6000       /* a commit up to this size may take longer while the debt is low */
#define PACED_PAGE_NS 1000000      /* assumed until it is measured */
#define PACED_SLOWDOWN_MAX 12      /* beyond this, the disk empties a queue quickly, or its syncs are costly */
#define COMMIT_US_MAX 150000       /* at full speed */
#define PACED_COMMIT_US_MAX 300000 /* about half of this goes to the appends in between */
#define COMMIT_PAGES_MIN 24
#define DEBT_FREE_PERCENT 50
#define BURST_PERCENT_MIN 1 /* both kinds of commits go on, so that their costs stay known */
#define BURST_PERCENT_MAX 95
#define EXCESS_BURST_US_MAX 200000 /* bursts on an idle disk are not held against the job later */

typedef struct shared {
    _Atomic uint32_t turn; /* a futex: the time in ms at which the turn began, made odd; 0 = the disk is free */
    _Atomic uint32_t append_us, appended_ms;
    _Atomic uint32_t paced_turn; /* as `turn`, for paced commits */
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

static uint32_t take_lease(_Atomic uint32_t *lease, uint32_t lease_ms, const nd_background_job *job,
                           bool (*is_needed)(const nd_background_job *))
{
    while (is_needed(job)) {
        uint32_t held = *lease;
        const uint32_t turn = now_ms();
        if (held != 0 && turn - held < lease_ms)
            syscall(SYS_futex, lease, FUTEX_WAIT, held, &(struct timespec){0, RECHECK_NS}, NULL, 0);
        else if (atomic_compare_exchange_strong(lease, &held, turn))
            return turn;
    }
    return 0;
}

static void release_lease(_Atomic uint32_t *lease, uint32_t turn)
{
    if (atomic_compare_exchange_strong(lease, &turn, 0) && syscall(SYS_futex, lease, FUTEX_WAKE, 1, NULL, NULL, 0) > 0)
        usleep(HAND_OVER_US);
}

uint32_t nd_background_begin_job_turn(const nd_background_job *job)
{
    return node == NULL ? 0 : take_lease(&node->turn, LEASE_MS, job, takes_turns);
}

uint32_t nd_background_begin_turn(void) { return nd_background_begin_job_turn(&(nd_background_job){0}); }

void nd_background_end_turn(uint32_t turn)
{
    if (turn != 0)
        release_lease(&node->turn, turn);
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

void nd_background_restart_commits(nd_background_job *job) { job->pages_max[false] = job->pages_max[true] = 0; }

/* The limit follows the last commit's speed, but only doubles beyond a size that has been tried. */
static void resize_commits(nd_background_job *job, bool paced, uint64_t pages, uint64_t us)
{
    const uint64_t fitting = pages * (paced ? PACED_COMMIT_US_MAX : COMMIT_US_MAX) / (us + 1);
    const uint64_t tried = job->pages_max[paced] > 2 * pages ? job->pages_max[paced] : 2 * pages;
    job->pages_max[paced] = fitting < tried ? fitting : tried;
}

bool nd_background_commit_has_room(const nd_background_job *job, bool paced, uint64_t pages)
{
    if (job->debt_percent > DEBT_FREE_PERCENT) /* small commits waste a disk whose syncs are costly */
        return true;
    return pages < COMMIT_PAGES_MIN || pages < job->pages_max[paced] || !takes_turns(job);
}

/* ---- pacing ---- */

/* Returns the share of the job's time that goes to bursts. */
static int64_t burst_percent(const nd_background_job *job)
{
    const int64_t percent = ((int64_t)job->debt_percent - DEBT_FREE_PERCENT) * 100 / (100 - DEBT_FREE_PERCENT);
    if (percent > BURST_PERCENT_MAX || job->paced_page_ns > PACED_SLOWDOWN_MAX * job->burst_page_ns)
        return BURST_PERCENT_MAX;
    return percent > BURST_PERCENT_MIN ? percent : BURST_PERCENT_MIN;
}

static bool may_pace(const nd_background_job *job)
{
    return takes_turns(job) && ms_since(node->appended_ms) < PACED_RECENT_MS && job->debt_percent < 100;
}

/* Whether a burst of this size might hold up the log for long, although the job is in no hurry. A burst is never slower
 * than a paced commit, so the limits of both kinds show what is safe. */
static bool must_avoid_burst(const nd_background_job *job, uint64_t pages)
{
    return pages <= LARGE_PAGES_MAX && !nd_background_commit_has_room(job, false, pages) &&
           !nd_background_commit_has_room(job, true, pages);
}

bool nd_background_wants_pacing(const nd_background_job *job, uint64_t pages)
{
    return may_pace(job) && (job->excess_burst_us > 0 || must_avoid_burst(job, pages));
}

uint32_t nd_background_begin_paced_turn(nd_background_job *job, uint64_t pages)
{
    const uint64_t page_ns = job->paced_page_ns ? job->paced_page_ns : PACED_PAGE_NS;
    if (pages * page_ns / 1000 <= PACED_US_MAX || page_ns < 2 * job->burst_page_ns || must_avoid_burst(job, pages))
        return node == NULL ? 0 : take_lease(&node->paced_turn, PACED_LEASE_MS, job, may_pace);
    if (job->paced_page_ns > PACED_PAGE_NS) /* one stall of the disk must not end pacing for ever */
        job->paced_page_ns -= job->paced_page_ns / 64;
    return 0;
}

void nd_background_end_paced_turn(uint32_t turn)
{
    if (turn != 0)
        release_lease(&node->paced_turn, turn);
}

void nd_background_record_commit(nd_background_job *job, bool paced, uint64_t pages, uint64_t us)
{
    uint64_t *cost_ns = paced ? &job->paced_page_ns : &job->burst_page_ns;
    const uint64_t sample_ns = 1000 * us / (pages ? pages : 1);
    *cost_ns = *cost_ns ? (3 * *cost_ns + sample_ns) / 4 : sample_ns;
    resize_commits(job, paced, pages, us);
    job->excess_burst_us += (int64_t)us * ((paced ? 0 : 100) - burst_percent(job)) / 100;
    if (job->excess_burst_us > EXCESS_BURST_US_MAX)
        job->excess_burst_us = EXCESS_BURST_US_MAX;
}
