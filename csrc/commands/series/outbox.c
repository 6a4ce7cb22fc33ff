/* outbox.c: see outbox.h, and the commands that deliver pending updates.
 *
 * The page "owed" is a sorted tree. Its first element has the key "\0", and stays. The keys of all others: u16 length
 * of the source's key, big-endian, its bytes, the same of the target's, and the time at which the first bucket begins,
 * i64 big-endian; the value: `note`.
 */
#include "commands/series/outbox.h"

#include "base/slot.h"
#include "commands/series/cold.h"

#define OWN_NUMBERS 0x40000000u /* a flag in the command's number that gives outbox pages their own names */
#define ROWS_MAX 1000           /* buckets of a rule that are sent at once, not counting its last note */

/* A single bucket's value is stored in the note, because its samples may pass the retention before it is sent. */
enum { LATER, EMPTY, KNOWN };

typedef struct note {
    int64_t last;     /* start of the last bucket */
    uint64_t changed; /* stamp of the log entry that last changed these buckets */
    uint8_t has;      /* LATER: the values are computed when they are sent */
    double v;
} __attribute__((packed)) note;

typedef struct receipt { /* identifies a delivered note, for nd.ts.paid */
    int64_t first, next; /* the note's first bucket; the first undelivered one, or -1 */
    uint64_t changed;
} __attribute__((packed)) receipt;

/* The argument of nd.ts.fill is the u64 stamp of the computation and then, for each note, this header and {i64 time,
 * f64 value} for each non-empty bucket. */
typedef struct delivery {
    int64_t first, last;
    uint32_t n;
} __attribute__((packed)) delivery;

#define SAMPLE_BYTES 16

const nd_arg series_outbox_name = {(const uint8_t *)"owed", 4};
static const nd_arg first_key = {(const uint8_t *)"", 1};

bool series_in_other_vshard(const series *s, const nd_arg *other)
{
    return nd_vshard_of_key(other) != nd_vshard_of_key(&s->h.key);
}

static bool open_outbox(nd_cmd *c, nd_coll *h)
{
    nd_origin origin = cmd_new_collection_context(c);
    origin.number |= OWN_NUMBERS;
    origin.paged = NULL;
    return nd_coll_open(h, c->store, c->vshard, &series_outbox_name, ND_TYPE_PAGE, 0, origin, &c->fatal) == 1;
}

/* ---- notes ---- */

static void put_key(nd_reply *to, const nd_arg *key)
{
    const uint16_t big = __builtin_bswap16((uint16_t)key->len);
    nd_reply_raw(to, &big, 2);
    nd_reply_raw(to, key->ptr, key->len);
}

/* Builds the key prefix of a rule's notes. */
static nd_arg rule_prefix(nd_reply *to, const nd_arg *source, const nd_arg *target)
{
    put_key(to, source);
    put_key(to, target);
    return (nd_arg){to->buf, (uint32_t)to->len};
}

static nd_arg pending_update_key(nd_reply *to, const nd_arg *source, const nd_arg *target, int64_t first)
{
    const uint64_t big = __builtin_bswap64((uint64_t)first);
    rule_prefix(to, source, target);
    nd_reply_raw(to, &big, 8);
    return (nd_arg){to->buf, (uint32_t)to->len};
}

static nd_arg read_key(const uint8_t **p)
{
    uint16_t big;
    memcpy(&big, *p, 2);
    const nd_arg a = {*p + 2, __builtin_bswap16(big)};
    *p += 2 + a.len;
    return a;
}

