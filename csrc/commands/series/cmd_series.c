/* cmd_series.c: the commands that change time series and their rules. Replies and error texts are those of RedisTimeSeries 1.12. */
#include "commands/series/cold.h"
#include "commands/series/index.h"
#include "commands/series/outbox.h"
#include "commands/series/prometheus.h"

#include <math.h>

#define CHUNK_BYTES 4096
#define ERR_TIMESTAMP "ERR TSDB: invalid timestamp"

/* ---- options ---- */

typedef struct options {
    series_meta meta;
    uint32_t labels, n_labels; /* index of the first argument after LABELS; number of labels */
    bool retention, chunk, policy, ignore, labelled;
    int override; /* ON_DUPLICATE, or -1 */
    int64_t ts;   /* TS.INCRBY's TIMESTAMP */
} options;

static int64_t parse_timestamp(nd_cmd *c, uint32_t i)
{
    const nd_arg *a = cmd_arg(c, i);
    if (a->len == 1 && a->ptr[0] == '*')
        return c->now_ms;
    return cmd_arg_in_range(c, i, 0, INT64_MAX, ERR_TIMESTAMP);
}

/* Parses a sample's value. Infinity is invalid, and NaN means that there was no reading. */
static double parse_sample_value(nd_cmd *c, uint32_t i)
{
    double v = NAN;
    if (!cmd_stopped(c) && !cmd_is_word(cmd_arg(c, i), "nan") && (!cmd_parse_double(cmd_arg(c, i), &v) || isinf(v)))
        cmd_error(c, "ERR TSDB: invalid value");
    return v;
}

static uint8_t parse_duplicate_policy(nd_cmd *c, uint32_t i)
{
    const int policy = series_parse_policy(cmd_arg(c, i));
    if (policy < 0)
        cmd_error(c, "ERR TSDB: Unknown DUPLICATE_POLICY");
    return (uint8_t)policy;
}

/* Whether argv[i] is an upper-case option with its values, which some clients send after the labels. */
static bool is_option_after_labels(const nd_cmd *c, uint32_t i)
{
    const nd_arg *a = cmd_arg(c, i);
    double v;
    if (a->len == 6 && memcmp(a->ptr, "IGNORE", 6) == 0)
        return i + 2 < c->argc && cmd_parse_double(cmd_arg(c, i + 1), &v) && cmd_parse_double(cmd_arg(c, i + 2), &v);
    return a->len == 12 && memcmp(a->ptr, "ON_DUPLICATE", 12) == 0 && i + 1 < c->argc &&
           series_parse_policy(cmd_arg(c, i + 1)) >= 0;
}

static uint32_t parse_labels(nd_cmd *c, uint32_t i, options *o)
{
    o->labelled = true;
    o->labels = i;
    while (i + 1 < c->argc && !is_option_after_labels(c, i))
        i += 2;
    o->n_labels = (i - o->labels) / 2;
    if (i + 1 == c->argc)
        cmd_error(c, "ERR TSDB: Couldn't parse LABELS");
    return i - 1;
}

/* Parses an option with values at argv[i]. Returns the index of its last argument, or 0 if it is unknown. */
static uint32_t parse_option_with_values(nd_cmd *c, uint32_t i, options *o)
{
    const nd_arg *word = cmd_arg(c, i);
    if (cmd_is_word(word, "retention")) {
        o->meta.retention_ms = cmd_arg_in_range(c, ++i, 0, INT64_MAX, "ERR TSDB: Couldn't parse RETENTION");
        o->retention = true;
    } else if (cmd_is_word(word, "chunk_size")) {
        o->meta.chunk_bytes = (uint32_t)cmd_arg_in_range(
            c, ++i, 48, 1048576, "ERR TSDB: CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]");
        if (o->meta.chunk_bytes % 8)
            cmd_error(c, "ERR TSDB: CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]");
        o->chunk = true;
    } else if (cmd_is_word(word, "duplicate_policy")) {
        o->meta.policy = parse_duplicate_policy(c, ++i);
        o->policy = true;
    } else if (cmd_is_word(word, "on_duplicate")) {
        o->override = parse_duplicate_policy(c, ++i);
    } else if (cmd_is_word(word, "encoding")) {
        o->meta.plain = cmd_is_word(cmd_arg(c, ++i), "uncompressed");
        if (!o->meta.plain && !cmd_is_word(cmd_arg(c, i), "compressed"))
            cmd_error(c, "ERR TSDB: Couldn't parse ENCODING");
    } else if (cmd_is_word(word, "timestamp")) {
        o->ts = parse_timestamp(c, ++i);
    } else {
        return 0;
    }
    return i;
}

