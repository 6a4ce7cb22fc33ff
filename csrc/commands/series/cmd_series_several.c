/* cmd_series_several.c: TS.NRANGE and TS.NREVRANGE: several series as the columns of one table. */
#include "commands/series/rules.h"

#include <math.h>

typedef struct column { /* one series, which gives a column for each aggregator */
    range_options o;
    range_rows rows;
    uint32_t at;
} column;

/* Parses AGGREGATION, then aggregators for each key, and the size of buckets. */
static void parse_aggregation(nd_cmd *c, uint32_t i, column *of, uint32_t n)
{
    const int64_t bucket_ms =
        cmd_arg_in_range(c, i + 1 + n, 1, INT64_MAX, "ERR TSDB: bucketDuration must be greater than zero");
    for (uint32_t k = 0; k < n; k++) {
        range_parse_aggregators(c, i + 1 + k, &of[k].o);
        of[k].o.bucket_ms = bucket_ms;
    }
}

/* All columns have the same options, but for their aggregators. */
static void parse_options(nd_cmd *c, uint32_t i, column *of, uint32_t n, range_options *all)
{
    uint32_t aggregation = 0, next;
    range_parse_bounds(c, i, all);
    for (i += 2; i < c->argc && !cmd_stopped(c); i = next) {
        const bool aggregates = cmd_is_word(cmd_arg(c, i), "aggregation") && c->argc - i > n + 1;
        aggregation = aggregates ? i : aggregation;
        next = aggregates ? i + 2 + n : range_parse(c, i, all);
        if (next == i)
            cmd_error(c, ERR_SYNTAX);
    }
    for (uint32_t k = 0; k < n; k++)
        of[k].o = *all;
    if (aggregation && !cmd_stopped(c))
        parse_aggregation(c, aggregation, of, n);
    for (uint32_t k = 0; k < n && !cmd_stopped(c); k++)
        range_check_options(c, &of[k].o);
}

/* Finds the next timestamp among all columns. Returns false if all are exhausted. */
static bool next_timestamp(const column *of, uint32_t n, bool back, int64_t *ts)
{
    bool found = false;
    for (uint32_t k = 0; k < n; k++) {
        if (of[k].at == of[k].rows.n)
            continue;
        const int64_t own = of[k].rows.ts[of[k].at];
        if (!found || (back ? own > *ts : own < *ts))
            *ts = own;
        found = true;
    }
    return found;
}

static void reply_rows(nd_cmd *c, column *of, uint32_t n, const range_options *all)
{
    const size_t at = c->reply->len;
    uint64_t rows = 0, width = 0;
    int64_t ts = 0;
    for (uint32_t k = 0; k < n; k++)
        width += of[k].rows.width;
    while (rows < all->count && next_timestamp(of, n, all->back, &ts) && cmd_reply_fits(c, at)) {
        cmd_reply_array(c, 2);
        cmd_reply_int(c, ts);
        cmd_reply_array(c, width);
        for (uint32_t k = 0; k < n; k++) {
            range_rows *r = &of[k].rows;
            const bool there = of[k].at < r->n && r->ts[of[k].at] == ts;
            for (uint32_t w = 0; w < r->width; w++)
                series_reply_value(c, there ? r->v[(size_t)of[k].at * r->width + w] : NAN);
            of[k].at += there;
        }
        rows++;
    }
    cmd_insert_array_header(c, at, rows);
}

/* TS.NRANGE numkeys key ... from to [TS.RANGE's options] */
static void nrange_command(nd_cmd *c, bool back)
{
    range_options all = {.back = back, .count = UINT64_MAX};
    const uint32_t end = cmd_index_after_keys(c, 1, "ERR TSDB: numkeys should be greater than 0", ERR_SYNTAX),
                   n = end - 2;
    column *of = calloc((size_t)n + 1, sizeof *of);
    ND_ASSERT(of);
    if (!cmd_stopped(c) && end + 2 > c->argc)
        cmd_error(c, ERR_SYNTAX);
    if (!cmd_stopped(c))
        parse_options(c, end, of, n, &all);
    const size_t max_reply_size = c->max_reply_size;
    for (uint32_t k = 0; k < n && !cmd_stopped(c); k++) {
        series s;
        range_rows *rows = &of[k].rows;
        series_open_existing(c, 2 + k, &s);
        if (!cmd_stopped(c))
            range_run_query(c, &s, &of[k].o,
                            all.latest ? series_latest_bucket(c, &s, &all.coming) : (sample){.known = false}, rows);
        c->max_reply_size -= (size_t)RANGE_VALUE_BYTES * rows->width * rows->n; /* all columns are kept until the end */
    }
    c->max_reply_size = max_reply_size;
    if (!cmd_stopped(c))
        reply_rows(c, of, n, &all);
    for (uint32_t k = 0; k < n; k++)
        range_rows_free(&of[k].rows);
    range_options_free(&all);
    free(of);
}

static void cmd_ts_nrange(nd_cmd *c) { nrange_command(c, false); }

static void cmd_ts_nrevrange(nd_cmd *c) { nrange_command(c, true); }

const nd_cmd_reg nd_cmds_series_several[] = {
    {"ts_nrange", cmd_ts_nrange}, {"ts_nrevrange", cmd_ts_nrevrange}, {NULL, NULL}};
