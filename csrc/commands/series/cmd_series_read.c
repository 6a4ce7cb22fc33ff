/* cmd_series_read.c: commands that read one time series: TS.GET, TS.RANGE, TS.REVRANGE and TS.INFO. */
#include "commands/series/rules.h"

/* TS.GET key [LATEST] */
static void cmd_ts_get(nd_cmd *c)
{
    series s;
    const bool given = c->argc == 5 && cmd_is_word(cmd_arg(c, 3), "nd.coming");
    const range_options o = {.latest = c->argc > 2, .coming = given ? *cmd_arg(c, 4) : (nd_arg){0}};
    if ((c->argc > 3 && !given) || (o.latest && !cmd_is_word(cmd_arg(c, 2), "latest")))
        cmd_error(c, ERR_SYNTAX);
    series_open_existing(c, 1, &s);
    series_reply_last(c, &s, &o);
}

bool series_has_latest_option(const nd_arg *argv, uint32_t argc)
{
    for (uint32_t i = 2; i < argc; i++)
        if (cmd_is_word(&argv[i], "latest"))
            return true;
    return false;
}

/* TS.RANGE key from to [LATEST] [FILTER_BY_TS time ...] [FILTER_BY_VALUE min max] [COUNT n]
 * [[ALIGN a] AGGREGATION aggregators bucket [BUCKETTIMESTAMP b] [EMPTY]] */
static void range_command(nd_cmd *c, bool back)
{
    series s;
    range_options o = {.back = back, .count = UINT64_MAX};
    range_rows rows = {0};
    range_parse_bounds(c, 2, &o);
    for (uint32_t i = 4, next; i < c->argc && !cmd_stopped(c); i = next) {
        next = range_parse(c, i, &o);
        if (next == i)
            cmd_error(c, ERR_SYNTAX);
    }
    range_check_options(c, &o);
    series_open_existing(c, 1, &s);
    if (!cmd_stopped(c))
        range_run_query(c, &s, &o, o.latest ? series_latest_bucket(c, &s, &o.coming) : (sample){.known = false}, &rows);
    range_reply(c, &rows);
    range_rows_free(&rows);
    range_options_free(&o);
}

static void cmd_ts_range(nd_cmd *c) { range_command(c, false); }

static void cmd_ts_revrange(nd_cmd *c) { range_command(c, true); }

/* ---- TS.INFO ---- */

#define ROW_FRAME_BYTES 48 /* a row's memory overhead besides key and value */
#define PAGE_FRAME 1.1     /* the ratio of a page's size to the bytes in it */

typedef struct series_stats {
    uint64_t samples, blocks;
    int64_t bytes; /* approximate memory usage */
    sample first, last;
} series_stats;

/* Returns how many samples of the element at `rank` are older than this time. */
static uint64_t count_older_samples(series *s, uint64_t rank, int64_t oldest)
{
    series_blocks b;
    int64_t begin, ts[SAMPLES_MAX];
    double v[SAMPLES_MAX];
    nd_arg block;
    uint64_t found = 0;
    series_blocks_begin(&b, s, rank, 1, false);
    b.to = oldest - 1;
    while (series_blocks_next(&b, &begin, &block) && begin < oldest) {
        const uint32_t n = samples_read(begin, block.ptr, block.len, ts, v);
        for (uint32_t i = 0; i < n && ts[i] < oldest; i++)
            found++;
    }
    series_blocks_end(&b);
    return found;
}

/* Computes the series' statistics. Samples beyond the retention do not count, even if their block is still stored. */
static series_stats compute_stats(series *s)
{
    series_stats f = {.last = series_last_sample(s)};
    nd_walker w;
    nd_elem e;
    const int64_t oldest = series_retention_start(s, f.last);
    const uint64_t rank = f.last.known ? series_block_rank_at_time(s, oldest) : 0, first = rank ? rank : 1;
    nd_walker_begin(&w, &s->h, ND_TREE_MAIN, first, f.last.known ? UINT64_MAX : 0, false);
    while (nd_walker_next(&w, &e)) {
        f.samples += series_sample_count(&e);
        f.bytes += e.size;
        f.blocks += series_is_archive_ref(&e) ? cold_ref_decode(e.val.ptr, e.val.len).blocks : 1;
    }
    nd_walker_end(&w);
    if (rank)
        f.samples -= count_older_samples(s, rank, oldest);
    if (f.last.known)
        f.first = series_at_or_after(s, oldest);
    f.bytes = (int64_t)((double)f.bytes * PAGE_FRAME) + ROW_FRAME_BYTES + s->h.key.len;
    return f;
}

static void reply_field_name(nd_cmd *c, const char *text) { nd_reply_simple(c->reply, text); }