static void put_pending_update(nd_cmd *c, const nd_arg *source, const nd_arg *target, int64_t first, note n)
{
    nd_coll h;
    nd_place p;
    nd_reply key;
    if (!open_outbox(c, &h)) {
        nd_coll_find(&h, ND_TREE_MAIN, &first_key, &p);
        nd_coll_put(&h, &p, &first_key, &(nd_arg){NULL, 0});
    }
    nd_reply_init(&key);
    const nd_arg whole = pending_update_key(&key, source, target, first);
    if (nd_coll_find(&h, ND_TREE_MAIN, &whole, &p)) {
        note old;
        memcpy(&old, p.elem.val.ptr, sizeof old);
        if (old.last > n.last)
            n = (note){.last = old.last};
    }
    n.changed = c->stamp;
    nd_coll_put(&h, &p, &whole, &(nd_arg){(const uint8_t *)&n, sizeof n});
    nd_reply_free(&key);
    c->owes = true;
}

/* Deletes the notes of a rule whose first bucket begins in [from, to]. */
static void drop_pending_updates(nd_cmd *c, const nd_arg *source, const nd_arg *target, int64_t from, int64_t to)
{
    nd_coll h;
    nd_place p;
    nd_reply key;
    if (c->fatal || !open_outbox(c, &h))
        return;
    nd_reply_init(&key);
    const nd_arg begin = pending_update_key(&key, source, target, from);
    nd_coll_find(&h, ND_TREE_MAIN, &begin, &p);
    for (const uint64_t rank = p.rank; nd_coll_at(&h, ND_TREE_MAIN, rank, &p);) {
        uint64_t first;
        const nd_arg *at = &p.elem.key;
        if (at->len != begin.len || memcmp(at->ptr, begin.ptr, begin.len - 8) != 0)
            break;
        memcpy(&first, at->ptr + at->len - 8, 8);
        if ((int64_t)__builtin_bswap64(first) > to)
            break;
        nd_coll_remove(&h, &p, 1);
    }
    nd_reply_free(&key);
}

void series_outbox_add(nd_cmd *c, series *s, const series_rule *r, int64_t first, int64_t last)
{
    note n = {.last = last};
    if (c->vshard == ND_VSHARD_PRIVATE) /* the note is made when the command is applied to the real series */
        return;
    if (first == last) {
        range_rows rows = {0};
        series_compute_buckets(c, s, r, first, first, 1, &rows);
        n.has = rows.n ? KNOWN : EMPTY;
        n.v = rows.n ? rows.v[0] : 0;
        range_rows_free(&rows);
    } else { /* older notes in the range have outdated values */
        drop_pending_updates(c, &s->h.key, &r->to, first + 1, last);
    }
    if (!c->fatal)
        put_pending_update(c, &s->h.key, &r->to, first, n);
}

void series_outbox_clear(nd_cmd *c, const nd_arg *source, const nd_arg *target)
{
    drop_pending_updates(c, source, target, 0, INT64_MAX);
}

/* ---- outgoing updates ---- */

static void put_text(nd_reply *to, const void *p, size_t n)
{
    const uint32_t len = (uint32_t)n;
    nd_reply_raw(to, &len, 4);
    if (n)
        nd_reply_raw(to, p, n);
}

typedef struct rule_updates { /* some notes of one rule, being prepared for delivery */
    nd_reply of;              /* the key prefix of the rule's notes */
    nd_arg source, target;
    series s;
    series_extra x;
    const series_rule *rule; /* NULL if the rule was deleted */
    nd_reply samples, paid;
} rule_updates;

static void begin_rule_update_batch(nd_cmd *c, rule_updates *d, const uint8_t *key, size_t len)
{
    d->of.len = 0;
    nd_reply_raw(&d->of, key, len);
    const uint8_t *p = d->of.buf;
    d->source = read_key(&p);
    d->target = read_key(&p);
    series_open_key(c, c->vshard, &d->source, &d->s);
    d->x = series_load_extra(&d->s);
    d->rule = series_rule_for_target(&d->x, &d->target);
    nd_reply_raw(&d->samples, &c->stamp, 8);
}

