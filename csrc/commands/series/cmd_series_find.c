/* cmd_series_find.c: one group's part of queries by label, such as TS.MGET and TS.MRANGE.
 * workers/frontend/handlers/series.py puts the parts together. */
#define _GNU_SOURCE /* memmem */
#include "commands/series/index.h"
#include "commands/series/rules.h"
#include "commands/series/table.h"

#define SLICE_SERIES 500 /* a slice ends with the vShard in which this many series have been examined */
#define SLICE_BYTES (1u << 20)

typedef enum wanted { KEYS, NEWEST, RANGE, LABELS } wanted;

typedef struct label_query {
    nd_cmd *c;
    size_t at;  /* offset at which the reply begins */
    uint64_t n; /* number of strings in the reply */
    wanted what;
    range_options o;
    bool with_labels, without_empty;
    const nd_arg *selected; /* the names in SELECTED_LABELS */
    uint32_t n_selected;
    const nd_arg *group; /* the label of GROUPBY */
    const nd_arg *of;    /* the label whose values are listed, or NULL to list label names */
    nd_reply part;
} label_query;

/* ---- the arguments ---- */

static bool is_option(const nd_arg *a)
{
    static const char *const words[] = {"latest", "filter_by_ts", "filter_by_value", "count",
                                        "align",  "aggregation",  "filter",          "withlabels",
                                        "empty",  "excludeempty", "buckettimestamp"};
    for (size_t i = 0; i < sizeof words / sizeof *words; i++)
        if (cmd_is_word(a, words[i]))
            return true;
    return false;
}

static uint32_t parse_selected_labels(nd_cmd *c, uint32_t i, label_query *q)
{
    q->selected = cmd_arg(c, i);
    while (i < c->argc && !is_option(cmd_arg(c, i))) {
        i++;
        q->n_selected++;
    }
    if (q->n_selected == 0)
        cmd_error(c, "ERR TSDB: SELECTED_LABELS should have at least 1 parameter");
    return i;
}

/* Parses the expressions after FILTER, and a following GROUPBY label REDUCE reducer. */
static series_filters parse_filters(nd_cmd *c, uint32_t i, label_query *q)
{
    uint32_t end = i;
    while (end < c->argc && !(q->what == RANGE && cmd_is_word(cmd_arg(c, end), "groupby")))
        end++;
    if (end < c->argc) {
        if (end + 4 != c->argc || !cmd_is_word(cmd_arg(c, end + 2), "reduce"))
            cmd_error(c, ERR_SYNTAX);
        else if (q->o.n_kinds > 1 || q->without_empty)
            cmd_error(c, "ERR TSDB: GROUPBY allows neither several aggregators nor EXCLUDEEMPTY");
        else
            q->group = cmd_arg(c, end + 1);
    }
    return series_parse_filters(c, i, end);
}

static series_filters parse_query(nd_cmd *c, uint32_t i, label_query *q)
{
    while (i < c->argc && !cmd_stopped(c) && !cmd_is_word(cmd_arg(c, i), "filter")) {
        const uint32_t next = q->what == RANGE ? range_parse(c, i, &q->o) : i;
        if (next != i) {
            i = next;
        } else if (cmd_is_word(cmd_arg(c, i), "latest")) {
            q->o.latest = true;
            i++;
        } else if (cmd_is_word(cmd_arg(c, i), "nd.coming") && i + 1 < c->argc) {
            q->o.coming = *cmd_arg(c, i + 1);
            i += 2;
        } else if (cmd_is_word(cmd_arg(c, i), "withlabels")) {
            q->with_labels = true;
            i++;
        } else if (cmd_is_word(cmd_arg(c, i), "excludeempty")) {
            q->without_empty = true;
            i++;
        } else if (cmd_is_word(cmd_arg(c, i), "selected_labels")) {
            i = parse_selected_labels(c, i + 1, q);
        } else {
            cmd_error(c, ERR_SYNTAX);
        }
    }
    if (q->with_labels && q->selected)
        cmd_error(c, "ERR TSDB: cannot accept WITHLABELS and SELECT_LABELS together");
    range_check_options(c, &q->o);
    if (i >= c->argc)
        cmd_error(c, "ERR TSDB: missing FILTER argument");
    if (cmd_stopped(c))
        return (series_filters){0};
    return parse_filters(c, i + 1, q);
}

