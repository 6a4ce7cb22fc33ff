/* series.c: see series.h. */
#include "commands/series/series.h"

#include <errno.h>
#include <math.h>

#include "commands/series/range.h"
#include "json/json.h"

#define BLOCK_KEY_BYTES 8

static const char *const policies[SERIES_POLICIES] = {NULL, "block", "first", "last", "min", "max", "sum"};

int series_parse_policy(const nd_arg *name)
{
    for (int i = SERIES_BLOCK; i < SERIES_POLICIES; i++)
        if (cmd_is_word(name, policies[i]))
            return i;
    return -1;
}

const char *series_policy_name(uint8_t policy) { return policies[policy]; }

/* ---- the series ---- */

void series_open(nd_cmd *c, uint32_t i, series *s)
{
    nd_place p;
    s->meta = (series_meta){0};
    s->c = c;
    cmd_open_coll(c, i, ND_TYPE_SERIES, &s->h);
    if (!cmd_stopped(c) && s->h.exists && series_find_meta(s, &p))
        memcpy(&s->meta, p.elem.val.ptr, sizeof s->meta);
}

void series_open_existing(nd_cmd *c, uint32_t i, series *s)
{
    series_open(c, i, s);
    if (!cmd_stopped(c) && !s->h.exists)
        cmd_error(c, ERR_NO_SERIES);
}

void series_open_key(nd_cmd *c, uint32_t vshard, const nd_arg *key, series *s)
{
    nd_place p;
    s->meta = (series_meta){0};
    s->c = c;
    int found =
        nd_coll_open(&s->h, c->store, vshard, key, ND_TYPE_SERIES, c->now_ms, cmd_new_collection_context(c), &c->fatal);
    if (__builtin_expect(found == -EEXIST, 0))
        found = nd_coll_open(&s->h, c->store, vshard, key, ND_TYPE_COLD, c->now_ms, cmd_new_collection_context(c),
                             &c->fatal);
    if (found == 1 && series_find_meta(s, &p))
        memcpy(&s->meta, p.elem.val.ptr, sizeof s->meta);
}

/* ---- blocks ---- */

static nd_arg block_key(int64_t ts, uint8_t key[BLOCK_KEY_BYTES])
{
    const uint64_t big = __builtin_bswap64((uint64_t)ts);
    memcpy(key, &big, BLOCK_KEY_BYTES);
    return (nd_arg){key, BLOCK_KEY_BYTES};
}

static bool is_block(const nd_elem *e) { return e->key.len == BLOCK_KEY_BYTES; }

int64_t series_block_begin(const nd_elem *e)
{
    uint64_t big;
    memcpy(&big, e->key.ptr, BLOCK_KEY_BYTES);
    return (int64_t)__builtin_bswap64(big);
}

static bool find_block(series *s, int64_t ts, nd_place *p)
{
    uint8_t key[BLOCK_KEY_BYTES];
    const nd_arg name = block_key(ts, key);
    return nd_coll_find(&s->h, ND_TREE_MAIN, &name, p);
}

uint32_t series_sample_count(const nd_elem *e)
{
    return series_is_archive_ref(e) ? cold_ref_decode(e->val.ptr, e->val.len).samples
                                    : samples_count(e->val.ptr, e->val.len);
}

uint64_t series_block_rank_at_time(series *s, int64_t ts)
{
    nd_place p;
    if (!s->h.exists)
        return 0;
    return find_block(s, ts, &p) ? p.rank : p.rank - 1;
}

void series_put_block(series *s, int64_t begin, const nd_arg *block)
{
    uint8_t key[BLOCK_KEY_BYTES];
    nd_place p;
    const nd_arg name = block_key(begin, key);
    nd_coll_find(&s->h, ND_TREE_MAIN, &name, &p);
    nd_coll_put(&s->h, &p, &name, block);
}

/* Replaces the block that begins at `old` with these samples, splitting them in halves if they do not fit. */
static void put_samples(series *s, int64_t old, const int64_t *ts, const double *v, uint32_t n, bool last)
{
    uint8_t block[SAMPLES_OPEN_MAX + 8];
    uint32_t len, part = n;
    nd_place p;
    if ((n == 0 || ts[0] != old) && find_block(s, old, &p))
        nd_coll_remove(&s->h, &p, 1);
    for (uint32_t i = 0, done; i < n; i += done) {
        const uint32_t want = part < n - i ? part : n - i;
        done = samples_write(ts + i, v + i, want, last && i + want == n, block, &len);
        if (done < want && part == n) { /* only on the first attempt */
            part = (n + 1) / 2;
            done = 0;
            continue;
        }
        if (done < want)
            done = samples_write(ts + i, v + i, done, false, block, &len);
        series_put_block(s, ts[i], &(nd_arg){block, len});
    }
}

