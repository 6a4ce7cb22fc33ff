/* range.c: see range.h. */
#include "commands/series/range.h"

#include <math.h>

#define ROW_BYTES 12    /* minimum size of a row in a reply, without its values */
#define NEWEST_MAX 1024 /* most buckets that are searched backwards from the newest */
#define ERR_ALIGN "ERR TSDB: ALIGN parameter can only be used with AGGREGATION"

/* ---- options ---- */

/* Parses "-", "+" or a time. Anything else gets the error `text`. */
static int64_t parse_time_bound(nd_cmd *c, uint32_t i, const char *text)
{
    const nd_arg *a = cmd_arg(c, i);
    if (a->len == 1 && (a->ptr[0] == '-' || a->ptr[0] == '+'))
        return a->ptr[0] == '-' ? 0 : INT64_MAX;
    return cmd_arg_in_range(c, i, 0, INT64_MAX, text);
}

void range_parse_bounds(nd_cmd *c, uint32_t i, range_options *o)
{
    o->from = parse_time_bound(c, i, "ERR TSDB: wrong fromTimestamp");
    o->to = parse_time_bound(c, i + 1, "ERR TSDB: wrong toTimestamp");
    o->least = cmd_arg(c, i)->len == 1 && cmd_arg(c, i)->ptr[0] == '-';
    o->most = cmd_arg(c, i + 1)->len == 1 && cmd_arg(c, i + 1)->ptr[0] == '+';
}

static int cmp_times(const void *a, const void *b)
{
    const int64_t x = *(const int64_t *)a, y = *(const int64_t *)b;
    return (x > y) - (x < y);
}

static uint32_t parse_times(nd_cmd *c, uint32_t i, range_options *o)
{
    free(o->times);
    o->times = calloc(c->argc, sizeof *o->times);
    ND_ASSERT(o->times);
    o->n_times = 0;
    o->by_time = true;
    while (i < c->argc && nd_parse_i64(cmd_arg(c, i)->ptr, cmd_arg(c, i)->len, &o->times[o->n_times])) {
        o->n_times++;
        i++;
    }
    if (o->n_times == 0)
        cmd_error(c, "ERR TSDB: FILTER_BY_TS one or more arguments are missing");
    qsort(o->times, o->n_times, sizeof *o->times, cmp_times);
    return i;
}

void range_parse_aggregators(nd_cmd *c, uint32_t i, range_options *o)
{
    const nd_arg *a = cmd_arg(c, i);
    const uint8_t *p = a->ptr, *end = p + a->len;
    for (o->n_kinds = 0; p <= end && !cmd_stopped(c); p++) {
        const uint8_t *comma = p < end ? memchr(p, ',', (size_t)(end - p)) : NULL;
        const nd_arg name = {p, (uint32_t)((comma ? comma : end) - p)};
        const int kind = aggregator_parse(&name);
        if (kind < 0)
            cmd_error(c, "ERR TSDB: Unknown aggregation type");
        else if (o->n_kinds == AGGREGATORS)
            cmd_error(c, "ERR TSDB: an aggregator is there twice");
        else
            o->kinds[o->n_kinds++] = (uint8_t)kind;
        p = name.ptr + name.len;
    }
}

static void parse_bucket_timestamp(nd_cmd *c, uint32_t i, range_options *o)
{
    const nd_arg *a = cmd_arg(c, i);
    const uint8_t sign = a->len == 1 ? a->ptr[0] : 0;
    if (sign == '-' || cmd_is_word(a, "start") || cmd_is_word(a, "low"))
        o->at = RANGE_START;
    else if (sign == '+' || cmd_is_word(a, "end") || cmd_is_word(a, "high"))
        o->at = RANGE_END;
    else if (sign == '~' || cmd_is_word(a, "mid"))
        o->at = RANGE_MID;
    else
        cmd_error(c, "ERR TSDB: unknown BUCKETTIMESTAMP parameter");
}

