/* typed.c: see typed.h. */
#define _GNU_SOURCE
#include "commands/typed.h"

#include <ctype.h>
#include <errno.h>
#include <locale.h>
#include <math.h>
#include <stdarg.h>

#include "commands/hash.h"
#include "commands/old_entries.h"
#include "commands/score.h"
#include "store/rowhash.h"

#define SCAN_PATTERN_BYTES_MAX 1024
#define SCAN_COUNT_MAX 8192

void cmd_error(nd_cmd *c, const char *text)
{
    if (!cmd_stopped(c))
        nd_reply_error(c->reply, text);
    c->stopped = true;
}

void cmd_refuse(nd_cmd *c, const char *text)
{
    if (!cmd_stopped(c))
        nd_reply_non_redis_error(c->reply, text);
    c->stopped = true;
}

void cmd_errorf(nd_cmd *c, const char *format, ...)
{
    char text[1024];
    va_list ap;
    va_start(ap, format);
    vsnprintf(text, sizeof text, format, ap);
    va_end(ap);
    cmd_error(c, text);
}

void cmd_wrong_arity(nd_cmd *c, const char *name)
{
    char text[96];
    snprintf(text, sizeof text, "ERR wrong number of arguments for '%s' command", name);
    cmd_error(c, text);
}

/* ---- arguments ---- */

int64_t cmd_arg_int(nd_cmd *c, uint32_t i) { return cmd_arg_in_range(c, i, INT64_MIN, INT64_MAX, ERR_NOT_INTEGER); }

int64_t cmd_arg_in_range(nd_cmd *c, uint32_t i, int64_t min, int64_t max, const char *text)
{
    int64_t v = 0;
    if (cmd_stopped(c))
        return 0;
    if (!nd_parse_i64(c->argv[i].ptr, c->argv[i].len, &v) || v < min || v > max)
        cmd_error(c, text);
    return cmd_stopped(c) ? 0 : v;
}

uint64_t cmd_parse_count_option(nd_cmd *c, uint32_t i)
{
    int64_t n = 1;
    if (i + 1 < c->argc && cmd_is_word(cmd_arg(c, i), "count")) {
        n = cmd_arg_in_range(c, i + 1, 1, INT64_MAX, "ERR count should be greater than 0");
        i += 2;
    }
    if (i < c->argc)
        cmd_error(c, ERR_SYNTAX);
    return (uint64_t)n;
}

bool cmd_blocking_may_run_now(nd_cmd *c, uint8_t type, uint32_t first, uint32_t end, uint32_t timeout)
{
    double ms = ceil(cmd_arg_double(c, timeout, "ERR timeout is not a float or out of range") * 1000);
    if (ms < 0)
        cmd_error(c, "ERR timeout is negative");
    if (ms >= 0x1p63)
        cmd_error(c, "ERR timeout is out of range");
    if (c->waits && !cmd_stopped(c))
        *c->waits = (nd_waits){.first = first, .end = end, .timeout_ms = (int64_t)ms, .type = type};
    return !c->waits && !cmd_stopped(c);
}

int64_t cmd_arg_negatable_int(nd_cmd *c, uint32_t i)
{
    int64_t v = cmd_arg_int(c, i);
    if (v == INT64_MIN)
        cmd_error(c, ERR_NO_OPPOSITE);
    return v;
}

uint32_t cmd_index_after_keys(nd_cmd *c, uint32_t i, const char *none, const char *missing)
{
    int64_t keys = cmd_arg_in_range(c, i, 1, INT64_MAX, none);
    if (keys > (int64_t)c->argc - i - 1)
        cmd_error(c, missing);
    return cmd_stopped(c) ? i + 1 : i + 1 + (uint32_t)keys;
}

enum range { WITHIN, SUBNORMAL, BEYOND }; /* relative to doubles; SUBNORMAL loses digits */

