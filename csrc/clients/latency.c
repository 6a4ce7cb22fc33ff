/* latency.c: see latency.h. */
#include "clients/latency.h"

#include "base/serial.h"

#include <netinet/in.h>
#include <netinet/tcp.h>

#include "base/clock.h"

#define LONG_GAP_US 5000 /* the kernel's answer is too coarse for shorter gaps between polls */

void latency_on_poll(nd_engine *e)
{
    const uint64_t now_us = nd_clock_us();
    e->waits.poll_gap_us = now_us - e->waits.polled_us;
    e->waits.polled_us = now_us;
}

/* Returns a lower bound on the age of the socket's newest input. The kernel counts it in its own ticks. */
static uint64_t input_age_us(int fd)
{
    struct tcp_info info;
    struct timespec tick;
    if (getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){sizeof info}) != 0 ||
        clock_getres(CLOCK_MONOTONIC_COARSE, &tick) != 0)
        return 0;
    const uint64_t age_us = info.tcpi_last_data_recv * 1000ull, tick_us = (uint64_t)tick.tv_nsec / 1000;
    return age_us > tick_us ? age_us - tick_us : 0;
}

void latency_on_readable(nd_engine *e, conn *c)
{
    conn_timing *t = &c->timing;
    if (t->ready_us || c->left_us || c->in_handshake)
        return;
    /* A new connection may have waited to be accepted. */
    const uint64_t age_us = e->waits.poll_gap_us > LONG_GAP_US || !c->bytes_in ? input_age_us(c->fd) : 0;
    t->ready_us = e->waits.polled_us - (age_us < e->waits.polled_us ? age_us : 0);
    if (!t->since_us || !conn_has_unanswered_commands(c))
        t->since_us = t->ready_us;
}

void latency_on_read(nd_engine *e, conn *c)
{
    conn_timing *t = &c->timing;
    if (c->commands != t->counted && !t->earlier.arrived_us) {
        t->earlier.arrived_us = t->arrived_us;
        t->earlier.commands = c->commands;
        t->earlier.tail = c->tail;
    }
    t->arrived_us = t->ready_us ? t->ready_us : e->waits.polled_us;
    t->since_us = t->since_us ? t->since_us : t->arrived_us;
    t->ready_us = 0;
}

static void count_commands(nd_engine *e, conn *c, uint64_t commands, uint64_t arrived_us, uint64_t now_us)
{
    if (!c->sidecar && !c->timing.is_voluntary && now_us >= arrived_us)
        nd_hist_add_many(&e->m->command_us, now_us - arrived_us, commands - c->timing.counted);
    c->timing.counted = commands;
}

void latency_on_flush(nd_engine *e, conn *c, uint64_t now_us)
{
    conn_timing *t = &c->timing;
    const bool is_unread = c->full && c->watch_out;
    t->is_voluntary |= is_unread;
    /* `earlier` is cleared as soon as the head has reached it, so the two are close. */
    if (t->earlier.arrived_us && serial_distance(c->head, t->earlier.tail) >= 0) {
        count_commands(e, c, t->earlier.commands, t->earlier.arrived_us, now_us);
        t->earlier.arrived_us = 0;
    }
    if (t->is_voluntary) { /* the time of the remaining commands begins now */
        t->counted = c->commands;
        t->earlier.arrived_us = 0;
        t->arrived_us = t->since_us = now_us;
        t->ready_us = t->ready_us ? now_us : 0;
        t->is_voluntary = c->waiting || c->python == PY_RUNS || is_unread;
    }
    if (conn_has_unanswered_commands(c) || c->commands == t->counted)
        return;
    count_commands(e, c, c->commands, t->arrived_us, now_us);
    t->unreported_us += t->since_us && now_us > t->since_us ? now_us - t->since_us : 0;
    t->since_us = t->ready_us ? now_us : 0;
}

void latency_report_wait(nd_engine *e, conn *c)
{
    conn_timing *t = &c->timing;
    if (!c->sidecar)
        e->m->waits.waited_us[t->reason] += t->unreported_us;
    t->total_us += t->unreported_us;
    t->unreported_us = 0;
}
