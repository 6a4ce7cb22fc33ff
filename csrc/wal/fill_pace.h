/* fill_pace.h: decides how fast the next segment is filled with zeros on a slow disk. Pure.
 *
 * At full speed, the zeros would take most of such a disk for many seconds, and each append would queue behind them.
 * So they keep step with the appends, and end shortly before the current segment is full.
 */
#ifndef ND_FILL_PACE_H
#define ND_FILL_PACE_H
#include "base/nd.h"

#define FILL_STEP_BYTES 131072
#define FILL_CATCH_UP 4 /* the most zeros for each appended byte */

#define FILL_WRITE_US_MAX 100000
#define FILL_SLOW_BYTES_PER_US 25
#define FILL_SLOW_US 20000 /* a shorter write may only have waited for a CPU, so it does not start the pacing */

static inline bool fill_write_is_slow(uint64_t bytes, uint64_t us, bool is_paced)
{
    return bytes < FILL_SLOW_BYTES_PER_US * us && (is_paced || us > FILL_SLOW_US);
}

/* Returns the largest write that appends may have to wait for, if the last one of `bytes` took `us`. */
static inline uint64_t fill_write_bytes_max(uint64_t bytes, uint64_t us)
{
    const uint64_t steps = bytes * FILL_WRITE_US_MAX / (us + 1) / FILL_STEP_BYTES;
    return (steps ? steps : 1) * FILL_STEP_BYTES;
}

/* Returns how many zeros to write now, if `filled` of `bytes` are written, the current segment has `used` of its
 * `size`, and has grown by `appended` since the last zeros. */
static inline uint64_t fill_bytes_due(uint64_t filled, uint64_t bytes, uint64_t used, uint64_t size, uint64_t appended)
{
    const uint64_t due = bytes * used / (size - size / 16);
    if (due <= filled)
        return 0;
    const uint64_t n = due - filled < FILL_CATCH_UP * appended ? due - filled : FILL_CATCH_UP * appended;
    return n / FILL_STEP_BYTES * FILL_STEP_BYTES;
}
#endif