/* Returns true if the whole text is a number. */
static bool parse_whole_double(const nd_arg *arg, double *out, enum range *range)
{
    int64_t integer;
    if (nd_parse_i64(arg->ptr, arg->len,
                     &integer)) { /* most scores are timestamps; the conversion rounds as strtod does */
        *out = (double)integer;
        *range = WITHIN;
        return true;
    }
    char small[256], *end, *text = arg->len < sizeof small ? small : malloc((size_t)arg->len + 1);
    ND_ASSERT(text);
    if (arg->len)
        memcpy(text, arg->ptr, arg->len);
    text[arg->len] = 0;
    locale_t c_locale = newlocale(LC_ALL_MASK, "C", (locale_t)0); /* a static object: nothing is allocated */
    int saved = errno;
    errno = 0;
    *out = strtod_l(text, &end, c_locale);
    *range = errno != ERANGE ? WITHIN : isinf(*out) || fpclassify(*out) == FP_ZERO ? BEYOND : SUBNORMAL;
    errno = saved;
    bool whole = end == text + arg->len;
    if (text != small)
        free(text);
    return whole && !isnan(*out);
}

bool cmd_parse_double(const nd_arg *arg, double *out)
{
    double v;
    enum range range;
    if (arg->len == 0 || isspace(arg->ptr[0]) || !parse_whole_double(arg, &v, &range) || range == BEYOND)
        return false;
    *out = v;
    return true;
}

bool cmd_parse_bound(const nd_arg *arg, double *out)
{
    enum range range;
    return parse_whole_double(arg, out, &range);
}

bool cmd_parse_weight(const nd_arg *arg, double *out)
{
    enum range range;
    return parse_whole_double(arg, out, &range) && range == WITHIN;
}

double cmd_arg_double(nd_cmd *c, uint32_t i, const char *text)
{
    double v = 0;
    if (!cmd_stopped(c) && !cmd_parse_double(&c->argv[i], &v))
        cmd_error(c, text);
    return v;
}

/* ---- collections ---- */

nd_origin cmd_new_collection_context(nd_cmd *c)
{
    return (nd_origin){c->stamp,
                       c->number,
                       nd_mix64(c->seed),
                       &c->paged,
                       old_entry_cuts_offsets(c->level),
                       c->guard,
                       c->level >= ND_LEVEL_SPARED_TABLES};
}

void cmd_open_coll(nd_cmd *c, uint32_t i, uint8_t type, nd_coll *h)
{
    if (cmd_stopped(c)) {
        *h = (nd_coll){.type = type, .fatal = &c->fatal};
        return;
    }
    const uint32_t vshard = cmd_vshard(c, &c->argv[i]);
    int found =
        nd_coll_open(h, c->store, vshard, &c->argv[i], type, c->now_ms, cmd_new_collection_context(c), &c->fatal);
    if (__builtin_expect(found == -EEXIST, 0) && type == ND_TYPE_HASH)
        found = nd_coll_open(h, c->store, vshard, &c->argv[i], ND_TYPE_TIMED, c->now_ms, cmd_new_collection_context(c),
                             &c->fatal);
    if (__builtin_expect(found == -EEXIST, 0) && type == ND_TYPE_SERIES)
        found = nd_coll_open(h, c->store, vshard, &c->argv[i], ND_TYPE_COLD, c->now_ms, cmd_new_collection_context(c),
                             &c->fatal);
    c->found += found != 0;
    c->missed += found == 0;
    if (found == -EEXIST)
        cmd_error(c, ERR_WRONG_TYPE);
}

nd_coll cmd_coll_new(nd_cmd *c, uint32_t i, uint8_t type)
{
    return (nd_coll){.store = c->store,
                     .origin = cmd_new_collection_context(c),
                     .vshard = c->vshard,
                     .key = c->argv[i],
                     .type = type,
                     .fatal = &c->fatal};
}

uint64_t cmd_limit_pop_count(nd_coll *h, uint64_t rank, uint64_t n, bool back)
{
    nd_walker w;
    nd_elem e;
    uint64_t bytes = 0, taken = 0;
    nd_walker_begin(&w, h, ND_TREE_MAIN, rank, n, back);
    while (nd_walker_next(&w, &e) && (taken == 0 || bytes + e.size + CMD_TAKEN_FRAME <= CMD_TAKEN_BYTES_MAX)) {
        bytes += e.size + CMD_TAKEN_FRAME;
        taken++;
    }
    nd_walker_end(&w);
    return taken;
}