static void parse_align(nd_cmd *c, uint32_t i, range_options *o)
{
    const nd_arg *a = cmd_arg(c, i);
    const uint8_t sign = a->len == 1 ? a->ptr[0] : 0;
    const bool start = sign == '-' || cmd_is_word(a, "start"), end = sign == '+' || cmd_is_word(a, "end");
    if ((start && o->least) || (end && o->most))
        cmd_errorf(c, "ERR TSDB: %s alignment can only be used with explicit %s timestamp", start ? "start" : "end",
                   start ? "start" : "end");
    else if (start || end)
        o->align_ms = start ? o->from : o->to;
    else
        o->align_ms = cmd_arg_in_range(c, i, 0, INT64_MAX, "ERR TSDB: unknown ALIGN parameter");
}

uint32_t range_parse(nd_cmd *c, uint32_t i, range_options *o)
{
    const nd_arg *word = cmd_arg(c, i);
    const uint32_t left = c->argc - i - 1;
    if (cmd_is_word(word, "latest")) {
        o->latest = true;
    } else if (cmd_is_word(word, "nd.coming") && left > 0) {
        o->coming = *cmd_arg(c, i + 1);
        return i + 2;
    } else if (cmd_is_word(word, "empty")) {
        o->empty = true;
    } else if (cmd_is_word(word, "filter_by_ts")) {
        return parse_times(c, i + 1, o);
    } else if (cmd_is_word(word, "filter_by_value") && left > 1) {
        o->by_value = true;
        o->low = cmd_arg_double(c, i + 1, "ERR TSDB: Couldn't parse MIN");
        o->high = cmd_arg_double(c, i + 2, "ERR TSDB: Couldn't parse MAX");
        return i + 3;
    } else if (cmd_is_word(word, "count") && left > 0) {
        o->count = (uint64_t)cmd_arg_in_range(c, i + 1, 0, INT64_MAX, "ERR TSDB: Couldn't parse COUNT");
        return i + 2;
    } else if (cmd_is_word(word, "align") && left > 0) {
        parse_align(c, i + 1, o);
        return i + 2;
    } else if (cmd_is_word(word, "aggregation") && left > 1) {
        range_parse_aggregators(c, i + 1, o);
        o->bucket_ms = cmd_arg_in_range(c, i + 2, 1, INT64_MAX, "ERR TSDB: bucketDuration must be greater than zero");
        return i + 3;
    } else if (cmd_is_word(word, "buckettimestamp") && left > 0) {
        parse_bucket_timestamp(c, i + 1, o);
        return i + 2;
    } else {
        return i;
    }
    return i + 1;
}

static bool has_time_weighted_average(const range_options *o)
{
    return memchr(o->kinds, AGGREGATE_TWA, o->n_kinds) != NULL;
}

void range_check_options(nd_cmd *c, range_options *o)
{
    if (o->align_ms && !o->n_kinds)
        cmd_error(c, ERR_ALIGN);
    if (o->empty && !o->n_kinds)
        cmd_error(c, "ERR TSDB: EMPTY flag should be the last argument of AGGREGATION");
    if (o->by_time && o->n_times &&
        !has_time_weighted_average(o)) { /* samples outside the listed times need not be read */
        o->from = o->times[0] > o->from && !o->empty ? o->times[0] : o->from;
        o->to = o->times[o->n_times - 1] < o->to && !o->empty ? o->times[o->n_times - 1] : o->to;
    }
}

void range_options_free(range_options *o)
{
    free(o->times);
    o->times = NULL;
}

/* ---- rows ---- */

void range_rows_free(range_rows *rows)
{
    free(rows->ts);
    free(rows->v);
    *rows = (range_rows){0};
}

