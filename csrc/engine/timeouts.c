/* timeouts.c: see timeouts.h. */
#include "engine/timeouts.h"

#include <string.h>

#define TURNS_PER_NOTICE 8 /* a progress notice needs a turn at each hop */

nd_timeouts nd_timeouts_derive(uint32_t deadline_ms, uint32_t cpu_lag_ms)
{
    const uint32_t ms = deadline_ms + TURNS_PER_NOTICE * cpu_lag_ms;
    const nd_timeouts timeouts = {.notice_ms = ms / 16,
                                  .chunk_ms = ms / 8,
                                  .optional_ms = ms / 4,
                                  .silence_ms = ms / 2,
                                  .lift_admission_ms = ms * 5 / 8,
                                  .locks_ms = ms * 3 / 4,
                                  .retry_ms = ms * ND_RETRY_PERCENT / 100,
                                  .forward_ms = ms - ms / 8,
                                  .last_notice_ms = ms - ms / 16,
                                  .command_ms = ms,
                                  .forget_ms = ms * 2,
                                  .slow_silence_ms = ms * 3,
                                  .drain_ms = ms * 4};
    uint32_t in_order[sizeof timeouts / sizeof(uint32_t)];
    memcpy(in_order, &timeouts, sizeof timeouts);
    for (size_t i = 1; i < sizeof in_order / sizeof *in_order; i++)
        ND_ASSERT(in_order[i - 1] <= in_order[i]);
    return timeouts;
}