/* Parses LABELS or VALUES label, and any FILTER expressions. */
static series_filters parse_labels(nd_cmd *c, label_query *q)
{
    uint32_t i = 5;
    if (cmd_is_word(cmd_arg(c, 4), "values") && c->argc > 5)
        q->of = cmd_arg(c, i++);
    else if (!cmd_is_word(cmd_arg(c, 4), "labels"))
        cmd_error(c, ERR_SYNTAX);
    if (i < c->argc && (!cmd_is_word(cmd_arg(c, i), "filter") || i + 1 == c->argc))
        cmd_error(c, ERR_SYNTAX);
    if (i == c->argc || cmd_stopped(c))
        return (series_filters){0};
    return series_parse_filters(c, i + 1, c->argc);
}

/* ---- the reply ---- */

static void put_labels(nd_cmd *to, const label_query *q, const series_extra *x)
{
    if (q->with_labels)
        series_reply_labels(to, x, NULL, 0);
    else
        series_reply_labels(to, x, q->selected ? q->selected : &(nd_arg){0}, q->n_selected);
}

static void reply_sample_rows(nd_cmd *to, const label_query *q, const series_extra *x, const range_rows *rows)
{
    if (q->group) { /* raw samples, as input for reduce.h */
        for (uint32_t i = 0; i < rows->n; i++) {
            nd_reply_raw(to->reply, &rows->ts[i], 8);
            nd_reply_raw(to->reply, &rows->v[i], 8);
        }
        return;
    }
    put_labels(to, q, x);
    if (to->reply->resp == 3) {
        nd_reply_map(to->reply, 1);
        nd_reply_simple(to->reply, "aggregators");
        nd_reply_array(to->reply, q->o.n_kinds);
        for (uint32_t i = 0; i < q->o.n_kinds; i++)
            nd_reply_simple(to->reply, aggregator_name(q->o.kinds[i]));
    }
    range_reply(to, rows);
}

static void put_label_names(nd_cmd *to, const label_query *q, const series_extra *x)
{
    const nd_arg *value = q->of ? series_label_value(x, q->of) : NULL;
    cmd_reply_array(to, q->of ? value != NULL : x->n_labels);
    for (uint32_t i = 0; i < x->n_labels && !q->of; i++)
        cmd_reply_bulk(to, &x->labels[i].name);
    if (value)
        cmd_reply_bulk(to, value);
}

/* Adds three strings for a series: its key, its value of the GROUPBY label, and the rest of its reply. */
static void reply_matching_series(void *ctx, series *s, const series_extra *x)
{
    label_query *q = ctx;
    range_rows rows = {0};
    nd_cmd own = *q->c;
    const nd_arg key = nd_db_strip_prefix(&s->h.key), *value = q->group ? series_label_value(x, q->group) : NULL;
    if (cmd_stopped(q->c) || (q->group && !value))
        return;
    own.reply = &q->part;
    q->part.len = 0;
    if (q->what == RANGE) {
        range_run_query(&own, s, &q->o,
                        q->o.latest ? series_latest_bucket(&own, s, &q->o.coming) : (sample){.known = false}, &rows);
        if (rows.n || !q->without_empty)
            reply_sample_rows(&own, q, x, &rows);
    } else if (q->what == NEWEST) {
        put_labels(&own, q, x);
        series_reply_last(&own, s, &q->o);
    } else if (q->what == LABELS) {
        put_label_names(&own, q, x);
    }
    cmd_record_store_error(q->c, own.fatal);
    if (own.stopped) {
        const bool far = memmem(q->part.buf, q->part.len, ERR_LATEST_FAR, sizeof ERR_LATEST_FAR - 1) != NULL;
        q->c->reply->len = q->at; /* the error replaces the series before this one */
        cmd_refuse(q->c, far ? ERR_LATEST_FAR
                             : "ERR this answer is more than output_bytes_max: ask for fewer samples at a time");
    }
    if (rows.n || !q->without_empty) {
        cmd_reply_bulk(q->c, &key);
        cmd_reply_bulk(q->c, value ? value : &(nd_arg){(const uint8_t *)"", 0});
        cmd_reply_bulk(q->c, &(nd_arg){q->part.buf, (uint32_t)q->part.len});
        q->n += 3;
    }
    range_rows_free(&rows);
    cmd_reply_fits(q->c, q->at);
}

