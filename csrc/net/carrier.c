/* carrier.c: see carrier.h. */
#include "net/carrier.h"

#include <time.h>

#include "base/timer.h"

#define SLACK_NS 1000000u

static uint64_t clock_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000000u + (uint64_t)now.tv_nsec;
}

int nd_carrier_deadline_passed(const nd_carrier *c) { return c->own != UINT64_MAX && c->own <= clock_ns(); }

int nd_carrier_timer_expired(const nd_carrier *c) { return c->armed <= clock_ns() - SLACK_NS; }

/* Avoids resetting the timer in every turn: an early expiry costs less, and a slightly late one batches more work. */
void nd_carrier_arm_timer(nd_carrier *c, uint64_t due)
{
    due = due < c->own ? due : c->own;
    if (due >= c->armed && !nd_carrier_timer_expired(c))
        return;
    c->armed = due;
    nd_timer_set_deadline(c->timer, due && due < UINT64_MAX - SLACK_NS ? due + SLACK_NS : due);
}