static void add_buckets_to_update_batch(nd_cmd *c, rule_updates *d, int64_t first, const note *n, uint64_t rows_max)
{
    range_rows rows = {0};
    receipt paid = {first, -1, n->changed};
    delivery one = {first, n->last, n->has == KNOWN};
    if (d->rule && n->has == LATER) {
        series_compute_buckets(c, &d->s, d->rule, first, n->last, rows_max, &rows);
        one.n = rows.n;
        if (rows.n == rows_max && rows.ts[rows.n - 1] < n->last) {
            one.last = rows.ts[rows.n - 1];
            paid.next = series_bucket_last_time(d->rule, one.last) + 1;
        }
    }
    if (d->rule || n->has != LATER) /* a bucket that was complete arrives even if its source is gone */
        nd_reply_raw(&d->samples, &one, sizeof one);
    for (uint32_t i = 0; i < one.n; i++) {
        const sample x = n->has == KNOWN ? (sample){first, n->v, true} : (sample){rows.ts[i], rows.v[i], true};
        nd_reply_raw(&d->samples, &x.ts, 8);
        nd_reply_raw(&d->samples, &x.v, 8);
    }
    nd_reply_raw(&d->paid, &paid, sizeof paid);
    range_rows_free(&rows);
}

static void reply_rule_update_batch(nd_cmd *c, rule_updates *d)
{
    const uint16_t vshards[2] = {(uint16_t)c->vshard, (uint16_t)nd_vshard_of_key(&d->target)};
    nd_reply_raw(c->reply, vshards, sizeof vshards);
    put_text(c->reply, d->source.ptr, d->source.len);
    put_text(c->reply, d->target.ptr, d->target.len);
    put_text(c->reply, d->samples.buf, d->samples.len);
    put_text(c->reply, d->paid.buf, d->paid.len);
    d->samples.len = d->paid.len = 0;
    series_extra_free(&d->x);
}

uint32_t series_outbox_collect(nd_cmd *c)
{
    nd_coll h;
    nd_walker notes;
    nd_elem e;
    rule_updates d = {0};
    uint32_t found = 0;
    if (!open_outbox(c, &h))
        return 0;
    nd_reply_init(&d.of);
    nd_reply_init(&d.samples);
    nd_reply_init(&d.paid);
    nd_walker_begin(&notes, &h, ND_TREE_MAIN, 1, SERIES_OUTBOX_MAX, false);
    while (!c->fatal && nd_walker_next(&notes, &e)) {
        const size_t own = e.key.len - 8;
        int64_t first;
        note n;
        memcpy(&first, e.key.ptr + own, 8);
        memcpy(&n, e.val.ptr, sizeof n);
        if (!found || d.of.len != own || memcmp(d.of.buf, e.key.ptr, own) != 0) {
            if (found)
                reply_rule_update_batch(c, &d);
            begin_rule_update_batch(c, &d, e.key.ptr, own);
            found++;
        }
        if (d.samples.len < ROWS_MAX * SAMPLE_BYTES) /* the rest waits for the next call */
            add_buckets_to_update_batch(c, &d, (int64_t)__builtin_bswap64((uint64_t)first), &n, ROWS_MAX);
    }
    if (found)
        reply_rule_update_batch(c, &d);
    nd_walker_end(&notes);
    nd_reply_free(&d.of);
    nd_reply_free(&d.samples);
    nd_reply_free(&d.paid);
    return found;
}

/* ---- the commands ---- */