static options parse_options(nd_cmd *c, uint32_t i)
{
    options o = {.meta = {.chunk_bytes = CHUNK_BYTES}, .override = -1, .ts = c->now_ms};
    for (; i < c->argc && !cmd_stopped(c); i++) {
        const uint32_t taken = i + 1 < c->argc ? parse_option_with_values(c, i, &o) : 0;
        if (taken) {
            i = taken;
        } else if (cmd_is_word(cmd_arg(c, i), "uncompressed")) {
            o.meta.plain = true;
        } else if (cmd_is_word(cmd_arg(c, i), "ignore") && i + 2 < c->argc) {
            o.meta.ignore_ms = cmd_arg_in_range(c, i + 1, 0, INT64_MAX, "ERR TSDB: Couldn't parse IGNORE");
            o.meta.ignore_value = cmd_arg_double(c, i + 2, "ERR TSDB: Couldn't parse IGNORE");
            if (!(o.meta.ignore_value >= 0))
                cmd_error(c, "ERR TSDB: Couldn't parse IGNORE");
            o.ignore = true;
            i += 2;
        } else if (cmd_is_word(cmd_arg(c, i), "labels")) {
            i = parse_labels(c, i + 1, &o);
        } else {
            cmd_error(c, ERR_SYNTAX);
        }
    }
    return o;
}

/* Replaces x's labels with those in the options, each name once. */
static void replace_labels(nd_cmd *c, const options *o, series_extra *x)
{
    free(x->labels);
    x->labels = calloc(o->n_labels + 1, sizeof *x->labels);
    ND_ASSERT(x->labels);
    x->n_labels = 0;
    for (uint32_t i = 0; i < o->n_labels && !cmd_stopped(c); i++) {
        const nd_arg *name = cmd_arg(c, o->labels + 2 * i), *value = name + 1;
        if (series_label_value(x, name))
            cmd_error(c, "ERR TSDB: a label is there twice");
        x->labels[x->n_labels++] = (series_label){*name, *value};
    }
}

/* Creates an empty series. */
static void create_series(nd_cmd *c, series *s, const options *o)
{
    series_extra x = {0};
    s->meta = o->meta;
    replace_labels(c, o, &x);
    if (series_save_meta(c, s, &x))
        series_index_add(c, &s->h.key);
    series_extra_free(&x);
}

/* ---- series ---- */

/* TS.CREATE key [RETENTION ms] [ENCODING e] [CHUNK_SIZE n] [DUPLICATE_POLICY p] [IGNORE ms value] [LABELS label value ...] */
static void cmd_ts_create(nd_cmd *c)
{
    series s;
    const options o = parse_options(c, 2);
    nd_row row;
    if (!cmd_stopped(c) && cmd_lookup_no_touch(c, &c->argv[1], &row) == 1)
        cmd_error(c, "ERR TSDB: key already exists");
    series_open(c, 1, &s);
    if (cmd_stopped(c))
        return;
    create_series(c, &s, &o);
    prometheus_renew_expiry(&s, 0);
    cmd_reply_ok(c);
}