static wanted query_kind_of(const nd_arg *name)
{
    return cmd_is_word(name, "ts.mget")          ? NEWEST
           : cmd_is_word(name, "ts.queryindex")  ? KEYS
           : cmd_is_word(name, "ts.querylabels") ? LABELS
                                                 : RANGE;
}

/* Answers for the vShards from `from` on. In slices, the reply ends with the vShard at which to resume, or 0 if the
 * group is done. */
static void run_label_query(nd_cmd *c, uint32_t db, uint8_t resp, uint32_t from, bool in_slices)
{
    label_query q = {.c = c, .at = c->reply->len, .what = query_kind_of(cmd_arg(c, 3)), .o = {.count = UINT64_MAX}};
    series_filters f = {0};
    nd_reply_init(&q.part);
    q.part.resp = resp;
    q.o.back = cmd_is_word(cmd_arg(c, 3), "ts.mrevrange");
    if (q.what == RANGE && c->argc < 8)
        cmd_wrong_arity(c, "ts.mrange");
    else if (q.what == RANGE)
        range_parse_bounds(c, 4, &q.o);
    if (!cmd_stopped(c) && q.what == KEYS)
        f = series_parse_filters(c, 4, c->argc);
    else if (!cmd_stopped(c) && q.what == LABELS)
        f = parse_labels(c, &q);
    else if (!cmd_stopped(c))
        f = parse_query(c, q.what == RANGE ? 6 : 4, &q);
    uint32_t v = from;
    for (uint64_t seen = 0; v <= c->vshard_last && !cmd_stopped(c); v++) {
        if (in_slices && (seen >= SLICE_SERIES || c->reply->len - q.at >= SLICE_BYTES))
            break;
        seen += series_find(c, v, db, &f, reply_matching_series, &q);
    }
    if (in_slices)
        cmd_reply_int(c, v <= c->vshard_last ? v : 0);
    cmd_insert_array_header(c, q.at, q.n + in_slices);
    series_filters_free(&f);
    range_options_free(&q.o);
    nd_reply_free(&q.part);
}

/* Parses [FROM vshard] command …. With FROM, the reply covers only a slice of the group. */
static void run_resumable_query(nd_cmd *c)
{
    const uint32_t db = (uint32_t)cmd_arg_in_range(c, 1, 0, ND_DATABASES - 1, ERR_SYNTAX);
    const uint8_t resp = (uint8_t)cmd_arg_in_range(c, 2, 2, 3, ERR_SYNTAX);
    const bool in_slices = c->argc > 5 && cmd_is_word(cmd_arg(c, 3), "from");
    const uint32_t skipped = in_slices ? 2 : 0;
    const int64_t from =
        in_slices ? cmd_arg_in_range(c, 4, c->vshard_first, c->vshard_last, ERR_SYNTAX) : c->vshard_first;
    c->argv += skipped; /* the command begins at argv[3] in both forms */
    c->argc -= skipped;
    run_label_query(c, db, resp, (uint32_t)from, in_slices);
    c->argv -= skipped;
    c->argc += skipped;
}

/* nd.series db resp command …: the command as the client sent it, or one of table.h. */
static void cmd_nd_series(nd_cmd *c)
{
    if (cmd_is_word(cmd_arg(c, 3), "list"))
        series_table_list(c);
    else if (cmd_is_word(cmd_arg(c, 3), "match"))
        series_table_match(c, false);
    else if (cmd_is_word(cmd_arg(c, 3), "matchsets"))
        series_table_match(c, true);
    else if (cmd_is_word(cmd_arg(c, 3), "page"))
        series_table_reply_sample_page(c);
    else
        run_resumable_query(c);
}

const nd_cmd_reg nd_cmds_series_find[] = {{"nd_series", cmd_nd_series}, {NULL, NULL}};
