/* range.h: what TS.RANGE and its relatives ask for, and the rows that one series gives. */
#ifndef ND_COMMANDS_SERIES_RANGE_H
#define ND_COMMANDS_SERIES_RANGE_H
#include "commands/series/series.h"

#define RANGE_VALUE_BYTES 4 /* of a value in a reply, at least */

typedef enum range_moment { RANGE_START, RANGE_MID, RANGE_END } range_moment;

typedef struct range_options {
    int64_t from, to;
    bool least, most; /* they were "-" and "+" */
    bool back, latest, by_value, by_time, empty;
    bool with_expired; /* samples that are older than the retention count too, if they are still stored */
    nd_arg coming;     /* the argument of ND.COMING: see series_coming */
    double low, high;  /* FILTER_BY_VALUE */
    int64_t *times;    /* FILTER_BY_TS, in order */
    uint32_t n_times;
    uint64_t count;   /* of rows */
    uint32_t n_kinds; /* aggregators; 0 = samples as they are */
    uint8_t kinds[AGGREGATORS];
    int64_t bucket_ms, align_ms;
    range_moment at; /* which moment of a bucket is its time */
} range_options;

typedef struct range_rows { /* a time, and `width` values */
    int64_t *ts;
    double *v;
    uint32_t n, cap, width;
} range_rows;

/* The two times at argv[i], for range_parse. */
void range_bounds(nd_cmd *c, uint32_t i, range_options *o);
/* Aggregators with commas between them. */
void range_parse_kinds(nd_cmd *c, uint32_t i, range_options *o);
/* The option at argv[i]: returns the first argument behind it, or i: it is none of these. */
uint32_t range_parse(nd_cmd *c, uint32_t i, range_options *o);
/* When all options are known; what does not fit together is answered with an error. */
void range_parsed(nd_cmd *c, range_options *o);
void range_options_free(range_options *o);

/* The rows in the order that is wanted. newest: one more sample, behind those of the series. */
void range_run(nd_cmd *c, series *s, const range_options *o, sample newest, range_rows *rows);
void range_rows_free(range_rows *rows);
void range_reply(nd_cmd *c, const range_rows *rows);
/* When the bucket of a time begins; never before 0. */
int64_t range_bucket(int64_t ts, int64_t bucket_ms, int64_t align_ms);
#endif
