/* prometheus.h: how the series of remote write differ from others, except in old entries.
 *
 * Such a series is recognized by its key, which is a hash of its labels (series/remotewrite.h). So it needs no stored
 * flag, whichever version created it, and its sender needs no further command.
 */
#ifndef ND_COMMANDS_SERIES_PROMETHEUS_H
#define ND_COMMANDS_SERIES_PROMETHEUS_H
#include "commands/series/series.h"

/* Whether argv[value] is exactly +Inf, -Inf or NaN, and argv[key] is such a series or may become one. Sets *v if so.
 * This NaN has other bits than the usual one, which stands for a stale mark. */
bool prometheus_parse_value(nd_cmd *c, uint32_t key, uint32_t value, double *v);
/* Whether the series is one of remote write with a retention. */
bool prometheus_expires(series *s);
/* Makes such a series expire when its retention has passed, counted from `ts` or from now, whichever is later. It adds
 * a tenth, so that few samples change the expiry. */
void prometheus_renew_expiry(series *s, int64_t ts);
#endif