static void cmd_ts_alter(nd_cmd *c)
{
    series s;
    const options o = parse_options(c, 2);
    series_open_existing(c, 1, &s);
    if (cmd_stopped(c))
        return;
    series_extra x = series_load_extra(&s);
    const bool expired_by_retention = prometheus_expires(&s);
    if (o.retention)
        s.meta.retention_ms = o.meta.retention_ms;
    if (o.chunk)
        s.meta.chunk_bytes = o.meta.chunk_bytes;
    if (o.policy)
        s.meta.policy = o.meta.policy;
    if (o.ignore) {
        s.meta.ignore_ms = o.meta.ignore_ms;
        s.meta.ignore_value = o.meta.ignore_value;
    }
    if (o.labelled)
        replace_labels(c, &o, &x);
    if (o.labelled && !cmd_stopped(c))
        series_index_remove(c, &s.h.key);
    if (!cmd_stopped(c) && series_save_meta(c, &s, &x) && o.labelled)
        series_index_add(c, &s.h.key);
    series_extra_free(&x);
    const sample last = series_last_sample(&s);
    if (expired_by_retention && !cmd_stopped(c) && cmd_set_expiry(c, &s.h.key, 0))
        s.h.expire_ms = 0;
    prometheus_renew_expiry(&s, last.ts);
    cmd_reply_ok(c);
}

/* ---- samples ---- */

/* Adds a sample to the series, and replies with its timestamp. */
static void add_sample(nd_cmd *c, series *s, sample last, int64_t ts, double v, int override)
{
    const series_policy policy = override >= 0 ? (series_policy) override : (series_policy)s->meta.policy;
    const bool filters = s->meta.policy == SERIES_LAST && (policy == SERIES_LAST || series_uses_legacy_semantics(c));
    if (last.known && filters && !s->meta.derived && ts >= last.ts && ts - last.ts <= s->meta.ignore_ms &&
        fabs(v - last.v) <= s->meta.ignore_value) {
        prometheus_renew_expiry(s, last.ts);
        cmd_reply_int(c, last.ts);
        return;
    }
    if (ts < series_retention_start(s, last)) {
        cmd_error(c, "ERR TSDB: Timestamp is older than retention");
        return;
    }
    if ((last.known && ts <= last.ts && !series_require_unarchived(s, ts, ts, false)) ||
        !series_rules_can_add_without_archive(c, s, last, ts))
        return;
    series_rules_on_sample_added(c, s, last, ts, false);
    if (!series_add(s, last, ts, v, policy))
        cmd_error(c, "ERR TSDB: Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode");
    else
        series_rules_on_sample_added(c, s, last, ts, true);
    prometheus_renew_expiry(s, last.known && last.ts > ts ? last.ts : ts);
    cmd_reply_int(c, ts);
}

/* TS.ADD key time value [ON_DUPLICATE policy] [TS.CREATE's options, for a new series] */
static void cmd_ts_add(nd_cmd *c)
{
    series s;
    const int64_t ts = parse_timestamp(c, 2);
    const double v = parse_sample_value(c, 3);
    const options o = parse_options(c, 4);
    series_open(c, 1, &s);
    if (!cmd_stopped(c) && !s.h.exists)
        create_series(c, &s, &o);
    if (!cmd_stopped(c))
        add_sample(c, &s, series_last_sample(&s), ts, v, o.override);
}

/* TS.MADD key time value [key time value ...]: each sample gets its own reply or error. */
static void cmd_ts_madd(nd_cmd *c)
{
    if ((c->argc - 1) % 3) {
        cmd_wrong_arity(c, "ts.madd");
        return;
    }
    cmd_reply_array(c, (c->argc - 1) / 3);
    for (uint32_t i = 1; i < c->argc && !c->fatal; i += 3) {
        series s;
        const int64_t ts = parse_timestamp(c, i + 1);
        double v;
        if (!prometheus_parse_value(c, i, i + 2, &v))
            v = parse_sample_value(c, i + 2);
        series_open_existing(c, i, &s);
        if (!cmd_stopped(c))
            add_sample(c, &s, series_last_sample(&s), ts, v, -1);
        c->stopped = false;
    }
}