void cmd_remove_range(nd_coll *h, uint64_t rank, uint64_t n)
{
    nd_place p;
    while (n > 0 && nd_coll_at(h, ND_TREE_MAIN, rank, &p))
        n -= nd_coll_remove(h, &p, n);
}

uint64_t cmd_random(nd_cmd *c) { return nd_mix64(c->seed += 0x9e3779b97f4a7c15u); }

/* Floyd's sampling (Bentley, "Programming pearls: a sample of brilliance", 1987), with an open table of what was drawn. */
uint64_t *cmd_random_ranks(nd_cmd *c, uint64_t n, uint64_t count)
{
    uint64_t *ranks = malloc((count + 1) * sizeof *ranks), size = 16, drawn = 0;
    while (size < 2 * count)
        size *= 2;
    uint64_t *table = calloc(size, sizeof *table);
    ND_ASSERT(ranks && table);
    for (uint64_t last = n - count; last < n; last++) {
        uint64_t rank = cmd_random(c) % (last + 1), at = nd_mix64(rank) % size;
        while (table[at] != 0 && table[at] != rank + 1)
            at = (at + 1) % size;
        if (table[at] != 0) { /* already drawn: take `last`, which cannot have been */
            rank = last;
            for (at = nd_mix64(rank) % size; table[at] != 0;)
                at = (at + 1) % size;
        }
        table[at] = rank + 1;
        ranks[drawn++] = rank;
    }
    free(table);
    return ranks;
}

/* ---- replies ---- */

uint32_t cmd_print_double(char buf[CMD_DOUBLE_CHARS], double v)
{
    if (isinf(v))
        return (uint32_t)snprintf(buf, CMD_DOUBLE_CHARS, v > 0 ? "inf" : "-inf");
    if (v > -1e15 && v < 1e15 && v == (double)(int64_t)v && (v != 0 || !signbit(v)))
        return nd_print_i64(buf, (int64_t)v); /* a faster way to the same text */
    locale_t before = uselocale(newlocale(LC_ALL_MASK, "C", (locale_t)0));
    int len = snprintf(buf, CMD_DOUBLE_CHARS, "%.17g", v);
    uselocale(before);
    return (uint32_t)len;
}

void cmd_reply_double(nd_cmd *c, double v)
{
    char text[CMD_DOUBLE_CHARS + 3] = ",";
    if (cmd_stopped(c))
        return;
    uint32_t len = cmd_print_double(text + 1, v);
    if (c->reply->resp == 2) {
        nd_reply_bulk(c->reply, text + 1, len);
        return;
    }
    memcpy(text + 1 + len, "\r\n", 2);
    nd_reply_raw(c->reply, text, len + 3);
}

/* Inserts bytes into the reply at offset `at`. */
static void reply_insert(nd_cmd *c, size_t at, const char *head, size_t len)
{
    if (cmd_stopped(c) || c->reply->discard)
        return;
    nd_reply_reserve(c->reply, len);
    memmove(c->reply->buf + at + len, c->reply->buf + at, c->reply->len - at);
    memcpy(c->reply->buf + at, head, len);
    c->reply->len += len;
}

static void insert_reply_header(nd_cmd *c, size_t at, char type, uint64_t n)
{
    char head[32];
    int len = snprintf(head, sizeof head, "%c%llu\r\n", type, (unsigned long long)n);
    reply_insert(c, at, head, (size_t)len);
}

void cmd_reply_per_protocol(nd_cmd *c, void (*write)(nd_cmd *c, const void *what), const void *what)
{
    nd_reply *kept = c->reply;
    if (kept->discard || kept->resp != ND_RESP_KEPT || old_entry_keeps_one_shape(c->level)) {
        write(c, what);
        return;
    }
    for (uint8_t resp = 2; resp <= 3; resp++) {
        nd_reply part = {.resp = resp};
        c->reply = &part;
        write(c, what);
        nd_reply_store_for_protocol(kept, &part);
        nd_reply_free(&part);
    }
    c->reply = kept;
}

void cmd_insert_array_header(nd_cmd *c, size_t at, uint64_t n) { insert_reply_header(c, at, '*', n); }

