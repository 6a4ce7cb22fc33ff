/* events.c: see events.h. */
#include "turn/events.h"

#include <errno.h>
#include <string.h>
#include <sys/timerfd.h>

#define SOURCE 0xFFFFFE00u /* epoll data of a source: SOURCE | its bit */

int events_add_source(nd_engine *e, int fd, uint32_t bit, bool edge_triggered)
{
    struct epoll_event event = {.events = EPOLLIN | (edge_triggered ? EPOLLET : 0), .data.u32 = SOURCE | bit};
    return epoll_ctl(e->epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0 ? 0 : -errno;
}

void events_set_alarm(nd_engine *e, uint64_t at_us)
{
    turn_events *polled = e->polled;
    if (!polled || polled->alarm_us == at_us)
        return;
    const struct itimerspec at = {.it_value = {(time_t)(at_us / 1000000), (long)(at_us % 1000000) * 1000}};
    if (at_us || polled->alarm_us > e->now_us)
        ND_ASSERT(timerfd_settime(polled->alarm_fd, TFD_TIMER_ABSTIME, &at, NULL) == 0);
    polled->alarm_us = at_us;
}

static int poll_set(nd_engine *e, int timeout_ms, struct epoll_event *out)
{
    const int n = epoll_wait(e->epoll_fd, out, EVENTS_PER_POLL, timeout_ms);
    uint32_t sources = n == EVENTS_PER_POLL ? EVENTS_ALL_SOURCES : 0; /* they must not wait behind many clients */
    if (n < 0 && e->polled)
        sources = e->polled->interrupting;
    int own = 0;
    for (int i = 0; i < n; i++)
        if ((out[i].data.u32 & ~EVENTS_ALL_SOURCES) == SOURCE)
            sources |= out[i].data.u32 & EVENTS_ALL_SOURCES;
        else
            out[own++] = out[i];
    if (e->polled)
        e->polled->sources |= sources;
    return own;
}

void events_wait(nd_engine *e, int timeout_ms)
{
    turn_events *polled = e->polled;
    polled->n = poll_set(e, polled->sources ? 0 : timeout_ms, polled->ready);
    polled->is_fresh = true;
    for (int i = 0; i < polled->n; i++) /* a hang-up must not reach a connection that takes the index meanwhile */
        polled->is_fresh &= !(polled->ready[i].events & (EPOLLHUP | EPOLLRDHUP | EPOLLERR));
}

int events_take(nd_engine *e, bool may_reuse, struct epoll_event *out)
{
    turn_events *polled = e->polled;
    const bool reuses = may_reuse && polled && polled->is_fresh;
    if (polled)
        polled->is_fresh = false;
    if (!reuses)
        return poll_set(e, 0, out);
    memcpy(out, polled->ready, (size_t)polled->n * sizeof *out);
    return polled->n;
}
