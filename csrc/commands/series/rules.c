/* rules.c: see rules.h. */
#include "commands/series/rules.h"

#include "commands/old_entries.h"
#include "commands/series/cold.h"
#include "commands/series/outbox.h"
#include "store/rowhash.h"

/* Opens the source or target of one of this series' rules. A series in another vShard counts as missing. */
static void open_related_series(nd_cmd *c, const series *s, const nd_arg *key, series *other)
{
    if (!series_in_other_vshard(s, key) && cmd_may_read_unnamed_key(c, key))
        series_open_key(c, s->h.vshard, key, other);
    else
        *other = (series){.h = {.type = ND_TYPE_SERIES, .key = *key, .fatal = &c->fatal}, .c = c};
}

/* Opens the rule's target. Returns false if it is gone or has another source. */
static bool open_rule_target(nd_cmd *c, const series *s, const series_rule *r, series *to)
{
    open_related_series(c, s, &r->to, to);
    if (!to->h.exists || !to->meta.derived)
        return false;
    series_extra x = series_load_extra(to);
    const bool ours = nd_bytes_equal(&x.source, &s->h.key);
    series_extra_free(&x);
    return ours;
}

int64_t series_bucket_last_time(const series_rule *r, int64_t begin)
{
    int64_t last = begin > INT64_MAX - r->bucket_ms ? INT64_MAX : begin + r->bucket_ms - 1;
    while (last > begin && range_bucket_start(last, r->bucket_ms, r->align_ms) !=
                               begin) /* the first bucket may be cut short at time 0 */
        last = range_bucket_start(last, r->bucket_ms, r->align_ms) - 1;
    return last;
}

static bool is_first_bucket(const series_rule *r, int64_t ts)
{
    return r->start_ms && range_bucket_start(ts, r->bucket_ms, r->align_ms) ==
                              range_bucket_start(r->start_ms - 1, r->bucket_ms, r->align_ms);
}

series_rule series_start_rule(const nd_cmd *c, series *s, series_rule r)
{
    const sample last = series_last_sample(s);
    if (last.known && last.ts < INT64_MAX && !old_entry_aggregates_earlier_samples(c->level))
        r.start_ms = last.ts + 1;
    return r;
}

/* A sample before a rule's start makes it use its whole first bucket, as Redis does. */
static void forget_passed_starts(nd_cmd *c, series *s, series_extra *x, int64_t ts)
{
    bool has_changed = false;
    for (uint32_t i = 0; i < x->n_rules; i++)
        if (ts < x->rules[i].start_ms && is_first_bucket(&x->rules[i], ts)) {
            x->rules[i].start_ms = 0;
            has_changed = true;
        }
    if (has_changed)
        series_save_meta(c, s, x);
}

void series_compute_buckets(nd_cmd *c, series *s, const series_rule *r, int64_t first, int64_t last, uint64_t max,
                            range_rows *rows)
{
    const range_options o = {.from = is_first_bucket(r, first) ? r->start_ms : first,
                             .to = series_bucket_last_time(r, last),
                             .with_expired = !series_uses_legacy_semantics(c),
                             .count = max,
                             .n_kinds = 1,
                             .kinds = {r->kind},
                             .bucket_ms = r->bucket_ms,
                             .align_ms = r->align_ms};
    nd_reply none = {.discard = true};
    nd_cmd own = *c; /* reply limits must not affect what replicas compute */
    own.reply = &none;
    own.max_reply_size = SIZE_MAX;
    own.stopped = false;
    range_run_query(&own, s, &o, (sample){.known = false}, rows);
    for (uint32_t i = 0; i < rows->n; i++)
        rows->v[i] = series_portable_value(c, rows->v[i]);
}

static sample bucket_value(nd_cmd *c, series *s, const series_rule *r, int64_t begin)
{
    range_rows rows = {0};
    series_compute_buckets(c, s, r, begin, begin, 1, &rows);
    const sample x = rows.n ? (sample){begin, rows.v[0], true} : (sample){0};
    range_rows_free(&rows);
    return x;
}

/* Recomputes the bucket's sample in the target, or deletes it if the bucket is empty. */
static void recompute_bucket(nd_cmd *c, series *s, const series_rule *r, series *to, int64_t begin)
{
    const sample x = bucket_value(c, s, r, begin), last = series_last_sample(to);
    if (!x.known)
        series_delete(to, begin, begin);
    else if (begin >= series_retention_start(to, last))
        series_add(to, last, begin, x.v, SERIES_LAST);
}