void cmd_insert_set_header(nd_cmd *c, size_t at, uint64_t n)
{
    insert_reply_header(c, at, c->reply->resp == 2 ? '*' : '~', n);
}

bool cmd_reply_fits(nd_cmd *c, size_t at)
{
    if (cmd_stopped(c))
        return false;
    if (c->reply->len - at <= c->max_reply_size)
        return true;
    c->reply->len = at;
    cmd_refuse(c, "ERR this answer is more than output_bytes_max: ask for fewer elements at a time");
    return false;
}

/* ---- scans ---- */

typedef struct scan {
    nd_cmd *c;
    uint8_t type;
    bool by_score; /* elements begin with their score */
    bool bare;     /* HSCAN … NOVALUES, ZSCAN … NOSCORES */
    const nd_coll *h;
    nd_arg pattern;
    uint64_t given;
} scan;

static void scan_elem(void *ctx, const nd_elem *e)
{
    scan *s = ctx;
    nd_elem shown = *e;
    if (s->type == ND_TYPE_HASH && !hash_field_is_live(s->h, s->c->now_ms, &shown))
        return;
    nd_arg key = e->key, val = shown.val;
    char text[CMD_DOUBLE_CHARS];
    if (s->by_score) {
        val = (nd_arg){key.ptr, SCORE_BYTES};
        key = (nd_arg){key.ptr + SCORE_BYTES, key.len - SCORE_BYTES};
    }
    if (s->pattern.ptr && !cmd_glob(s->pattern.ptr, s->pattern.len, key.ptr, key.len))
        return;
    cmd_reply_bulk(s->c, &key);
    if (s->type == ND_TYPE_ZSET)
        val = (nd_arg){(const uint8_t *)text, cmd_print_double(text, score_decode(val.ptr))};
    const bool alone = s->type == ND_TYPE_SET || s->bare;
    if (!alone)
        cmd_reply_bulk(s->c, &val);
    s->given += alone ? 1 : 2;
}

static uint64_t parse_scan_options(nd_cmd *c, scan *s)
{
    uint64_t count = 10;
    for (uint32_t i = 3; i < c->argc && !cmd_stopped(c); i += 2) {
        if ((s->type == ND_TYPE_HASH && cmd_is_word(cmd_arg(c, i), "novalues")) ||
            (s->type == ND_TYPE_ZSET && cmd_is_word(cmd_arg(c, i), "noscores"))) {
            s->bare = true;
            i--;
        } else if (i + 1 < c->argc && cmd_is_word(cmd_arg(c, i), "count"))
            count = (uint64_t)cmd_arg_int(c, i + 1);
        else if (i + 1 < c->argc && cmd_is_word(cmd_arg(c, i), "match"))
            s->pattern = *cmd_arg(c, i + 1);
        else
            cmd_error(c, ERR_SYNTAX);
    }
    if ((int64_t)count < 1)
        cmd_error(c, ERR_SYNTAX);
    if (s->pattern.len > SCAN_PATTERN_BYTES_MAX)
        cmd_refuse(c, "ERR patterns have at most 1024 bytes here");
    return count < SCAN_COUNT_MAX ? count : SCAN_COUNT_MAX;
}

void cmd_scan_elems(nd_cmd *c, uint8_t type)
{
    scan s = {.c = c, .type = type};
    uint64_t cursor = 0;
    char head[64], text[24];
    size_t at = c->reply->len;
    if (!nd_parse_u64(c->argv[2].ptr, c->argv[2].len, &cursor))
        cmd_error(c, "ERR invalid cursor");
    nd_coll h;
    cmd_open_coll(c, 1, type, &h);
    uint64_t count = h.exists ? parse_scan_options(c, &s) : 0;
    if (cmd_stopped(c))
        return;
    s.by_score = type == ND_TYPE_ZSET && !h.paged;
    s.h = &h;
    nd_coll_scan(&h, type == ND_TYPE_ZSET && h.paged ? ND_TREE_MEMBERS : ND_TREE_MAIN, &cursor, count, scan_elem, &s);
    int digits = snprintf(text, sizeof text, "%llu", (unsigned long long)cursor);
    int len = snprintf(head, sizeof head, "*2\r\n$%d\r\n%s\r\n*%llu\r\n", digits, text, (unsigned long long)s.given);
    reply_insert(c, at, head, (size_t)len);
}

