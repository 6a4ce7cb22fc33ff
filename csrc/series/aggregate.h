/* aggregate.h: the aggregators of TS.RANGE. Pure.
 *
 * Samples arrive in order of time, so all replicas get bit-identical results. NaN is skipped, and counted separately.
 */
#ifndef ND_AGGREGATE_H
#define ND_AGGREGATE_H
#include "base/nd.h"

typedef enum aggregator {
    AGGREGATE_AVG,
    AGGREGATE_SUM,
    AGGREGATE_MIN,
    AGGREGATE_MAX,
    AGGREGATE_RANGE,
    AGGREGATE_COUNT,
    AGGREGATE_COUNT_NAN,
    AGGREGATE_COUNT_ALL,
    AGGREGATE_FIRST,
    AGGREGATE_LAST,
    AGGREGATE_STD_P,
    AGGREGATE_STD_S,
    AGGREGATE_VAR_P,
    AGGREGATE_VAR_S,
    AGGREGATE_TWA,
    AGGREGATORS
} aggregator;

typedef struct sample {
    int64_t ts;
    double v;
    bool known;
} sample;

typedef struct aggregate {
    uint64_t count, nans; /* number of real values, and of NaNs */
    double sum, min, max, mean, squares, area;
    sample first, last;
} aggregate;

/* Parses an aggregator's name in any case. Returns -1 if it is unknown. */
int aggregator_parse(const nd_arg *name);
/* Returns the name that TS.INFO and RESP3 report. */
const char *aggregator_name(aggregator kind);
/* Adds samples, and updates only the state that this aggregator needs. */
void aggregate_add(aggregate *a, aggregator kind, const int64_t *ts, const double *v, uint32_t n);
/* Returns the aggregator's result, or NaN if there were no values. For AGGREGATE_TWA see aggregate_weighted_average. */
double aggregate_value(const aggregate *a, aggregator kind);
/* Returns the time-weighted average over [begin, end), interpolating linearly between samples. It also uses the samples
 * just before and after the range, if they are known. */
double aggregate_weighted_average(const aggregate *a, int64_t begin, int64_t end, sample before, sample behind);
#endif
