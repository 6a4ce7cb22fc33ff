/* timer.c: see timer.h. */
#include "base/timer.h"

#include <errno.h>
#include <sys/timerfd.h>
#include <unistd.h>

static struct timespec us_to_timespec(uint64_t us)
{
    return (struct timespec){.tv_sec = (time_t)(us / 1000000), .tv_nsec = (long)(us % 1000000) * 1000};
}

static uint64_t timespec_to_us(struct timespec t) { return (uint64_t)t.tv_sec * 1000000 + (uint64_t)t.tv_nsec / 1000; }

int nd_timer_open(void)
{
    int fd = timerfd_create(CLOCK_MONOTONIC, TFD_NONBLOCK | TFD_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

int nd_timer_set(int fd, uint64_t period_us)
{
    struct itimerspec every = {.it_interval = us_to_timespec(period_us), .it_value = us_to_timespec(period_us)};
    return timerfd_settime(fd, 0, &every, NULL) < 0 ? -errno : 0;
}

void nd_timer_set_deadline(int fd, uint64_t ns)
{
    struct itimerspec at = {0}; /* a zero value disarms the timer */
    if (ns != UINT64_MAX)
        at.it_value = (struct timespec){.tv_sec = (time_t)(ns / 1000000000), .tv_nsec = (long)(ns % 1000000000)};
    if (ns == 0)
        at.it_value.tv_nsec = 1;
    int rc = timerfd_settime(fd, TFD_TIMER_ABSTIME, &at, NULL);
    ND_ASSERT(rc == 0);
}

uint64_t nd_timer_observe(int fd, nd_hist *late)
{
    uint64_t n;
    struct itimerspec now;
    if (read(fd, &n, sizeof n) != sizeof n)
        return 0; /* stopped or reset since it became readable */
    int rc = timerfd_gettime(fd, &now);
    ND_ASSERT(rc == 0);
    /* The latest expiration was one period before the next. An expiration between the two system calls is left for the
     * next read. */
    uint64_t period = timespec_to_us(now.it_interval), since_last = period - timespec_to_us(now.it_value);
    for (uint64_t i = 0; i < n && i < ND_TIMER_OBSERVED_MAX; i++)
        nd_hist_add(late, since_last + i * period);
    return n;
}