/* Finds the last block, in open form. Returns false if there is none after the archived parts. */
static bool last_block(series *s, nd_place *p)
{
    if (!s->h.exists || !nd_coll_last(&s->h, ND_TREE_MAIN, p) || !is_block(&p->elem) || series_is_archive_ref(&p->elem))
        return false;
    if (samples_block_is_open(p->elem.val.ptr, p->elem.val.len))
        return true;
    int64_t ts[SAMPLES_MAX], begin = series_block_begin(&p->elem);
    double v[SAMPLES_MAX];
    const uint32_t n = samples_read(begin, p->elem.val.ptr, p->elem.val.len, ts, v);
    put_samples(s, begin, ts, v, n, true);
    return nd_coll_last(&s->h, ND_TREE_MAIN, p);
}

/* ---- samples ---- */

sample series_last_sample(series *s)
{
    nd_place p;
    sample x = {.known = false};
    if (!s->h.exists || !nd_coll_last(&s->h, ND_TREE_MAIN, &p) || !is_block(&p.elem))
        return x;
    if (series_is_archive_ref(&p.elem)) {
        const cold_ref r = cold_ref_decode(p.elem.val.ptr, p.elem.val.len);
        return (sample){r.last, r.last_v, true};
    }
    if (samples_block_is_open(p.elem.val.ptr, p.elem.val.len)) {
        x.v = samples_last(p.elem.val.ptr, p.elem.val.len, &x.ts);
        x.known = true;
        return x;
    }
    int64_t ts[SAMPLES_MAX];
    double v[SAMPLES_MAX];
    const uint32_t n = samples_read(series_block_begin(&p.elem), p.elem.val.ptr, p.elem.val.len, ts, v);
    return (sample){ts[n - 1], v[n - 1], true};
}

int64_t series_retention_start(const series *s, sample last)
{
    return s->meta.retention_ms && last.known && last.ts > s->meta.retention_ms ? last.ts - s->meta.retention_ms : 0;
}

/* Returns the start of the earliest bucket, of any rule, that contains this time. */
static int64_t earliest_bucket_start(series *s, int64_t ts)
{
    series_extra x = series_load_extra(s);
    int64_t first = ts;
    for (uint32_t i = 0; i < x.n_rules; i++) {
        const int64_t begin = range_bucket_start(ts, x.rules[i].bucket_ms, x.rules[i].align_ms);
        first = begin < first ? begin : first;
    }
    series_extra_free(&x);
    return first;
}

/* Removes the blocks that neither the retention nor a rule needs. */
static void drop_expired_blocks(series *s, int64_t last)
{
    int64_t oldest = series_retention_start(s, (sample){.ts = last, .known = true});
    if (oldest && s->meta.rules && !series_uses_legacy_semantics(s->c))
        oldest = earliest_bucket_start(s, oldest);
    const uint64_t rank = oldest ? series_block_rank_at_time(s, oldest) : 0;
    if (rank > 1)
        cmd_remove_range(&s->h, 1, rank - 1);
}

static void append_sample(series *s, int64_t ts, double v)
{
    uint8_t bytes[SAMPLES_OPEN_MAX + 8], end[3];
    uint32_t cut, len;
    nd_place p;
    if (last_block(s, &p)) {
        len = samples_append(p.elem.val.ptr, p.elem.val.len, ts, v, bytes, &cut);
        if (len) {
            nd_coll_replace_value_suffix(&s->h, &p, cut, bytes, len);
            return;
        }
        cut = samples_close_block(p.elem.val.ptr, p.elem.val.len, end);
        nd_coll_replace_value_suffix(&s->h, &p, cut, end, sizeof end);
    }
    samples_write(&ts, &v, 1, true, bytes, &len);
    series_put_block(s, ts, &(nd_arg){bytes, len});
    drop_expired_blocks(s, ts);
}

static double resolve_duplicate(const nd_cmd *c, double old, double v, series_policy policy)
{
    if (policy == SERIES_FIRST)
        return old;
    if (policy == SERIES_LAST || old != old || v != v)
        return policy == SERIES_LAST || old != old ? v : old;
    if (policy == SERIES_SUM)
        return series_portable_value(c, old + v);
    return policy == SERIES_MIN ? (v < old ? v : old) : (v > old ? v : old);
}

/* Finds the block for an out-of-order sample. Returns false if there is none, or only references around its time. */
static bool find_insertion_block(series *s, int64_t ts, nd_place *p)
{
    const uint64_t rank = series_block_rank_at_time(s, ts);
    if (!nd_coll_at(&s->h, ND_TREE_MAIN, rank ? rank : 1, p))
        return false;
    if (!series_is_archive_ref(&p->elem))
        return true;
    return rank && nd_coll_at(&s->h, ND_TREE_MAIN, rank + 1, p) && !series_is_archive_ref(&p->elem);
}

