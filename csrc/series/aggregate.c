/* aggregate.c: see aggregate.h. */
#include "series/aggregate.h"

#include <math.h>
#include <string.h>
#include <strings.h>

static const char *const names[AGGREGATORS] = {
    [AGGREGATE_AVG] = "avg",
    [AGGREGATE_SUM] = "sum",
    [AGGREGATE_MIN] = "min",
    [AGGREGATE_MAX] = "max",
    [AGGREGATE_RANGE] = "range",
    [AGGREGATE_COUNT] = "count",
    [AGGREGATE_FIRST] = "first",
    [AGGREGATE_COUNT_NAN] = "countnan",
    [AGGREGATE_COUNT_ALL] = "countall",
    [AGGREGATE_LAST] = "last",
    [AGGREGATE_STD_P] = "std.p",
    [AGGREGATE_STD_S] = "std.s",
    [AGGREGATE_VAR_P] = "var.p",
    [AGGREGATE_VAR_S] = "var.s",
    [AGGREGATE_TWA] = "twa",
};

int aggregator_parse(const nd_arg *name)
{
    for (int i = 0; i < AGGREGATORS; i++)
        if (strlen(names[i]) == name->len && strncasecmp(names[i], (const char *)name->ptr, name->len) == 0)
            return i;
    return -1;
}

const char *aggregator_name(aggregator kind) { return names[kind]; }

static uint32_t count_nans(const double *v, uint32_t n)
{
    uint32_t nans = 0;
    for (uint32_t i = 0; i < n; i++)
        nans += v[i] != v[i];
    return nans;
}

static void accumulate_variance(aggregate *a, const double *v, uint32_t n)
{
    for (uint32_t i = 0; i < n; i++) {
        const double apart = v[i] - a->mean;
        a->mean += apart / (double)(a->count + i + 1);
        a->squares += apart * (v[i] - a->mean);
    }
}

static void accumulate_area_under_curve(aggregate *a, const int64_t *ts, const double *v, uint32_t n)
{
    for (uint32_t i = 0; i < n; i++) {
        if (a->last.known)
            a->area += (a->last.v + v[i]) / 2 * (double)(ts[i] - a->last.ts);
        a->last = (sample){ts[i], v[i], true};
    }
}

/* Adds n samples, none of which is NaN. */
static void add_values(aggregate *a, aggregator kind, const int64_t *ts, const double *v, uint32_t n)
{
    if (a->count == 0) {
        a->first = (sample){ts[0], v[0], true};
        a->min = a->max = v[0];
    }
    if (kind == AGGREGATE_AVG || kind == AGGREGATE_SUM)
        for (uint32_t i = 0; i < n; i++)
            a->sum += v[i];
    if (kind == AGGREGATE_MIN || kind == AGGREGATE_RANGE)
        for (uint32_t i = 0; i < n; i++)
            a->min = v[i] < a->min ? v[i] : a->min;
    if (kind == AGGREGATE_MAX || kind == AGGREGATE_RANGE)
        for (uint32_t i = 0; i < n; i++)
            a->max = v[i] > a->max ? v[i] : a->max;
    if (kind >= AGGREGATE_STD_P && kind <= AGGREGATE_VAR_S)
        accumulate_variance(a, v, n);
    if (kind == AGGREGATE_TWA)
        accumulate_area_under_curve(a, ts, v, n);
    a->last = (sample){ts[n - 1], v[n - 1], true};
    a->count += n;
}

void aggregate_add(aggregate *a, aggregator kind, const int64_t *ts, const double *v, uint32_t n)
{
    const uint32_t nans = count_nans(v, n);
    a->nans += nans;
    if (nans == 0 && n > 0)
        add_values(a, kind, ts, v, n);
    for (uint32_t i = 0; i < n && nans > 0; i++)
        if (v[i] == v[i])
            add_values(a, kind, &ts[i], &v[i], 1);
}

double aggregate_value(const aggregate *a, aggregator kind)
{
    const double n = (double)a->count;
    if (kind == AGGREGATE_COUNT || kind == AGGREGATE_COUNT_ALL || kind == AGGREGATE_COUNT_NAN)
        return (kind == AGGREGATE_COUNT_NAN ? 0 : n) + (kind == AGGREGATE_COUNT ? 0 : (double)a->nans);
    if (a->count == 0)
        return NAN;
    switch (kind) {
    case AGGREGATE_AVG:
        return a->sum / n;
    case AGGREGATE_SUM:
        return a->sum;
    case AGGREGATE_MIN:
        return a->min;
    case AGGREGATE_MAX:
        return a->max;
    case AGGREGATE_RANGE:
        return a->max - a->min;
    case AGGREGATE_FIRST:
        return a->first.v;
    case AGGREGATE_VAR_P:
        return a->squares / n;
    case AGGREGATE_STD_P:
        return sqrt(a->squares / n);
    case AGGREGATE_VAR_S:
        return a->count == 1 ? 0 : a->squares / (n - 1);
    case AGGREGATE_STD_S:
        return a->count == 1 ? 0 : sqrt(a->squares / (n - 1));
    default:
        return a->last.v;
    }
}

/* Interpolates linearly between two samples. */
static double interpolate(sample a, sample b, int64_t ts)
{
    return a.v + (b.v - a.v) * ((double)(ts - a.ts) / (double)(b.ts - a.ts));
}

double aggregate_weighted_average(const aggregate *a, int64_t begin, int64_t end, sample before, sample behind)
{
    double area = a->area;
    sample first = a->first, last = a->last;
    if (a->count == 0 && before.known && behind.known)
        return (interpolate(before, behind, begin) + interpolate(before, behind, end)) / 2;
    if (a->count == 0)
        return NAN;
    if (before.known && first.ts > begin) {
        const double v = interpolate(before, first, begin);
        area += (v + first.v) / 2 * (double)(first.ts - begin);
        first.ts = begin;
    }
    if (behind.known && last.ts < end) {
        const double v = interpolate(last, behind, end);
        area += (last.v + v) / 2 * (double)(end - last.ts);
        last.ts = end;
    }
    return first.ts == last.ts ? a->last.v : area / (double)(last.ts - first.ts);
}