/* Reserves n more rows. Returns false after replying with an error if the reply would be too long. */
static bool rows_reserve(nd_cmd *c, range_rows *rows, uint64_t n)
{
    const uint64_t most = c->max_reply_size / (ROW_BYTES + RANGE_VALUE_BYTES * (uint64_t)rows->width);
    if (n > most || rows->n + n > most) {
        cmd_refuse(c, "ERR this answer is more than output_bytes_max: ask for fewer samples at a time");
        return false;
    }
    if (rows->n + n > rows->cap) {
        rows->cap = 2 * rows->cap > rows->n + n ? 2 * rows->cap : (uint32_t)(rows->n + n);
        rows->ts = realloc(rows->ts, rows->cap * sizeof *rows->ts);
        rows->v = realloc(rows->v, (size_t)rows->cap * rows->width * sizeof *rows->v);
        ND_ASSERT(rows->ts && rows->v);
    }
    return true;
}

static void rows_reverse(range_rows *rows)
{
    for (uint32_t i = 0, k = rows->n; i + 1 < k; i++) {
        k--;
        const int64_t ts = rows->ts[i];
        rows->ts[i] = rows->ts[k];
        rows->ts[k] = ts;
        for (uint32_t w = 0; w < rows->width; w++) {
            double *a = &rows->v[(size_t)i * rows->width + w], *b = &rows->v[(size_t)k * rows->width + w], v = *a;
            *a = *b;
            *b = v;
        }
    }
}

void range_reply(nd_cmd *c, const range_rows *rows)
{
    const size_t at = c->reply->len;
    cmd_reply_array(c, rows->n);
    for (uint32_t i = 0; i < rows->n && cmd_reply_fits(c, at); i++) {
        cmd_reply_array(c, 1 + rows->width);
        cmd_reply_int(c, rows->ts[i]);
        for (uint32_t w = 0; w < rows->width; w++)
            series_reply_value(c, rows->v[(size_t)i * rows->width + w]);
    }
}

/* ---- samples ---- */

/* Moves the samples that pass the filters to the front, and returns their number. */
static uint32_t filter_samples(const range_options *o, int64_t *ts, double *v, uint32_t n)
{
    uint32_t kept = 0;
    for (uint32_t i = 0; i < n; i++) {
        if (o->by_value && !(v[i] >= o->low && v[i] <= o->high))
            continue;
        if (o->by_time && !bsearch(&ts[i], o->times, o->n_times, sizeof *ts, cmp_times))
            continue;
        ts[kept] = ts[i];
        v[kept++] = v[i];
    }
    return kept;
}

static uint32_t next_samples(series_reader *r, const range_options *o)
{
    while (series_read_next(r)) {
        const uint32_t n = r->n - r->at;
        const uint32_t kept = o->by_value || o->by_time ? filter_samples(o, r->ts + r->at, r->v + r->at, n) : n;
        if (kept)
            return kept;
    }
    return 0;
}

static void collect_raw_samples(nd_cmd *c, series *s, const range_options *o, int64_t from, sample newest,
                                range_rows *rows)
{
    series_reader r;
    series_read(&r, s, from, o->to, o->back);
    r.newest = newest;
    for (uint32_t n; rows->n < o->count && (n = next_samples(&r, o)) > 0 && rows_reserve(c, rows, n);) {
        for (uint32_t i = 0; i < n && rows->n < o->count; i++, rows->n++) {
            const uint32_t k = r.at + (o->back ? n - 1 - i : i);
            rows->ts[rows->n] = r.ts[k];
            rows->v[rows->n] = r.v[k];
        }
    }
    series_read_end(&r);
}

/* ---- buckets ---- */

int64_t range_bucket_start(int64_t ts, int64_t bucket_ms, int64_t align_ms)
{
    int64_t behind = ts % bucket_ms - align_ms % bucket_ms;
    behind += behind < 0 ? bucket_ms : 0;
    return ts > behind ? ts - behind : 0;
}