/* TS.INCRBY and TS.DECRBY: updates the newest sample, or adds one if the timestamp is newer. */
static void incrby_command(nd_cmd *c, double sign)
{
    series s;
    const double by = parse_sample_value(c, 2);
    const options o = parse_options(c, 3);
    series_open(c, 1, &s);
    if (!cmd_stopped(c) && !s.h.exists)
        create_series(c, &s, &o);
    const sample last = series_last_sample(&s);
    if (last.known && o.ts < last.ts)
        cmd_error(c, "ERR TSDB: timestamp must be equal to or higher than the maximum existing timestamp");
    if (!cmd_stopped(c))
        add_sample(c, &s, last, o.ts, series_portable_value(c, (last.known ? last.v : 0) + sign * by), SERIES_LAST);
}

static void cmd_ts_incrby(nd_cmd *c) { incrby_command(c, 1); }

static void cmd_ts_decrby(nd_cmd *c) { incrby_command(c, -1); }

/* TS.DEL key from to */
static void cmd_ts_del(nd_cmd *c)
{
    series s;
    const int64_t from = cmd_arg_in_range(c, 2, 0, INT64_MAX, "ERR TSDB: wrong fromTimestamp");
    const int64_t to = cmd_arg_in_range(c, 3, 0, INT64_MAX, "ERR TSDB: wrong toTimestamp");
    series_open_existing(c, 1, &s);
    if (cmd_stopped(c))
        return;
    const sample last = series_last_sample(&s);
    const int64_t oldest = series_retention_start(&s, last);
    if ((oldest && !series_require_unarchived(&s, 0, oldest - 1, true)) ||
        !series_require_unarchived(&s, from, to, true) ||
        !series_rules_can_delete_without_archive(c, &s, last, from, to))
        return;
    const bool rules_need_expired = s.meta.rules && !series_uses_legacy_semantics(c);
    if (oldest && !rules_need_expired)
        series_delete(&s, 0, oldest - 1);
    const int64_t first = rules_need_expired && from < oldest ? oldest : from;
    const uint64_t gone = first <= to || !rules_need_expired ? series_delete(&s, first, to) : 0;
    if (gone && from < oldest && rules_need_expired)
        series_delete(&s, from, oldest - 1);
    if (gone)
        series_rules_on_range_deleted(c, &s, last, from, to);
    if (gone && oldest && rules_need_expired &&
        to >= last.ts) /* deleting the newest sample must not bring expired ones back */
        series_delete(&s, 0, oldest - 1);
    cmd_reply_int(c, (int64_t)gone);
}

/* ---- rules ---- */

/* Checks that a rule between the two series would not conflict with their existing rules. */
static void check_rule_conflicts(nd_cmd *c, const series *from, const series_extra *x, const series *to,
                                 const series_extra *y)
{
    if (nd_bytes_equal(&from->h.key, &to->h.key))
        cmd_error(c, "ERR TSDB: the source key and destination key should be different");
    else if (x->source.ptr)
        cmd_error(c, "ERR TSDB: the source key already has a source rule");
    else if (y->source.ptr || y->n_rules)
        cmd_error(c, y->source.ptr ? "ERR TSDB: the destination key already has a src rule"
                                   : "ERR TSDB: the destination key already has a dst rule");
    else if (x->n_rules == UINT8_MAX)
        cmd_refuse(c, "ERR TSDB: a series has at most 255 rules here");
}

static series_rule parse_rule(nd_cmd *c)
{
    series_rule r = {.to = c->argv[2]};
    const int kind = aggregator_parse(cmd_arg(c, 4));
    if (!cmd_is_word(cmd_arg(c, 3), "aggregation") || c->argc > 7)
        cmd_error(c, ERR_SYNTAX);
    else if (kind < 0)
        cmd_error(c, "ERR TSDB: Unknown aggregation type");
    else if (c->vshard == ND_VSHARD_PRIVATE && !c->reach) /* this workspace does not keep rules */
        cmd_error(c, ERR_RULE_APART);
    r.kind = (uint8_t)kind;
    r.bucket_ms = cmd_arg_in_range(c, 5, 1, INT64_MAX, "ERR TSDB: bucketDuration must be greater than zero");
    if (c->argc == 7)
        r.align_ms = cmd_arg_in_range(c, 6, 0, INT64_MAX, "ERR TSDB: invalid alignTimestamp");
    return r;
}

