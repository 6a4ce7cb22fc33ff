/* clock.h: the machine's clocks, which a simulator can override. */
#ifndef ND_CLOCK_H
#define ND_CLOCK_H
#include <time.h>

#include "base/nd.h"

/* cffi:begin */
/* Fixes all clocks at this time until the next call. 0 restores the machine's clocks. */
void nd_clock_set(uint64_t us);
/* Makes work take simulated time: each of this thread's readings of CLOCK_MONOTONIC advances that clock. 0 resets it. */
void nd_clock_set_step(uint64_t ns);

/* The time in ms that commands use, as last determined by nodedb_node/clocks/cluster.py. */
typedef struct nd_time {
    int64_t own, judged; /* offsets from the boot clock: of the local wall clock, and of cluster time */
    int64_t latest;      /* the newest time returned; time stands still instead of taking a small step back */
    int64_t skew_ms_max; /* the largest step that counts as small */
} nd_time;
/* Returns the time, or -1 if the wall clock was stepped and cluster time must be determined again. */
int64_t nd_cluster_time_read(nd_time *t, int64_t wall_ms, int64_t boot_ms);
/* cffi:end */

uint64_t nd_clock_ns(clockid_t clock);
bool nd_clock_is_simulated(void); /* then the kernel's timers are of no use */

/* The clock for leases and replica staleness. It runs during suspend, and cannot be set. */
static inline uint64_t nd_clock_us(void) { return nd_clock_ns(CLOCK_BOOTTIME) / 1000; }
#endif
