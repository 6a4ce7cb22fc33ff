/* table.c: see table.h. */
#include "commands/series/table.h"

#include "base/slot.h"
#include "commands/series/cold.h"
#include "commands/series/index.h"
#include "commands/series/range.h"

#define LISTED_MAX 1024   /* a listing starts no further vShard after this many series */
#define ENTRIES_MAX 32768 /* a listing also stops after this many index entries, matching or not */
#define MATCH_ENTRIES 512 /* the same for MATCH, which opens the series of each entry */
#define MATCH_BYTES (1u << 17)
#define PAGE_MAX (1 << 20) /* most samples in a page */
#define COLD_SHARE 8       /* a page begins no other series once it needs this fraction of the memory for old samples */

enum { LIST_VSHARD = 4, LIST_PREFIX, LIST_LABELS }; /* argument indexes */
enum { MATCH_VSHARD = 4, MATCH_FIRST, MATCH_LABELS };
enum { PAGE_SAMPLES = 4, PAGE_RESUME, PAGE_FIRST, PAGE_LAST, PAGE_KEYS };

typedef struct listing {
    nd_cmd *c;
    uint32_t listed;
    int64_t first; /* MATCH leaves out the series that end before this time */
} listing;

static void list_series(void *ctx, series *s, const series_extra *x)
{
    listing *l = ctx;
    nd_cmd *c = l->c;
    const nd_arg key = nd_db_strip_prefix(&s->h.key);
    l->listed++;
    cmd_reply_bulk(c, &key);
    for (uint32_t i = LIST_LABELS; i < c->argc; i++) {
        const nd_arg *value = series_label_value(x, cmd_arg(c, i));
        if (value)
            cmd_reply_bulk(c, value);
        else
            cmd_reply_nil(c);
    }
}

void series_table_list(nd_cmd *c)
{
    const size_t at = c->reply->len;
    listing l = {.c = c};
    if (c->argc < LIST_LABELS) {
        cmd_error(c, ERR_SYNTAX);
        return;
    }
    uint32_t vshard = (uint32_t)cmd_arg_in_range(c, LIST_VSHARD, c->vshard_first, c->vshard_last, ERR_SYNTAX);
    const series_filters filters = {.prefix = *cmd_arg(c, LIST_PREFIX), .unlabelled = true};
    uint64_t entries = 0;
    for (; vshard <= c->vshard_last && l.listed < LISTED_MAX && entries < ENTRIES_MAX && !cmd_stopped(c); vshard++)
        entries += series_find(c, vshard, 0, &filters, list_series, &l);
    cmd_reply_int(c, vshard);
    if (cmd_reply_fits(c, at))
        cmd_insert_array_header(c, at, (uint64_t)l.listed * (1 + c->argc - LIST_LABELS) + 1);
}

static void list_with_all_labels(void *ctx, series *s, const series_extra *x)
{
    listing *l = ctx;
    const sample last = series_last_sample(s);
    if (!last.known || last.ts < l->first)
        return;
    l->listed++;
    cmd_reply_bulk(l->c, &s->h.key);
    cmd_reply_array(l->c, 2 * (uint64_t)x->n_labels);
    for (uint32_t i = 0; i < x->n_labels; i++) {
        cmd_reply_bulk(l->c, &x->labels[i].name);
        cmd_reply_bulk(l->c, &x->labels[i].value);
    }
}

/* Parses the labels of MATCH or, with `has_sets`, of MATCHSETS. The caller frees the result's `v`. */
static series_filters parse_wanted_labels(nd_cmd *c, bool has_sets)
{
    series_filters filters = {.v = calloc(c->argc, sizeof *filters.v)};
    ND_ASSERT(filters.v);
    for (uint32_t i = MATCH_LABELS; i < c->argc && !cmd_stopped(c);) {
        const uint32_t first_value = i + 1 + has_sets;
        if (first_value >= c->argc) {
            cmd_error(c, ERR_SYNTAX);
            break;
        }
        const uint32_t n = has_sets ? (uint32_t)cmd_arg_in_range(c, i + 1, 1, c->argc - first_value, ERR_SYNTAX) : 1;
        filters.v[filters.n++] =
            (series_filter){.label = c->argv[i], .values = (nd_arg *)&c->argv[first_value], .n = n};
        i = first_value + n;
    }
    return filters;
}

