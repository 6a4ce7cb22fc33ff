/* reduce.h: what GROUPBY … REDUCE makes of the samples of several series, which came from several workers and nodes. Pure. */
#ifndef ND_COMMANDS_SERIES_REDUCE_H
#define ND_COMMANDS_SERIES_REDUCE_H
#include "base/nd.h"

/* cffi:begin */
/* samples: i64 time, f64 value, of one series behind the other. The reply that TS.RANGE would give, in RESP 2 or 3, to be freed by
 * nd_series_free. reducer: its name; returns the length, or -EINVAL: there is none of this name. */
int64_t nd_series_reduce(const uint8_t *samples, uint64_t n, const char *reducer, bool back, uint64_t count,
                         uint32_t resp, uint8_t **out);
void nd_series_free(uint8_t *p);
/* cffi:end */
#endif