typedef struct buckets { /* state of an aggregation, which fills buckets in order of time */
    nd_cmd *c;
    const range_options *o;
    range_rows *rows;
    bool begun;
    int64_t begin, end; /* bounds of the current bucket */
    aggregate of[AGGREGATORS];
    sample before; /* the newest sample before the bucket */
} buckets;

/* Returns the time-weighted average over the part of the current bucket that lies in the requested range. */
static double weighted_average(const buckets *b, const aggregate *a, sample behind)
{
    const range_options *o = b->o;
    const bool cut_begin = o->from > b->begin, cut_end = o->to < b->end - 1;
    sample before = b->before;
    before.known &= !(cut_begin && isnan(before.v));
    behind.known &= !(cut_end && isnan(behind.v));
    return aggregate_weighted_average(a, cut_begin ? o->from : b->begin, cut_end ? o->to + 1 : b->end, before, behind);
}

static void finish_bucket(buckets *b, sample behind)
{
    const range_options *o = b->o;
    if (!rows_reserve(b->c, b->rows, 1))
        return;
    b->rows->ts[b->rows->n] = o->at == RANGE_START ? b->begin
                              : o->at == RANGE_END ? b->end
                                                   : b->begin + (b->end - b->begin) / 2;
    for (uint32_t k = 0; k < o->n_kinds; k++) {
        const aggregate *a = &b->of[k];
        double v = aggregate_value(a, o->kinds[k]);
        if (o->kinds[k] == AGGREGATE_TWA)
            v = weighted_average(b, a, behind);
        else if (a->count == 0 && o->kinds[k] == AGGREGATE_SUM)
            v = 0;
        else if (a->count == 0 && o->kinds[k] == AGGREGATE_LAST && b->before.known)
            v = b->before.v;
        b->rows->v[(size_t)b->rows->n * b->rows->width + k] = v;
    }
    b->rows->n++;
}

static void begin_bucket(buckets *b, int64_t ts)
{
    const range_options *o = b->o;
    b->begin = range_bucket_start(ts, o->bucket_ms, o->align_ms);
    const int64_t offset = b->begin ? 0 : (o->bucket_ms - o->align_ms % o->bucket_ms) % o->bucket_ms;
    if (ckd_add(&b->end, b->begin, o->bucket_ms - offset))
        b->end = INT64_MAX;
    memset(b->of, 0, o->n_kinds * sizeof *b->of);
    b->begun = true;
}

/* Emits the requested empty buckets that begin at or before `until`. */
static void fill_gap(buckets *b, int64_t until, sample behind)
{
    const uint64_t left = b->o->back ? UINT64_MAX : b->o->count - b->rows->n;
    const uint64_t gap = b->end <= until ? (uint64_t)(until - b->end) / (uint64_t)b->o->bucket_ms : 0;
    if (!rows_reserve(b->c, b->rows, gap < left ? gap : left))
        return;
    while (b->end <= until && b->end != INT64_MAX && !cmd_stopped(b->c) && (b->rows->n < b->o->count || b->o->back)) {
        begin_bucket(b, b->end);
        finish_bucket(b, behind);
    }
}

static int64_t bucket_start(const buckets *b, int64_t ts)
{
    return range_bucket_start(ts, b->o->bucket_ms, b->o->align_ms);
}

/* Adds the samples to their buckets. */
static void add_samples(buckets *b, const int64_t *ts, const double *v, uint32_t n)
{
    const range_options *o = b->o;
    for (uint32_t i = 0, k; i < n && !cmd_stopped(b->c); i = k) {
        if (b->begun && ts[i] >= b->end) {
            const sample behind = {ts[i], v[i], true};
            finish_bucket(b, behind);
            b->before = b->of[0].last.known ? b->of[0].last : b->before;
            if (o->empty)
                fill_gap(b, bucket_start(b, ts[i]) - 1, behind);
            b->begun = false;
        }
        if (b->rows->n >= o->count && !o->back)
            return;
        if (!b->begun)
            begin_bucket(b, ts[i]);
        for (k = i + 1; k < n && ts[k] < b->end;)
            k++;
        for (uint32_t a = 0; a < o->n_kinds; a++)
            aggregate_add(&b->of[a], o->kinds[a], ts + i, v + i, k - i);
    }
}