/* Whether adding a sample at ts may push samples of the open bucket past the retention. A weighted average needs the
 * new sample first. */
static bool may_expire_open_bucket(const series *s, const series_rule *r, int64_t open, int64_t ts)
{
    return r->kind != AGGREGATE_TWA && open < series_retention_start(s, (sample){.ts = ts, .known = true});
}

/* Whether the buckets that begin in [first, last] have no archived samples, here or in the target. */
static bool buckets_are_unarchived(nd_cmd *c, series *s, const series_rule *r, int64_t first, int64_t last)
{
    series to;
    if (!series_require_unarchived(s, first, series_bucket_last_time(r, last), false))
        return false;
    return series_in_other_vshard(s, &r->to) || !open_rule_target(c, s, r, &to) ||
           series_require_unarchived(&to, first, last, false);
}

bool series_rules_can_add_without_archive(nd_cmd *c, series *s, sample last, int64_t ts)
{
    bool warm = true;
    if (!s->meta.rules || !last.known)
        return true;
    series_extra x = series_load_extra(s);
    for (uint32_t i = 0; i < x.n_rules && warm; i++) {
        const series_rule *r = &x.rules[i];
        const int64_t at = range_bucket_start(ts, r->bucket_ms, r->align_ms);
        const int64_t open = range_bucket_start(last.ts, r->bucket_ms, r->align_ms), changed = at < open ? at : open;
        warm = at == open || buckets_are_unarchived(c, s, r, changed, changed);
    }
    series_extra_free(&x);
    return warm;
}

bool series_rules_can_delete_without_archive(nd_cmd *c, series *s, sample last, int64_t from, int64_t to)
{
    bool warm = true;
    if (!s->meta.rules || !last.known || from > last.ts)
        return true;
    series_extra x = series_load_extra(s);
    for (uint32_t i = 0; i < x.n_rules && warm; i++) {
        const series_rule *r = &x.rules[i];
        const int64_t first = range_bucket_start(from, r->bucket_ms, r->align_ms);
        warm = buckets_are_unarchived(c, s, r, first,
                                      range_bucket_start(to < last.ts ? to : last.ts, r->bucket_ms, r->align_ms));
    }
    series_extra_free(&x);
    return warm;
}

void series_rules_on_sample_added(nd_cmd *c, series *s, sample last, int64_t ts, bool added)
{
    if (!s->meta.rules || !(added || s->meta.retention_ms))
        return;
    series_extra x = series_load_extra(s);
    if (added)
        forget_passed_starts(c, s, &x, ts);
    for (uint32_t i = 0; i < x.n_rules && last.known && !c->fatal; i++) {
        const series_rule *r = &x.rules[i];
        const int64_t at = range_bucket_start(ts, r->bucket_ms, r->align_ms);
        const int64_t open = range_bucket_start(last.ts, r->bucket_ms, r->align_ms);
        const int64_t changed = at < open ? at : open;
        series to;
        if (at == open || added == (at > open && may_expire_open_bucket(s, r, open, ts)))
            continue;
        if (series_in_other_vshard(s, &r->to))
            series_outbox_add(c, s, r, changed, changed);
        else if (open_rule_target(c, s, r, &to))
            recompute_bucket(c, s, r, &to, changed);
    }
    series_extra_free(&x);
}

/* Returns the first bucket that a deletion from this time on changes. An expired bucket that it covers only in part
 * keeps its value, since its other samples are gone. */
static int64_t first_changed_bucket(const nd_cmd *c, const series *s, const series_rule *r, sample last, int64_t from)
{
    const int64_t first = range_bucket_start(from, r->bucket_ms, r->align_ms), end = series_bucket_last_time(r, first);
    return !series_uses_legacy_semantics(c) && first < from && end < series_retention_start(s, last) ? end + 1 : first;
}