void series_table_match(nd_cmd *c, bool has_sets)
{
    const size_t at = c->reply->len;
    if (c->argc < MATCH_LABELS) {
        cmd_error(c, ERR_SYNTAX);
        return;
    }
    uint32_t vshard = (uint32_t)cmd_arg_in_range(c, MATCH_VSHARD, c->vshard_first, c->vshard_last, ERR_SYNTAX);
    listing l = {.c = c, .first = cmd_arg_in_range(c, MATCH_FIRST, 0, INT64_MAX, ERR_SYNTAX)};
    const series_filters filters = parse_wanted_labels(c, has_sets);
    uint64_t entries = 0;
    while (vshard <= c->vshard_last && entries < MATCH_ENTRIES && c->reply->len - at < MATCH_BYTES && !cmd_stopped(c))
        entries += series_find(c, vshard++, 0, &filters, list_with_all_labels, &l);
    free(filters.v);
    cmd_reply_int(c, vshard);
    if (cmd_reply_fits(c, at))
        cmd_insert_array_header(c, at, 2 * (uint64_t)l.listed + 1);
}

static bool exceeds_cold_cache_share(const nd_cmd *c)
{
    return c->cold && c->parts_bytes > c->cold->cache.bytes_max / COLD_SHARE;
}

void series_table_reply_sample_page(nd_cmd *c)
{
    enum { COUNTS, TIMES, VALUES, STRINGS };
    nd_reply page[STRINGS];
    if (c->argc < PAGE_KEYS) {
        cmd_error(c, ERR_SYNTAX);
        return;
    }
    range_options o = {.count = (uint64_t)cmd_arg_in_range(c, PAGE_SAMPLES, 1, PAGE_MAX, ERR_SYNTAX)};
    const int64_t resume = cmd_arg_in_range(c, PAGE_RESUME, 0, INT64_MAX, ERR_SYNTAX);
    const int64_t first = cmd_arg_in_range(c, PAGE_FIRST, 0, INT64_MAX, ERR_SYNTAX);
    o.to = cmd_arg_in_range(c, PAGE_LAST, 0, INT64_MAX, ERR_SYNTAX);
    for (int k = 0; k < STRINGS; k++)
        nd_reply_init(&page[k]);
    for (uint32_t i = PAGE_KEYS; i < c->argc && o.count && !exceeds_cold_cache_share(c) && !cmd_stopped(c); i++) {
        const uint32_t vshard = nd_vshard_of_key(cmd_arg(c, i));
        range_rows rows = {0};
        series s;
        if (vshard < c->vshard_first || vshard > c->vshard_last) {
            cmd_error(c, ERR_SYNTAX);
            break;
        }
        o.from = i == PAGE_KEYS ? resume : first;
        series_open_key(c, vshard, cmd_arg(c, i), &s);
        if (s.h.exists)
            range_run_query(c, &s, &o, (sample){.known = false}, &rows);
        nd_reply_raw(&page[COUNTS], &rows.n, sizeof rows.n);
        if (rows.n) {
            nd_reply_raw(&page[TIMES], rows.ts, rows.n * sizeof *rows.ts);
            nd_reply_raw(&page[VALUES], rows.v, rows.n * sizeof *rows.v);
        }
        o.count -= rows.n;
        range_rows_free(&rows);
    }
    cmd_reply_array(c, STRINGS);
    for (int k = 0; k < STRINGS; k++) {
        cmd_reply_bulk(c, &(nd_arg){page[k].len ? page[k].buf : (const uint8_t *)"", (uint32_t)page[k].len});
        nd_reply_free(&page[k]);
    }
}
