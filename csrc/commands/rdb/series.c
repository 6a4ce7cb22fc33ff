/* series.c: see series.h. After the module's number: the meta data with the labels, as a string; then of each block the
 * time of its first sample, and its bytes. */
#include "commands/rdb/series.h"

#include <errno.h>

#include "commands/rdb/reader.h"

#define MODULE nd_rdb_module_id("nd-series", 1)

void rdb_series_write(nd_reply *to, series *s, bool with_rules, uint64_t bytes_max)
{
    nd_reply first;
    series_blocks b;
    int64_t begin;
    nd_arg block;
    series_extra x = series_load_extra(s);
    const series_extra labels = {.labels = x.labels, .n_labels = x.n_labels};
    series_meta meta = s->meta;
    nd_reply_init(&first);
    series_extra_write(&first, &meta, with_rules ? &x : &labels);
    nd_rdb_put_length(to, MODULE);
    nd_rdb_put_length(to, RDB_PART_STRING);
    nd_rdb_put_string(to, first.buf, (uint32_t)first.len);
    series_blocks_begin(&b, s, 1, nd_coll_count(&s->h) - 1, false);
    while (to->len < bytes_max && series_blocks_next(&b, &begin, &block)) {
        nd_rdb_put_length(to, RDB_PART_UNSIGNED);
        nd_rdb_put_length(to, (uint64_t)begin);
        nd_rdb_put_length(to, RDB_PART_STRING);
        nd_rdb_put_string(to, block.ptr, block.len);
    }
    series_blocks_end(&b);
    nd_rdb_put_length(to, RDB_PART_END);
    nd_reply_free(&first);
    series_extra_free(&x);
}

/* ---- reading ---- */

/* Reads a string part, which the caller frees. */
static nd_arg read_module_string(reader *r)
{
    r->bad |= reader_next_length(r) != RDB_PART_STRING;
    return reader_next_string(r);
}

bool rdb_is_series(const uint8_t *p, uint64_t n)
{
    reader r = {.p = p, .end = p + n};
    return reader_next_length(&r) == MODULE;
}

/* Reads the series' metadata. Only validates it if `to` is NULL. */
static void read_metadata(reader *r, bool with_rules, nd_cmd *c, series *to)
{
    nd_arg first = read_module_string(r);
    series_meta meta = {0};
    series_extra x = {0};
    r->bad |= first.len < sizeof meta || first.len > SERIES_EXTRA_BYTES_MAX;
    if (!r->bad) {
        memcpy(&meta, first.ptr, sizeof meta);
        r->bad |= !series_extra_read(&meta, first.ptr + sizeof meta, first.len - (uint32_t)sizeof meta, &x);
        r->bad |= meta.policy >= SERIES_POLICIES || (!with_rules && (meta.rules || meta.derived)) ||
                  meta.retention_ms < 0 || meta.ignore_ms < 0 || !(meta.ignore_value >= 0);
    }
    if (!r->bad && to) {
        to->meta = meta;
        series_save_meta(c, to, &x);
    }
    series_extra_free(&x);
    reader_free_string(&first);
}

/* Reads a block, whose samples must be later than `last`. */
static int64_t read_block(reader *r, int64_t last, series *to)
{
    int64_t ts[SAMPLES_MAX];
    double v[SAMPLES_MAX];
    const uint64_t begin = reader_next_length(r);
    nd_arg block = read_module_string(r);
    uint32_t n = r->bad || begin > INT64_MAX || block.len > SAMPLES_OPEN_MAX
                     ? 0
                     : samples_read((int64_t)begin, block.ptr, block.len, ts, v);
    r->bad |= n == 0;
    for (uint32_t i = 0; i < n; i++) {
        r->bad |= ts[i] <= last;
        last = ts[i];
    }
    if (!r->bad && to)
        series_add_block(to, ts, v, n);
    reader_free_string(&block);
    return last;
}

static int64_t read_series(const uint8_t *p, uint64_t n, bool with_rules, nd_cmd *c, series *to)
{
    reader r = {.p = p, .end = p + n};
    int64_t last = -1;
    uint64_t part;
    r.bad = reader_next_length(&r) != MODULE;
    read_metadata(&r, with_rules, c, to);
    while ((part = reader_next_length(&r)) == RDB_PART_UNSIGNED && !r.bad)
        last = read_block(&r, last, to);
    return r.bad || part != RDB_PART_END ? -EBADMSG : r.p - p;
}

int64_t rdb_series_measure(const uint8_t *p, uint64_t n, bool with_rules)
{
    return read_series(p, n, with_rules, NULL, NULL);
}

void rdb_series_store(nd_cmd *c, uint32_t key, const uint8_t *p, uint64_t n)
{
    series s = {.h = cmd_coll_new(c, key, ND_TYPE_SERIES)};
    read_series(p, n, true, c, &s);
}
