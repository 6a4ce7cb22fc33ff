/* reduce.h: GROUPBY … REDUCE over the samples of several series, gathered from workers and nodes. Pure. */
#ifndef ND_COMMANDS_SERIES_REDUCE_H
#define ND_COMMANDS_SERIES_REDUCE_H
#include "base/nd.h"

/* cffi:begin */
/* Reduces `samples`, the concatenated {i64 time, f64 value} of all series, to a TS.RANGE reply in RESP 2 or 3. Free it
 * with nd_series_free. Returns its length, or -EINVAL for an unknown reducer. */
int64_t nd_series_reduce(const uint8_t *samples, uint64_t n, const char *reducer, bool back, uint64_t count,
                         uint32_t resp, uint8_t **out);
void nd_series_free(uint8_t *p);
/* cffi:end */
#endif