/* ---- random elements ---- */

typedef struct draw {
    uint8_t type, tree;
    bool values, counted;
    int64_t count; /* negative: draw with repetition */
} draw;

static void reply_random_element(nd_cmd *c, const draw *d, const nd_coll *h, const nd_elem *e)
{
    nd_elem elem = *e;
    if (d->type == ND_TYPE_HASH)
        hash_strip_expiry(h, &elem);
    nd_arg key = e->key;
    const uint8_t *score = d->type == ND_TYPE_ZSET ? key.ptr : NULL;
    if (score)
        key = (nd_arg){key.ptr + SCORE_BYTES, key.len - SCORE_BYTES};
    if (d->values)
        nd_reply_pair(c->reply);
    cmd_reply_bulk(c, &key);
    if (d->values && score)
        cmd_reply_double(c, score_decode(score));
    else if (d->values)
        cmd_reply_bulk(c, &elem.val);
}

static draw parse_random_options(nd_cmd *c, uint8_t type)
{
    draw d = {.type = type, .counted = c->argc > 2, .count = 1};
    if (type == ND_TYPE_SET && c->argc > 3)
        cmd_error(c, ERR_SYNTAX);
    if (d.counted)
        d.count = cmd_arg_negatable_int(c, 2);
    const char *word = type == ND_TYPE_HASH ? "withvalues" : "withscores";
    d.values = type != ND_TYPE_SET && c->argc == 4 && cmd_is_word(cmd_arg(c, 3), word);
    if (c->argc > 3 + (unsigned)d.values)
        cmd_error(c, ERR_SYNTAX);
    if (d.values && (d.count > INT64_MAX / 2 || d.count < -(INT64_MAX / 2)))
        cmd_error(c, ERR_OUT_OF_RANGE);
    return d;
}

/* Replies with all `size` visible elements, in order. */
static void reply_all_elements(nd_cmd *c, const draw *d, nd_coll *h, uint64_t size)
{
    size_t at = c->reply->len;
    nd_walker w;
    nd_elem e;
    nd_reply_pairs(c->reply, size, d->values);
    nd_walker_begin(&w, h, ND_TREE_MAIN, 0, nd_coll_count(h), false);
    while (cmd_reply_fits(c, at) && nd_walker_next(&w, &e)) {
        nd_elem shown = e;
        if (d->type != ND_TYPE_HASH || hash_field_is_live(h, c->now_ms, &shown))
            reply_random_element(c, d, h, &e);
    }
    nd_walker_end(&w);
}

void cmd_random_elems(nd_cmd *c, uint8_t type)
{
    draw d = parse_random_options(c, type);
    nd_coll h;
    cmd_open_coll(c, 1, type, &h);
    uint64_t size = type == ND_TYPE_HASH ? hash_count(&h, c->now_ms) : nd_coll_count(&h);
    uint64_t n = (uint64_t)(d.count < 0 ? -d.count : d.count);
    size_t at = c->reply->len;
    nd_place p;
    if (cmd_stopped(c))
        return;
    if (size == 0 && !d.counted) {
        nd_reply_nil(c->reply);
        return;
    }
    n = size == 0 ? 0 : n;
    if (d.counted && d.count >= 0 && n >= size) {
        reply_all_elements(c, &d, &h, size);
        return;
    }
    uint64_t *ranks = d.count > 0 ? cmd_random_ranks(c, size, n) : NULL;
    uint64_t *shown = type == ND_TYPE_HASH ? hash_unexpired_field_ranks(&h, c->now_ms) : NULL;
    if (d.counted)
        nd_reply_pairs(c->reply, n, d.values);
    for (uint64_t i = 0; i < n && cmd_reply_fits(c, at); i++) {
        const uint64_t rank = ranks ? ranks[i] : cmd_random(c) % size;
        if (nd_coll_at(&h, ND_TREE_MAIN, shown ? shown[rank] : rank, &p))
            reply_random_element(c, &d, &h, &p.elem);
    }
    free(shown);
    free(ranks);
}