static void reply_int_field(nd_cmd *c, const char *text, int64_t v)
{
    reply_field_name(c, text);
    cmd_reply_int(c, v);
}

static void reply_key(nd_cmd *c, const nd_arg *key)
{
    const nd_arg shown = nd_db_strip_prefix(key);
    cmd_reply_bulk(c, &shown);
}

/* Replies with the rules: a map by target, or an array in RESP2. */
static void reply_rules(nd_cmd *c, const series_extra *x)
{
    const bool map = c->reply->resp == 3;
    (map ? nd_reply_map : nd_reply_array)(c->reply, x->n_rules);
    for (uint32_t i = 0; i < x->n_rules; i++) {
        const series_rule *r = &x->rules[i];
        if (!map)
            cmd_reply_array(c, 4);
        reply_key(c, &r->to);
        if (map)
            cmd_reply_array(c, 3);
        cmd_reply_int(c, r->bucket_ms);
        reply_field_name(c, aggregator_name(r->kind));
        cmd_reply_int(c, r->align_ms);
    }
}

/* Replies with the blocks, for TS.INFO DEBUG. */
static void reply_blocks(nd_cmd *c, series *s, uint64_t blocks)
{
    series_blocks b;
    int64_t begin, ts[SAMPLES_MAX];
    double v[SAMPLES_MAX];
    nd_arg block;
    const sample last = series_last_sample(s);
    const uint64_t rank = last.known ? series_block_rank_at_time(s, series_retention_start(s, last)) : 0;
    const size_t at = c->reply->len;
    reply_field_name(c, "keySelfName");
    cmd_reply_key(c, 1);
    reply_field_name(c, "Chunks");
    cmd_reply_array(c, blocks);
    series_blocks_begin(&b, s, rank ? rank : 1, blocks, false);
    while (cmd_reply_fits(c, at) && series_blocks_next(&b, &begin, &block)) {
        const uint32_t n = samples_read(begin, block.ptr, block.len, ts, v);
        nd_reply_map(c->reply, 5);
        reply_int_field(c, "startTimestamp", ts[0]);
        reply_int_field(c, "endTimestamp", ts[n - 1]);
        reply_int_field(c, "samples", n);
        reply_int_field(c, "size", block.len);
        reply_field_name(c, "bytesPerSample");
        series_reply_value(c, (double)block.len / n);
    }
    series_blocks_end(&b);
}

/* TS.INFO key [DEBUG] */
static void cmd_ts_info(nd_cmd *c)
{
    series s;
    const bool debug = c->argc == 3 && cmd_is_word(cmd_arg(c, 2), "debug");
    if (c->argc > 2 && !debug)
        cmd_error(c, ERR_SYNTAX);
    series_open_existing(c, 1, &s);
    if (cmd_stopped(c))
        return;
    const series_stats f = compute_stats(&s);
    series_extra x = series_extra_with_valid_rules(c, &s);
    nd_reply_map(c->reply, debug ? 16 : 14);
    reply_int_field(c, "totalSamples", (int64_t)f.samples);
    reply_int_field(c, "memoryUsage", f.bytes);
    reply_int_field(c, "firstTimestamp", f.first.ts);
    reply_int_field(c, "lastTimestamp", f.last.ts);
    reply_int_field(c, "retentionTime", s.meta.retention_ms);
    reply_int_field(c, "chunkCount", (int64_t)f.blocks);
    reply_int_field(c, "chunkSize", s.meta.chunk_bytes);
    reply_field_name(c, "chunkType");
    reply_field_name(c, s.meta.plain ? "uncompressed" : "compressed");
    reply_field_name(c, "duplicatePolicy");
    if (series_policy_name(s.meta.policy))
        reply_field_name(c, series_policy_name(s.meta.policy));
    else
        cmd_reply_nil(c);
    reply_field_name(c, "labels");
    series_reply_labels(c, &x, NULL, 0);
    reply_field_name(c, "sourceKey");
    if (x.source.ptr)
        reply_key(c, &x.source);
    else
        cmd_reply_nil(c);
    reply_field_name(c, "rules");
    reply_rules(c, &x);
    reply_int_field(c, "ignoreMaxTimeDiff", s.meta.ignore_ms);
    reply_field_name(c, "ignoreMaxValDiff");
    series_reply_value(c, s.meta.ignore_value);
    if (debug)
        reply_blocks(c, &s, f.blocks);
    series_extra_free(&x);
}

const nd_cmd_reg nd_cmds_series_read[] = {{"ts_get", cmd_ts_get},     {"nd_ts_coming", series_reply_latest_bucket},
                                          {"ts_range", cmd_ts_range}, {"ts_revrange", cmd_ts_revrange},
                                          {"ts_info", cmd_ts_info},   {NULL, NULL}};