/* nd.ts.unsent source target: replies with the rule's pending updates, in the format that nd.ts.fill takes. */
static void cmd_nd_ts_unsent(nd_cmd *c)
{
    nd_coll h;
    nd_place p;
    nd_reply rule;
    rule_updates d = {0};
    nd_reply_init(&rule);
    nd_reply_init(&d.of);
    nd_reply_init(&d.samples);
    nd_reply_init(&d.paid);
    const nd_arg begin = rule_prefix(&rule, cmd_arg(c, 1), cmd_arg(c, 2));
    begin_rule_update_batch(c, &d, begin.ptr, begin.len);
    const bool any = open_outbox(c, &h);
    if (any)
        nd_coll_find(&h, ND_TREE_MAIN, &begin, &p);
    for (uint64_t rank = any ? p.rank : 0; any && !c->fatal && nd_coll_at(&h, ND_TREE_MAIN, rank, &p); rank++) {
        uint64_t first;
        note n;
        if (p.elem.key.len != begin.len + 8 || memcmp(p.elem.key.ptr, begin.ptr, begin.len) != 0)
            break;
        memcpy(&first, p.elem.key.ptr + begin.len, 8);
        memcpy(&n, p.elem.val.ptr, sizeof n);
        add_buckets_to_update_batch(c, &d, (int64_t)__builtin_bswap64(first), &n, UINT64_MAX);
    }
    cmd_reply_bulk(c, &(nd_arg){d.samples.buf, (uint32_t)d.samples.len});
    series_extra_free(&d.x);
    nd_reply_free(&rule);
    nd_reply_free(&d.of);
    nd_reply_free(&d.samples);
    nd_reply_free(&d.paid);
}

/* Returns whether the note is unchanged since it was sent. If so, deletes it if its buckets were accepted. */
static bool acknowledge_update(nd_cmd *c, const nd_arg *source, const nd_arg *target, const receipt *paid, bool taken)
{
    nd_coll h;
    nd_place p;
    nd_reply key;
    note n = {0};
    if (!open_outbox(c, &h))
        return false;
    nd_reply_init(&key);
    const nd_arg whole = pending_update_key(&key, source, target, paid->first);
    const bool there = nd_coll_find(&h, ND_TREE_MAIN, &whole, &p);
    if (there)
        memcpy(&n, p.elem.val.ptr, sizeof n);
    const bool same = there && n.changed == paid->changed;
    if (same && taken)
        nd_coll_remove(&h, &p, 1);
    if (same && taken && paid->next >= 0)
        put_pending_update(c, source, target, paid->next, (note){.last = n.last});
    nd_reply_free(&key);
    return same;
}

/* nd.ts.paid source target payments taken: records the target's reply. If the target does not know the rule, the rule
 * is deleted, unless it was created again since, as its different notes show. */
static void cmd_nd_ts_paid(nd_cmd *c)
{
    const nd_arg *given = cmd_arg(c, 3);
    const bool taken = cmd_is_word(cmd_arg(c, 4), "1");
    bool same = false;
    receipt paid;
    series s;
    if (given->len % sizeof paid) {
        cmd_error(c, ERR_SYNTAX);
        return;
    }
    for (uint32_t at = 0; at < given->len && !c->fatal; at += (uint32_t)sizeof paid) {
        memcpy(&paid, given->ptr + at, sizeof paid);
        same |= acknowledge_update(c, cmd_arg(c, 1), cmd_arg(c, 2), &paid, taken);
    }
    if (same && !taken) {
        series_outbox_clear(c, cmd_arg(c, 1), cmd_arg(c, 2));
        series_open_key(c, c->vshard, cmd_arg(c, 1), &s);
        if (s.h.exists)
            series_drop_rule(c, &s, cmd_arg(c, 2));
    }
    cmd_reply_int(c, 1);
}

/* Whether none of the samples that the deliveries change is archived. */
static bool deliveries_are_unarchived(series *s, const uint8_t *p, const uint8_t *end)
{
    delivery d;
    for (; (size_t)(end - p) >= sizeof d; p += sizeof d + SAMPLE_BYTES * (size_t)d.n) {
        memcpy(&d, p, sizeof d);
        if ((size_t)(end - p - sizeof d) / SAMPLE_BYTES < d.n)
            break;
        if (!series_require_unarchived(s, d.first, d.last, false))
            return false;
    }
    return true;
}

static void apply_delivery(nd_cmd *c, series *s, const delivery *d, const uint8_t *samples)
{
    if (d->n != 1 || d->first != d->last)
        series_delete(s, d->first, d->last);
    for (uint32_t i = 0; i < d->n && !c->fatal; i++) {
        sample at = {.known = true};
        memcpy(&at.ts, samples + SAMPLE_BYTES * (size_t)i, 8);
        memcpy(&at.v, samples + SAMPLE_BYTES * (size_t)i + 8, 8);
        const sample last = series_last_sample(s);
        if (at.ts >= series_retention_start(s, last))
            series_add(s, last, at.ts, at.v, SERIES_LAST);
    }
}