/* Emits the empty buckets before the first non-empty one, if an earlier sample lies outside the requested range. */
static void fill_leading_gap(buckets *b, int64_t from, int64_t until, sample behind)
{
    if (!b->o->empty || !b->before.known || bucket_start(b, from) > until)
        return;
    begin_bucket(b, from);
    finish_bucket(b, behind);
    fill_gap(b, until, behind);
    b->begun = false;
}

static void aggregate_buckets(nd_cmd *c, series *s, const range_options *o, int64_t from, sample newest,
                              range_rows *rows)
{
    series_reader r;
    buckets b = {.c = c, .o = o, .rows = rows};
    if (from > 0 && (o->empty || from == bucket_start(&b, from) || (from == o->from && has_time_weighted_average(o))))
        b.before = series_at_or_before(s, from - 1);
    series_read(&r, s, from, o->to, false);
    r.newest = newest;
    for (uint32_t n; !cmd_stopped(c) && (rows->n < o->count || o->back) && (n = next_samples(&r, o)) > 0;) {
        const int64_t *ts = r.ts + r.at;
        if (!b.begun && rows->n == 0)
            fill_leading_gap(&b, from, bucket_start(&b, *ts) - 1, (sample){*ts, r.v[r.at], true});
        add_samples(&b, ts, r.v + r.at, n);
    }
    series_read_end(&r);
    if (cmd_stopped(c) || (rows->n >= o->count && !o->back))
        return;
    const sample behind = o->to < INT64_MAX ? series_at_or_after(s, o->to + 1) : (sample){0};
    if (b.begun) {
        finish_bucket(&b, behind);
        b.before = b.of[0].last.known ? b.of[0].last : b.before;
        if (o->empty && behind.known)
            fill_gap(&b, o->to, behind);
    } else if (behind.known && rows->n == 0) {
        fill_leading_gap(&b, from, o->to, behind);
    }
}

/* Computes only the newest buckets, widening a window back from the newest sample until it has enough. */
static void aggregate_newest_buckets(nd_cmd *c, series *s, const range_options *o, int64_t from, sample newest,
                                     range_rows *rows)
{
    const sample last = newest.known && newest.ts <= o->to ? newest : series_at_or_before(s, o->to);
    const int64_t most = last.ts / o->bucket_ms;
    for (int64_t buckets = 4 * (int64_t)o->count; last.known && !cmd_stopped(c);
         buckets = buckets < most / 16 ? 16 * buckets : most) {
        const int64_t begin =
            buckets < most ? range_bucket_start(last.ts - buckets * o->bucket_ms, o->bucket_ms, o->align_ms) : 0;
        rows->n = 0;
        aggregate_buckets(c, s, o, begin > from ? begin : from, newest, rows);
        if (begin <= from || rows->n >= o->count)
            return;
    }
}

void range_run_query(nd_cmd *c, series *s, const range_options *o, sample newest, range_rows *rows)
{
    const sample last = series_last_sample(s);
    const int64_t oldest = o->with_expired ? 0 : series_retention_start(s, last),
                  from = oldest > o->from ? oldest : o->from;
    rows->width = o->n_kinds ? o->n_kinds : 1;
    if (!(last.known || newest.known) || cmd_stopped(c))
        return;
    if (!o->n_kinds) {
        collect_raw_samples(c, s, o, from, newest, rows);
        return;
    }
    if (o->back && o->count < NEWEST_MAX)
        aggregate_newest_buckets(c, s, o, from, newest, rows);
    else
        aggregate_buckets(c, s, o, from, newest, rows);
    if (o->back)
        rows_reverse(rows);
    if (rows->n > o->count)
        rows->n = (uint32_t)o->count;
}
