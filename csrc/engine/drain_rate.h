/* drain_rate.h: finds how much admitted work drains in a short time, on a disk or link of any speed. Pure.
 *
 * It measures the mean work in flight and the rate of completions. Their quotient is the delay (Little's law). A long
 * delay shows a queue, so the rate is all that the resource can do. A short one only shows that it can do so much.
 *
 * A delay that stays although the work in flight has shrunk is no queue, but the latency of a distant disk or replica.
 * It is then allowed in addition, since less work would only cost throughput. A queue that others keep full looks the
 * same at first, so the allowance ends when the delay grows well beyond it.
 */
#ifndef ND_DRAIN_RATE_H
#define ND_DRAIN_RATE_H
#include "base/nd.h"

#define DRAIN_MS 70
#define DRAIN_BYTES_MIN 8192

typedef struct drain_rate {               /* zeros are the initial state */
    uint64_t bytes;                       /* the result; 0 while no queue has been seen */
    uint64_t at_us, in_flight, completed; /* at the last update */
    uint64_t busy_us, byte_us, drained;   /* this period: time with work in flight, its integral, and completed work */
    uint64_t slow_bytes, slow_ms;         /* the work in flight and the delay, when the delay became too long; or 0 */
    uint32_t stayed;                      /* for so many periods, much less work has had that delay */
    uint64_t fixed_ms;                    /* the part of the delay that less work does not shorten */
} drain_rate;

/* Call whenever the work in flight has changed. `completed` is cumulative, and `latency_ms` is the time of a lone write. */
void drain_rate_update(drain_rate *d, uint64_t now_us, uint64_t in_flight, uint64_t completed, uint32_t latency_ms);
#endif