void series_rules_on_range_deleted(nd_cmd *c, series *s, sample last, int64_t from, int64_t to)
{
    if (!s->meta.rules || !last.known || from > last.ts)
        return;
    series_extra x = series_load_extra(s);
    for (uint32_t i = 0; i < x.n_rules && !c->fatal; i++) {
        const series_rule *r = &x.rules[i];
        const int64_t first = first_changed_bucket(c, s, r, last, from);
        int64_t end = range_bucket_start(to < last.ts ? to : last.ts, r->bucket_ms, r->align_ms);
        const int64_t open = range_bucket_start(last.ts, r->bucket_ms, r->align_ms);
        series target;
        if (end == open &&
            series_at_or_after(s, open).known) { /* the bucket is open; an empty one may have been closed earlier */
            if (first == open)
                continue;
            end = range_bucket_start(open - 1, r->bucket_ms, r->align_ms);
        }
        if (series_in_other_vshard(s, &r->to)) {
            series_outbox_add(c, s, r, first, end);
            continue;
        }
        if (!open_rule_target(c, s, r, &target))
            continue;
        if (end > first + 1)
            series_delete(&target, first + 1, end - 1);
        recompute_bucket(c, s, r, &target, first);
        if (end > first)
            recompute_bucket(c, s, r, &target, end);
    }
    series_extra_free(&x);
}

const series_rule *series_rule_for_target(const series_extra *x, const nd_arg *target)
{
    for (uint32_t i = 0; i < x->n_rules; i++)
        if (nd_bytes_equal(&x->rules[i].to, target))
            return &x->rules[i];
    return NULL;
}

void series_drop_rule(nd_cmd *c, series *s, const nd_arg *target)
{
    series_extra x = series_load_extra(s);
    uint32_t n = 0;
    for (uint32_t i = 0; i < x.n_rules; i++)
        if (!nd_bytes_equal(&x.rules[i].to, target))
            x.rules[n++] = x.rules[i];
    if (n != x.n_rules) {
        x.n_rules = n;
        series_save_meta(c, s, &x);
    }
    series_extra_free(&x);
}

/* ---- the open bucket, for LATEST ---- */

typedef struct open_bucket { /* returned by nd.ts.coming; ND.COMING takes a sorted array */
    uint64_t target;         /* hash of the target's key */
    int64_t ts;              /* -1 if there is no open bucket */
    double v;
} __attribute__((packed)) open_bucket;

static sample unfinished_bucket_sample(nd_cmd *c, series *source, const nd_arg *target)
{
    series_extra of = series_load_extra(source);
    const series_rule *r = series_rule_for_target(&of, target);
    const sample newest = series_last_sample(source);
    sample x = {0};
    if (r && newest.known)
        x = bucket_value(c, source, r, range_bucket_start(newest.ts, r->bucket_ms, r->align_ms));
    series_extra_free(&of);
    return x;
}

static int compare_targets(const void *a, const void *b) { return memcmp(a, b, sizeof(uint64_t)); }

static sample find_supplied_bucket(nd_cmd *c, const series *s, const nd_arg *given)
{
    const uint64_t target = nd_rowhash_key(s->h.key.ptr, s->h.key.len);
    const size_t n = given->len / sizeof(open_bucket);
    const open_bucket *found = n ? bsearch(&target, given->ptr, n, sizeof(open_bucket), compare_targets) : NULL;
    if (!found)
        cmd_error(c, ERR_LATEST_FAR);
    return found ? (sample){found->ts, found->v, found->ts >= 0} : (sample){0};
}

sample series_latest_bucket(nd_cmd *c, series *s, const nd_arg *given)
{
    sample x;
    series source;
    if (!s->h.exists || !s->meta.derived)
        return (sample){0};
    series_extra own = series_load_extra(s);
    if (c->reach ? cmd_may_read_unnamed_key(c, &own.source) : !series_in_other_vshard(s, &own.source)) {
        series_open_key(c, s->h.vshard, &own.source, &source);
        x = unfinished_bucket_sample(c, &source, &s->h.key);
    } else {
        x = find_supplied_bucket(c, s, given);
    }
    const sample last = series_last_sample(s);
    x.known = x.known && (!last.known || x.ts > last.ts);
    series_extra_free(&own);
    return x;
}

void series_reply_latest_bucket(nd_cmd *c)
{
    series s;
    series_open_key(c, c->vshard, cmd_arg(c, 1), &s);
    if (c->argc > 2) {
        const sample x = unfinished_bucket_sample(c, &s, cmd_arg(c, 2));
        const open_bucket found = {nd_rowhash_key(c->argv[2].ptr, c->argv[2].len), x.known ? x.ts : -1, x.v};
        cmd_reply_bulk(c, &(nd_arg){(const uint8_t *)&found, sizeof found});
        return;
    }
    series_extra own = series_load_extra(&s);
    if (own.source.ptr && series_in_other_vshard(&s, &own.source))
        cmd_reply_bulk(c, &own.source);
    else
        cmd_reply_nil(c);
    series_extra_free(&own);
}

