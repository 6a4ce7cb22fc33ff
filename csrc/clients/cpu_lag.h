/* cpu_lag.h: keeps a worker that waits for a CPU from being taken for stuck.
 *
 * Such a worker's turns can take seconds, and a progress notice needs a turn at each hop (progress.h). So each worker
 * publishes its lag: how long the scheduler has delayed its tick. While any has one, all workers of the node lengthen
 * their deadline by a few such turns, and admit less work. A worker that is stopped, or waits for its disk, has no lag.
 */
#ifndef ND_CPU_LAG_H
#define ND_CPU_LAG_H
#include "engine/engine.h"

/* cffi:begin */
/* Reports that the worker's tick has come late by waited_ms, which it spent in the scheduler's run queue. */
void nd_engine_report_cpu_wait(nd_engine *e, uint64_t now_us, uint64_t waited_ms);
/* cffi:end */

void cpu_lag_update(nd_engine *e); /* sets the lag and the timeouts; call before deadlines are checked */
#endif