bool series_rule_args_are_valid(const nd_arg *argv, uint32_t argc)
{
    nd_reply none = {.discard = true};
    nd_cmd c = {.argv = argv, .argc = argc, .reply = &none};
    parse_rule(&c);
    return !c.stopped;
}

/* Creates a rule whose target is in another vShard, where nd.ts.fed records it. groups/txn/series_rules.c has already
 * checked both series. */
static void create_cross_vshard_rule(nd_cmd *c, series *from, const series_rule *r)
{
    if (c->vshard == ND_VSHARD_PRIVATE) {
        cmd_error(c, ERR_RULE_APART);
        return;
    }
    series_outbox_clear(c, &from->h.key, &r->to); /* drop the updates of an earlier rule */
    series_drop_rule(c, from, &r->to);
    series_extra x = series_extra_with_valid_rules(c, from);
    x.rules[x.n_rules++] = series_start_rule(c, from, *r); /* the array has one spare slot */
    series_save_meta(c, from, &x);
    series_extra_free(&x);
    cmd_reply_ok(c);
}

/* TS.CREATERULE source target AGGREGATION aggregator bucket [alignment] */
static void cmd_ts_createrule(nd_cmd *c)
{
    series from, to;
    const series_rule r = parse_rule(c);
    series_open_existing(c, 1, &from);
    if (!cmd_stopped(c) && series_in_other_vshard(&from, &r.to)) {
        create_cross_vshard_rule(c, &from, &r);
        return;
    }
    series_open_existing(c, 2, &to);
    if (cmd_stopped(c))
        return;
    series_extra x = series_extra_with_valid_rules(c, &from), y = series_extra_with_valid_rules(c, &to);
    check_rule_conflicts(c, &from, &x, &to, &y);
    if (!cmd_stopped(c)) {
        x.rules[x.n_rules++] = series_start_rule(c, &from, r); /* the array has one spare slot */
        y.source = c->argv[1];
        if (series_save_meta(c, &from, &x))
            series_save_meta(c, &to, &y);
    }
    series_extra_free(&x);
    series_extra_free(&y);
    cmd_reply_ok(c);
}

static void cmd_ts_deleterule(nd_cmd *c)
{
    series from, to;
    uint32_t n = 0;
    series_open_existing(c, 1, &from);
    if (!cmd_stopped(c) && series_in_other_vshard(&from, &c->argv[2])) {
        if (c->vshard == ND_VSHARD_PRIVATE) {
            cmd_error(c, ERR_RULE_APART);
            return;
        }
        series_drop_rule(c, &from, &c->argv[2]);
        cmd_reply_ok(c);
        return;
    }
    series_open_key(c, c->vshard, &c->argv[2], &to);
    if (cmd_stopped(c))
        return;
    series_extra x = series_extra_with_valid_rules(c, &from), y = series_load_extra(&to);
    for (uint32_t i = 0; i < x.n_rules; i++)
        if (!nd_bytes_equal(&x.rules[i].to, &c->argv[2]))
            x.rules[n++] = x.rules[i];
    if (n == x.n_rules)
        cmd_error(c, "ERR TSDB: compaction rule does not exist");
    x.n_rules = n;
    y.source = (nd_arg){NULL, 0};
    if (!cmd_stopped(c) && series_save_meta(c, &from, &x))
        series_save_meta(c, &to, &y);
    series_extra_free(&x);
    series_extra_free(&y);
    cmd_reply_ok(c);
}

const nd_cmd_reg nd_cmds_series[] = {{"ts_create", cmd_ts_create},
                                     {"ts_alter", cmd_ts_alter},
                                     {"ts_add", cmd_ts_add},
                                     {"ts_madd", cmd_ts_madd},
                                     {"ts_incrby", cmd_ts_incrby},
                                     {"ts_decrby", cmd_ts_decrby},
                                     {"ts_del", cmd_ts_del},
                                     {"ts_createrule", cmd_ts_createrule},
                                     {"ts_deleterule", cmd_ts_deleterule},
                                     {NULL, NULL}};
