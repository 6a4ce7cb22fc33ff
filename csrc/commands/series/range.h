/* range.h: the options of TS.RANGE and its variants, and the result rows of one series. */
#ifndef ND_COMMANDS_SERIES_RANGE_H
#define ND_COMMANDS_SERIES_RANGE_H
#include "commands/series/series.h"

#define RANGE_VALUE_BYTES 4 /* minimum size of a value in a reply */

typedef enum range_moment { RANGE_START, RANGE_MID, RANGE_END } range_moment;

typedef struct range_options {
    int64_t from, to;
    bool least, most; /* the bounds were given as "-" and "+" */
    bool back, latest, by_value, by_time, empty;
    bool with_expired; /* samples that are older than the retention count too, if they are still stored */
    nd_arg coming;     /* the argument of ND.COMING: see series_latest_bucket */
    double low, high;  /* FILTER_BY_VALUE */
    int64_t *times;    /* FILTER_BY_TS, in order */
    uint32_t n_times;
    uint64_t count;   /* maximum number of rows */
    uint32_t n_kinds; /* number of aggregators; 0 = raw samples */
    uint8_t kinds[AGGREGATORS];
    int64_t bucket_ms, align_ms;
    range_moment at; /* BUCKETTIMESTAMP: the point in a bucket that is reported */
} range_options;

typedef struct range_rows { /* each row is a timestamp and `width` values */
    int64_t *ts;
    double *v;
    uint32_t n, cap, width;
} range_rows;

/* Parses the two time bounds at argv[i]. Call it before range_parse. */
void range_parse_bounds(nd_cmd *c, uint32_t i, range_options *o);
/* Parses a comma-separated list of aggregators. */
void range_parse_aggregators(nd_cmd *c, uint32_t i, range_options *o);
/* Parses the option at argv[i]. Returns the index after it, or i if it is unknown. */
uint32_t range_parse(nd_cmd *c, uint32_t i, range_options *o);
/* Call after the last option. Replies with an error if the options conflict. */
void range_check_options(nd_cmd *c, range_options *o);
void range_options_free(range_options *o);

/* Computes the rows in the requested order. `newest` is an extra sample that follows those of the series. */
void range_run_query(nd_cmd *c, series *s, const range_options *o, sample newest, range_rows *rows);
void range_rows_free(range_rows *rows);
void range_reply(nd_cmd *c, const range_rows *rows);
/* Returns the start of the bucket that contains ts; never below 0. */
int64_t range_bucket_start(int64_t ts, int64_t bucket_ms, int64_t align_ms);
#endif