/* nd.ts.fill target source deliveries: stores buckets in the target. Replies 0 if that is not its source, or 2 if it
 * has newer values, because the sender is a deposed leader or its clock is behind. */
static void cmd_nd_ts_fill(nd_cmd *c)
{
    series s;
    delivery d;
    uint64_t stamp;
    const nd_arg *given = cmd_arg(c, 3);
    const uint8_t *p = given->ptr + sizeof stamp, *end = given->ptr + given->len;
    if (given->len < sizeof stamp) {
        cmd_error(c, ERR_SYNTAX);
        return;
    }
    memcpy(&stamp, given->ptr, sizeof stamp);
    series_open_key(c, c->vshard, cmd_arg(c, 1), &s);
    series_extra x = series_load_extra(&s);
    const bool ours = x.source.ptr && nd_bytes_equal(&x.source, cmd_arg(c, 2));
    const bool late = stamp < x.filled;
    if (ours && !late && !deliveries_are_unarchived(&s, p, end)) {
        series_extra_free(&x);
        return;
    }
    if (ours && !late) {
        while ((size_t)(end - p) >= sizeof d && !c->fatal) {
            memcpy(&d, p, sizeof d);
            p += sizeof d;
            if ((size_t)(end - p) / SAMPLE_BYTES < d.n)
                break;
            apply_delivery(c, &s, &d, p);
            p += SAMPLE_BYTES * (size_t)d.n;
        }
        x.filled = stamp;
        series_save_meta(c, &s, &x);
    }
    series_extra_free(&x);
    cmd_reply_int(c, !ours ? 0 : late ? 2 : 1);
}

/* nd.ts.fed target source: sets the target's source, or clears it if none is given. */
static void cmd_nd_ts_fed(nd_cmd *c)
{
    series s;
    series_open_existing(c, 1, &s);
    if (cmd_stopped(c))
        return;
    series_extra x = series_load_extra(&s);
    x.source = cmd_arg(c, 2)->len ? *cmd_arg(c, 2) : (nd_arg){NULL, 0};
    x.filled = 0;
    series_save_meta(c, &s, &x);
    series_extra_free(&x);
    cmd_reply_ok(c);
}

/* nd.ts.ends key other: replies with the SERIES_* bits (outbox.h) that describe the key's rules. */
static void cmd_nd_ts_ends(nd_cmd *c)
{
    series s;
    series_open(c, 1, &s);
    if (cmd_stopped(c))
        return;
    series_extra x = s.h.exists ? series_extra_with_valid_rules(c, &s) : (series_extra){0};
    const bool takes = x.source.ptr && nd_bytes_equal(&x.source, cmd_arg(c, 2));
    int64_t ends = s.h.exists ? SERIES_THERE : 0;
    ends |= x.source.ptr && !takes ? SERIES_FILLED : 0;
    ends |= x.n_rules ? SERIES_RULES : 0;
    ends |= x.n_rules == UINT8_MAX ? SERIES_FULL : 0;
    ends |= series_rule_for_target(&x, cmd_arg(c, 2)) ? SERIES_FILLS : 0;
    ends |= takes ? SERIES_TAKES : 0;
    series_extra_free(&x);
    cmd_reply_int(c, ends);
}

const nd_cmd_reg nd_cmds_series_owed[] = {{"nd_ts_paid", cmd_nd_ts_paid}, {"nd_ts_fill", cmd_nd_ts_fill},
                                          {"nd_ts_fed", cmd_nd_ts_fed},   {"nd_ts_unsent", cmd_nd_ts_unsent},
                                          {"nd_ts_ends", cmd_nd_ts_ends}, {NULL, NULL}};