/* Inserts an out-of-order sample by encoding its block again. */
static bool insert_sample(series *s, int64_t ts, double v, series_policy policy)
{
    int64_t times[SAMPLES_MAX + 1];
    double values[SAMPLES_MAX + 1];
    nd_place p;
    if (!find_insertion_block(s, ts, &p)) {
        series_add_block(s, &ts, &v, 1);
        return true;
    }
    const int64_t old = series_block_begin(&p.elem);
    const bool last = samples_block_is_open(p.elem.val.ptr, p.elem.val.len);
    uint32_t n = samples_read(old, p.elem.val.ptr, p.elem.val.len, times, values), at = n;
    while (at > 0 && times[at - 1] >= ts)
        at--;
    if (at < n && times[at] == ts) {
        if (policy <= SERIES_BLOCK)
            return false;
        const double now = resolve_duplicate(s->c, values[at], v, policy);
        if (memcmp(&now, &values[at], sizeof now) == 0)
            return true;
        values[at] = now;
    } else {
        memmove(times + at + 1, times + at, (n - at) * sizeof *times);
        memmove(values + at + 1, values + at, (n - at) * sizeof *values);
        times[at] = ts;
        values[at] = v;
        n++;
    }
    put_samples(s, old, times, values, n, last);
    return true;
}

bool series_add(series *s, sample last, int64_t ts, double v, series_policy policy)
{
    if (last.known && ts <= last.ts)
        return insert_sample(s, ts, v, policy);
    append_sample(s, ts, v);
    return true;
}

void series_add_block(series *s, const int64_t *ts, const double *v, uint32_t n)
{
    put_samples(s, ts[0], ts, v, n, false);
}

/* Deletes one block's samples in [from, to]. An archived part is wholly inside or outside the range
 * (series_require_unarchived). */
static uint64_t delete_in_block(series *s, uint64_t rank, int64_t from, int64_t to)
{
    int64_t ts[SAMPLES_MAX];
    double v[SAMPLES_MAX];
    nd_place p;
    if (rank == 0 || !nd_coll_at(&s->h, ND_TREE_MAIN, rank, &p))
        return 0;
    const int64_t begin = series_block_begin(&p.elem);
    if (series_is_archive_ref(&p.elem)) {
        const uint32_t all = series_sample_count(&p.elem);
        return begin < from ? 0 : all * nd_coll_remove(&s->h, &p, 1);
    }
    const bool last = samples_block_is_open(p.elem.val.ptr, p.elem.val.len);
    const uint32_t n = samples_read(begin, p.elem.val.ptr, p.elem.val.len, ts, v);
    uint32_t kept = 0;
    for (uint32_t i = 0; i < n; i++)
        if (ts[i] < from || ts[i] > to) {
            ts[kept] = ts[i];
            v[kept++] = v[i];
        }
    if (kept < n)
        put_samples(s, begin, ts, v, kept, last);
    return n - kept;
}

uint64_t series_delete(series *s, int64_t from, int64_t to)
{
    uint64_t gone = 0, first, end;
    if (!s->h.exists || from > to)
        return 0;
    first = series_block_rank_at_time(s, from);
    end = series_block_rank_at_time(s, to);
    if (end > first + 1) { /* whole blocks */
        nd_walker w;
        nd_elem e;
        nd_walker_begin(&w, &s->h, ND_TREE_MAIN, first + 1, end - first - 1, false);
        while (nd_walker_next(&w, &e))
            gone += series_sample_count(&e);
        nd_walker_end(&w);
        cmd_remove_range(&s->h, first + 1, end - first - 1);
        end = first + 1;
    }
    if (end > first)
        gone += delete_in_block(s, end, from, to);
    return gone + delete_in_block(s, first, from, to);
}

/* ---- replies ---- */

void series_put_value(nd_reply *to, double v)
{
    char text[JSON_NUMBER_CHARS + 8];
    uint32_t n;
    if (isnan(v) || isinf(v)) {
        n = (uint32_t)snprintf(text, sizeof text, "%s", isnan(v) ? "nan" : v > 0 ? "inf" : "-inf");
    } else if (v > -1e15 && v < 1e15 && v == (double)(int64_t)v && (v != 0 || !signbit(v))) {
        n = nd_print_i64(text, (int64_t)v);
    } else {
        n = json_print_double(v, text);
        n -= n > 2 && memcmp(text + n - 2, ".0", 2) == 0 ? 2 : 0;
    }
    memcpy(text + n, "\r\n", 2);
    nd_reply_raw(to, to->resp == 2 ? "+" : ",", 1);
    nd_reply_raw(to, text, n + 2);
}

void series_reply_value(nd_cmd *c, double v)
{
    if (!cmd_stopped(c))
        series_put_value(c->reply, v);
}

void series_reply_sample(nd_cmd *c, sample x)
{
    cmd_reply_array(c, 2);
    cmd_reply_int(c, x.ts);
    series_reply_value(c, x.v);
}

void series_reply_labels(nd_cmd *c, const series_extra *x, const nd_arg *names, uint32_t n)
{
    const bool map = c->reply->resp == 3;
    n = names ? n : x->n_labels;
    (map ? nd_reply_map : nd_reply_array)(c->reply, n);
    for (uint32_t i = 0; i < n; i++) {
        const nd_arg *name = names ? &names[i] : &x->labels[i].name, *value = series_label_value(x, name);
        if (!map)
            cmd_reply_array(c, 2);
        cmd_reply_bulk(c, name);
        if (value)
            cmd_reply_bulk(c, value);
        else
            cmd_reply_nil(c);
    }
}
