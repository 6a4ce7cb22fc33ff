/* turn_time.h: the time budget of a connection's turn, so that a pipeline of slow commands does not hold up other clients.
 *
 * Only scripts and commands with the flag TIMED count. These are timed for SLOWLOG anyway, so a quick command costs no clock read.
 *
 * A command that runs at once is measured, and the connection's next one waits for another turn when the budget is spent. A command
 * that runs later (a write, a read behind a write, or anything sent to another worker or node) cannot be stopped then, as an entry is
 * applied as a whole. It is charged beforehand with the average of its recent runs, and the connection waits for its replies when these
 * estimates add up to the budget. The worker that serves another worker's client does both too (window.c).
 */
#ifndef ND_TURN_TIME_H
#define ND_TURN_TIME_H
#include "engine/engine.h"

#define TURN_BUDGETS 4         /* a turn ends after this many budgets, summed over all connections */
#define UNKNOWN_COST_NS 20000u /* estimate for a command that has not run at this worker */
#define COST_NS_MAX 1000000000u

static inline bool turn_time_exceeds_budget(const nd_engine *e, uint64_t ns)
{
    return __builtin_expect(ns > e->cfg.turn_us * 1000ull, 0) && e->cfg.turn_us;
}

static inline void turn_time_record(nd_engine *e, const nd_cmdrow *row, uint64_t took_ns)
{
    uint32_t *cost = &e->cost_ns[row->number];
    const uint32_t ns = took_ns < COST_NS_MAX ? (uint32_t)took_ns + 8 : COST_NS_MAX;
    e->busy_ns += took_ns;
    *cost = *cost ? *cost - *cost / 8 + ns / 8 : ns;
}

/* Returns the estimated run time of a command with the flag TIMED. */
static inline uint32_t turn_time_estimate(const nd_engine *e, const nd_cmdrow *row)
{
    return e->cost_ns[row->number] ? e->cost_ns[row->number] : UNKNOWN_COST_NS;
}
#endif