void series_reply_last(nd_cmd *c, series *s, const range_options *o)
{
    sample x = o->latest ? series_latest_bucket(c, s, &o->coming) : (sample){.known = false};
    if (cmd_stopped(c))
        return;
    if (!x.known)
        x = series_last_sample(s);
    if (x.known)
        series_reply_sample(c, x);
    else
        cmd_reply_array(c, 0);
}

series_extra series_extra_with_valid_rules(nd_cmd *c, series *s)
{
    series_extra x = series_load_extra(s);
    uint32_t n = 0;
    series other;
    for (uint32_t i = 0; i < x.n_rules; i++)
        if (series_in_other_vshard(s, &x.rules[i].to) || open_rule_target(c, s, &x.rules[i], &other))
            x.rules[n++] = x.rules[i];
    x.n_rules = n;
    if (x.source.ptr && !series_in_other_vshard(s, &x.source)) {
        open_related_series(c, s, &x.source, &other);
        series_extra of = series_load_extra(&other);
        if (!series_rule_for_target(&of, &s->h.key))
            x.source = (nd_arg){NULL, 0};
        series_extra_free(&of);
    }
    return x;
}

bool series_has_far_rule(nd_cmd *c, const nd_arg *key)
{
    series s;
    series_open_key(c, c->vshard, key, &s);
    if (!s.h.exists || !(s.meta.rules | s.meta.derived))
        return false;
    series_extra x = series_load_extra(&s);
    bool is_far = x.source.ptr && series_in_other_vshard(&s, &x.source);
    for (uint32_t i = 0; i < x.n_rules; i++)
        is_far |= series_in_other_vshard(&s, &x.rules[i].to);
    series_extra_free(&x);
    return is_far;
}

void series_on_rename(nd_cmd *c, const nd_arg *from, const nd_arg *to)
{
    series s, other;
    series_open_key(c, c->vshard, to, &s);
    if (!s.h.exists || !(s.meta.rules | s.meta.derived))
        return;
    series_extra x = series_load_extra(&s);
    nd_reply none = {.discard = true};
    nd_cmd own = *c; /* if the new name does not fit, the rule ends */
    own.reply = &none;
    for (uint32_t i = 0; i < x.n_rules; i++) {
        own.stopped = false;
        open_related_series(c, &s, &x.rules[i].to, &other);
        series_extra of = series_load_extra(&other);
        if (of.source.ptr && nd_bytes_equal(&of.source, from)) {
            of.source = *to;
            series_save_meta(&own, &other, &of);
        }
        series_extra_free(&of);
    }
    if (x.source.ptr) {
        open_related_series(c, &s, &x.source, &other);
        series_extra of = series_load_extra(&other);
        own.stopped = false;
        for (uint32_t i = 0; i < of.n_rules; i++)
            if (nd_bytes_equal(&of.rules[i].to, from))
                of.rules[i].to = *to;
        if (series_rule_for_target(&of, to))
            series_save_meta(&own, &other, &of);
        series_extra_free(&of);
    }
    series_extra_free(&x);
}

void series_on_copy(nd_cmd *c, const nd_arg *to)
{
    series s;
    series_open_key(c, c->vshard, to, &s);
    if (!s.h.exists)
        return;
    series_extra x = series_load_extra(&s);
    const series_extra labels = {.labels = x.labels, .n_labels = x.n_labels};
    if (s.meta.rules | s.meta.derived)
        series_save_meta(c, &s, &labels);
    series_extra_free(&x);
}

bool series_has_rules(nd_store *store, uint32_t vshard, const nd_arg *key, int64_t now_ms)
{
    nd_cmd c = {.store = store, .vshard = vshard, .now_ms = now_ms};
    series s;
    series_open_key(&c, vshard, key, &s);
    return s.meta.rules || s.meta.derived;
}

void series_for_each_rule_target(nd_store *store, uint32_t vshard, const nd_arg *key, int64_t now_ms,
                                 void (*fn)(void *ctx, const nd_arg *key), void *ctx)
{
    nd_cmd c = {.store = store, .vshard = vshard, .now_ms = now_ms};
    series s;
    series_open_key(&c, vshard, key, &s);
    series_extra x = s.meta.rules ? series_load_extra(&s) : (series_extra){0};
    for (uint32_t i = 0; i < x.n_rules; i++)
        if (!series_in_other_vshard(&s, &x.rules[i].to))
            fn(ctx, &x.rules[i].to);
    series_extra_free(&x);
}
