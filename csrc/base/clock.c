/* clock.c: see clock.h. */
#include "base/clock.h"

static uint64_t told_us;
static thread_local uint64_t step_ns, stepped_ns;

void nd_clock_set(uint64_t us) { told_us = us; }

void nd_clock_set_step(uint64_t ns)
{
    step_ns = ns;
    stepped_ns = ns ? stepped_ns : 0;
}

bool nd_clock_is_simulated(void) { return told_us != 0; }

uint64_t nd_clock_ns(clockid_t clock)
{
    struct timespec t;
    if (__builtin_expect(told_us != 0, 0))
        return told_us * 1000 + (clock == CLOCK_MONOTONIC ? stepped_ns += step_ns : 0);
    clock_gettime(clock, &t);
    return (uint64_t)t.tv_sec * 1000000000 + (uint64_t)t.tv_nsec;
}

int64_t nd_cluster_time_read(nd_time *t, int64_t wall_ms, int64_t boot_ms)
{
    const int64_t own = wall_ms - boot_ms, time_ms = boot_ms + t->judged;
    if (own < t->own - 1 || own > t->own + 1)
        return -1;
    if (time_ms >= t->latest || t->latest > time_ms + t->skew_ms_max)
        t->latest = time_ms;
    return t->latest;
}
