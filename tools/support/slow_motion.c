/* slow_motion.c: a preloaded library that slows a process's clocks and timers, for slow_motion.py. The file that
 * SLOW_MOTION names says from when on, and by which factor. Until then, both are 0. CPU times stay as they are. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#define NS_PER_S 1000000000
#define WALL_CLOCK_S_MIN 1000000000 /* a later deadline is one of the wall clock */
#define STRETCHED_S_MAX 1000000     /* a longer wait means forever */

#define ORIGINAL(name) \
    ({ \
        static typeof(name) *original; \
        original ? original : (original = dlsym(RTLD_NEXT, #name)); \
    })

static const volatile struct {
    int64_t since_ns, factor;
} *pace;

__attribute__((constructor)) static void map_pace(void)
{
    const int fd = open(getenv("SLOW_MOTION"), O_RDONLY);
    pace = mmap(NULL, sizeof *pace, PROT_READ, MAP_SHARED, fd, 0);
    close(fd);
}

static int64_t to_ns(struct timespec t) { return t.tv_sec * NS_PER_S + t.tv_nsec; }
static struct timespec from_ns(int64_t ns) { return (struct timespec){ns / NS_PER_S, ns % NS_PER_S}; }
static int64_t factor(void) { return pace && pace->factor ? pace->factor : 1; }

static int64_t real_ns(clockid_t clock)
{
    struct timespec t;
    ORIGINAL(clock_gettime)(clock, &t);
    return to_ns(t);
}

/* How far the process's clocks are behind at this real monotonic time. */
static int64_t lag_ns(int64_t now_ns)
{
    const int64_t slowed_ns = factor() > 1 && now_ns > pace->since_ns ? now_ns - pace->since_ns : 0;
    return slowed_ns - slowed_ns / factor();
}

int clock_gettime(clockid_t clock, struct timespec *t)
{
    const int code = ORIGINAL(clock_gettime)(clock, t);
    if (code || clock < 0 || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID)
        return code;
    /* The lag is computed from the same reading where it can be, so that monotonic clocks never go back. */
    const int64_t ns = to_ns(*t);
    *t = from_ns(ns - lag_ns(t->tv_sec > WALL_CLOCK_S_MIN ? real_ns(CLOCK_MONOTONIC) : ns));
    return 0;
}

static struct timespec stretched(struct timespec duration)
{
    return duration.tv_sec > STRETCHED_S_MAX ? duration : from_ns(to_ns(duration) * factor());
}

static int stretched_ms(int ms) { return ms > 0 && ms < STRETCHED_S_MAX ? ms * (int)factor() : ms; }

static struct timespec real_deadline(struct timespec deadline)
{
    const int64_t now_ns = real_ns(deadline.tv_sec > WALL_CLOCK_S_MIN ? CLOCK_REALTIME : CLOCK_MONOTONIC);
    const int64_t left_ns = to_ns(deadline) - (now_ns - lag_ns(real_ns(CLOCK_MONOTONIC)));
    return from_ns(now_ns + (left_ns > 0 ? to_ns(stretched(from_ns(left_ns))) : 0));
}

int timerfd_settime(int fd, int flags, const struct itimerspec *timer, struct itimerspec *old)
{
    const int is_deadline = (flags & TFD_TIMER_ABSTIME) && to_ns(timer->it_value);
    const struct itimerspec real = {stretched(timer->it_interval),
                                    (is_deadline ? real_deadline : stretched)(timer->it_value)};
    return ORIGINAL(timerfd_settime)(fd, flags, &real, old);
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *t, struct timespec *left)
{
    const struct timespec real = (flags & TIMER_ABSTIME ? real_deadline : stretched)(*t);
    return ORIGINAL(clock_nanosleep)(clock, flags, &real, left);
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline)
{
    const struct timespec real = real_deadline(*deadline);
    return ORIGINAL(pthread_cond_timedwait)(condition, mutex, &real);
}

int sem_clockwait(sem_t *semaphore, clockid_t clock, const struct timespec *deadline)
{
    const struct timespec real = real_deadline(*deadline);
    return ORIGINAL(sem_clockwait)(semaphore, clock, &real);
}

int epoll_wait(int fd, struct epoll_event *events, int n, int ms)
{
    return ORIGINAL(epoll_wait)(fd, events, n, stretched_ms(ms));
}

int epoll_pwait(int fd, struct epoll_event *events, int n, int ms, const sigset_t *mask)
{
    return ORIGINAL(epoll_pwait)(fd, events, n, stretched_ms(ms), mask);
}
