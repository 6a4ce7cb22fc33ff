/* outbox.c: see outbox.h, and the commands that carry what is owed.
 *
 * The page "owed" is a sorted tree. Its first element has the key "\0", and stays. The keys of all others: u16 length of the source's
 * key, big-endian, its bytes, the same of the target's, and the time at which the first bucket begins, i64 big-endian; the value: `note`.
 */
#include "commands/series/outbox.h"

#include "base/slot.h"
#include "commands/series/cold.h"

#define OWN_NUMBERS 0x40000000u /* of commands: so pages have other names than those that the command makes else */
#define ROWS_MAX 1000           /* buckets of a rule that leave at once, but for those of its last note */

/* The value of a single bucket is noted too: until it leaves its samples may be older than the retention. */
enum { LATER, EMPTY, KNOWN };

typedef struct note {
    int64_t last;     /* the last of the buckets begins then */
    uint64_t changed; /* by the entry of this stamp */
    uint8_t has;      /* LATER: they are computed when they leave */
    double v;
} __attribute__((packed)) note;

typedef struct payment { /* of a note: nd.ts.paid gets them back */
    int64_t first, next; /* the note; the first bucket that is still owed, -1 = none */
    uint64_t changed;
} __attribute__((packed)) payment;

/* nd.ts.fill gets the u64 stamp of their computing, and of each note this, with {i64 time, f64 value} of the buckets that have samples. */
typedef struct delivery {
    int64_t first, last;
    uint32_t n;
} __attribute__((packed)) delivery;

#define SAMPLE_BYTES 16

const nd_arg series_outbox_name = {(const uint8_t *)"owed", 4};
static const nd_arg first_key = {(const uint8_t *)"", 1};

bool series_is_far(const series *s, const nd_arg *other)
{
    return nd_vshard_of_key(other) != nd_vshard_of_key(&s->h.key);
}

static bool open_owed(nd_cmd *c, nd_coll *h)
{
    nd_origin origin = cmd_origin(c);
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

/* The beginning of the notes of a rule. */
static nd_arg of_rule(nd_reply *to, const nd_arg *source, const nd_arg *target)
{
    put_key(to, source);
    put_key(to, target);
    return (nd_arg){to->buf, (uint32_t)to->len};
}

static nd_arg note_key(nd_reply *to, const nd_arg *source, const nd_arg *target, int64_t first)
{
    const uint64_t big = __builtin_bswap64((uint64_t)first);
    of_rule(to, source, target);
    nd_reply_raw(to, &big, 8);
    return (nd_arg){to->buf, (uint32_t)to->len};
}

static nd_arg take_key(const uint8_t **p)
{
    uint16_t big;
    memcpy(&big, *p, 2);
    const nd_arg a = {*p + 2, __builtin_bswap16(big)};
    *p += 2 + a.len;
    return a;
}

static void put_note(nd_cmd *c, const nd_arg *source, const nd_arg *target, int64_t first, note n)
{
    nd_coll h;
    nd_place p;
    nd_reply key;
    if (!open_owed(c, &h)) {
        nd_coll_find(&h, ND_TREE_MAIN, &first_key, &p);
        nd_coll_put(&h, &p, &first_key, &(nd_arg){NULL, 0});
    }
    nd_reply_init(&key);
    const nd_arg whole = note_key(&key, source, target, first);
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
static void drop_notes(nd_cmd *c, const nd_arg *source, const nd_arg *target, int64_t from, int64_t to)
{
    nd_coll h;
    nd_place p;
    nd_reply key;
    if (c->fatal || !open_owed(c, &h))
        return;
    nd_reply_init(&key);
    const nd_arg begin = note_key(&key, source, target, from);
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
        series_buckets(c, s, r, first, first, 1, &rows);
        n.has = rows.n ? KNOWN : EMPTY;
        n.v = rows.n ? rows.v[0] : 0;
        range_rows_free(&rows);
    } else { /* their values are those before the change */
        drop_notes(c, &s->h.key, &r->to, first + 1, last);
    }
    if (!c->fatal)
        put_note(c, &s->h.key, &r->to, first, n);
}

void series_outbox_clear(nd_cmd *c, const nd_arg *source, const nd_arg *target)
{
    drop_notes(c, source, target, 0, INT64_MAX);
}

/* ---- what leaves ---- */

static void put_text(nd_reply *to, const void *p, size_t n)
{
    const uint32_t len = (uint32_t)n;
    nd_reply_raw(to, &len, 4);
    if (n)
        nd_reply_raw(to, p, n);
}

typedef struct debt { /* of a rule: some of its notes */
    nd_reply of;      /* the beginning of their keys */
    nd_arg source, target;
    series s;
    series_extra x;
    const series_rule *rule; /* NULL: it is gone */
    nd_reply samples, paid;
} debt;

static void debt_begin(nd_cmd *c, debt *d, const uint8_t *key, size_t len)
{
    d->of.len = 0;
    nd_reply_raw(&d->of, key, len);
    const uint8_t *p = d->of.buf;
    d->source = take_key(&p);
    d->target = take_key(&p);
    series_open_key(c, c->vshard, &d->source, &d->s);
    d->x = series_extra_of(&d->s);
    d->rule = series_rule_for(&d->x, &d->target);
    nd_reply_raw(&d->samples, &c->stamp, 8);
}

static void debt_add(nd_cmd *c, debt *d, int64_t first, const note *n, uint64_t rows_max)
{
    range_rows rows = {0};
    payment paid = {first, -1, n->changed};
    delivery one = {first, n->last, n->has == KNOWN};
    if (d->rule && n->has == LATER) {
        series_buckets(c, &d->s, d->rule, first, n->last, rows_max, &rows);
        one.n = rows.n;
        if (rows.n == rows_max && rows.ts[rows.n - 1] < n->last) {
            one.last = rows.ts[rows.n - 1];
            paid.next = series_bucket_last(d->rule, one.last) + 1;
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

static void debt_end(nd_cmd *c, debt *d)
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

uint32_t series_outbox(nd_cmd *c)
{
    nd_coll h;
    nd_walker notes;
    nd_elem e;
    debt d = {0};
    uint32_t found = 0;
    if (!open_owed(c, &h))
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
                debt_end(c, &d);
            debt_begin(c, &d, e.key.ptr, own);
            found++;
        }
        if (d.samples.len < ROWS_MAX * SAMPLE_BYTES) /* else the next time */
            debt_add(c, &d, (int64_t)__builtin_bswap64((uint64_t)first), &n, ROWS_MAX);
    }
    if (found)
        debt_end(c, &d);
    nd_walker_end(&notes);
    nd_reply_free(&d.of);
    nd_reply_free(&d.samples);
    nd_reply_free(&d.paid);
    return found;
}

/* ---- the commands ---- */

/* nd.ts.unsent source target: all that the rule has noted, as the last argument of nd.ts.fill. */
static void cmd_nd_ts_unsent(nd_cmd *c)
{
    nd_coll h;
    nd_place p;
    nd_reply rule;
    debt d = {0};
    nd_reply_init(&rule);
    nd_reply_init(&d.of);
    nd_reply_init(&d.samples);
    nd_reply_init(&d.paid);
    const nd_arg begin = of_rule(&rule, cmd_arg(c, 1), cmd_arg(c, 2));
    debt_begin(c, &d, begin.ptr, begin.len);
    const bool any = open_owed(c, &h);
    if (any)
        nd_coll_find(&h, ND_TREE_MAIN, &begin, &p);
    for (uint64_t rank = any ? p.rank : 0; any && !c->fatal && nd_coll_at(&h, ND_TREE_MAIN, rank, &p); rank++) {
        uint64_t first;
        note n;
        if (p.elem.key.len != begin.len + 8 || memcmp(p.elem.key.ptr, begin.ptr, begin.len) != 0)
            break;
        memcpy(&first, p.elem.key.ptr + begin.len, 8);
        memcpy(&n, p.elem.val.ptr, sizeof n);
        debt_add(c, &d, (int64_t)__builtin_bswap64(first), &n, UINT64_MAX);
    }
    cmd_reply_bulk(c, &(nd_arg){d.samples.buf, (uint32_t)d.samples.len});
    series_extra_free(&d.x);
    nd_reply_free(&rule);
    nd_reply_free(&d.of);
    nd_reply_free(&d.samples);
    nd_reply_free(&d.paid);
}

/* Returns whether the note is as it was when it left; then it goes, if its buckets were taken. */
static bool pay(nd_cmd *c, const nd_arg *source, const nd_arg *target, const payment *paid, bool taken)
{
    nd_coll h;
    nd_place p;
    nd_reply key;
    note n = {0};
    if (!open_owed(c, &h))
        return false;
    nd_reply_init(&key);
    const nd_arg whole = note_key(&key, source, target, paid->first);
    const bool there = nd_coll_find(&h, ND_TREE_MAIN, &whole, &p);
    if (there)
        memcpy(&n, p.elem.val.ptr, sizeof n);
    const bool same = there && n.changed == paid->changed;
    if (same && taken)
        nd_coll_remove(&h, &p, 1);
    if (same && taken && paid->next >= 0)
        put_note(c, source, target, paid->next, (note){.last = n.last});
    nd_reply_free(&key);
    return same;
}

/* nd.ts.paid source target payments taken: what the target's leader has answered. If it knows nothing of the rule, this ends; but
 * not one that was made since, which has other notes. */
static void cmd_nd_ts_paid(nd_cmd *c)
{
    const nd_arg *given = cmd_arg(c, 3);
    const bool taken = cmd_word(cmd_arg(c, 4), "1");
    bool same = false;
    payment paid;
    series s;
    if (given->len % sizeof paid) {
        cmd_error(c, ERR_SYNTAX);
        return;
    }
    for (uint32_t at = 0; at < given->len && !c->fatal; at += (uint32_t)sizeof paid) {
        memcpy(&paid, given->ptr + at, sizeof paid);
        same |= pay(c, cmd_arg(c, 1), cmd_arg(c, 2), &paid, taken);
    }
    if (same && !taken) {
        series_outbox_clear(c, cmd_arg(c, 1), cmd_arg(c, 2));
        series_open_key(c, c->vshard, cmd_arg(c, 1), &s);
        if (s.h.exists)
            series_drop_rule(c, &s, cmd_arg(c, 2));
    }
    cmd_reply_int(c, 1);
}

/* Whether all that the deliveries change is in the store. */
static bool are_warm(series *s, const uint8_t *p, const uint8_t *end)
{
    delivery d;
    for (; (size_t)(end - p) >= sizeof d; p += sizeof d + SAMPLE_BYTES * (size_t)d.n) {
        memcpy(&d, p, sizeof d);
        if ((size_t)(end - p - sizeof d) / SAMPLE_BYTES < d.n)
            break;
        if (!series_warm(s, d.first, d.last, false))
            return false;
    }
    return true;
}

static void fill(nd_cmd *c, series *s, const delivery *d, const uint8_t *samples)
{
    if (d->n != 1 || d->first != d->last)
        series_delete(s, d->first, d->last);
    for (uint32_t i = 0; i < d->n && !c->fatal; i++) {
        sample at = {.known = true};
        memcpy(&at.ts, samples + SAMPLE_BYTES * (size_t)i, 8);
        memcpy(&at.v, samples + SAMPLE_BYTES * (size_t)i + 8, 8);
        const sample last = series_last(s);
        if (at.ts >= series_oldest(s, last))
            series_add(s, last, at.ts, at.v, SERIES_LAST);
    }
}

/* nd.ts.fill target source deliveries: 0 = the source does not fill it, 2 = there are newer ones: a leader that was replaced has sent
 * these, or one that does not know yet how late it is. */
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
    series_extra x = series_extra_of(&s);
    const bool ours = x.source.ptr && nd_same(&x.source, cmd_arg(c, 2));
    const bool late = stamp < x.filled;
    if (ours && !late && !are_warm(&s, p, end)) {
        series_extra_free(&x);
        return;
    }
    if (ours && !late) {
        while ((size_t)(end - p) >= sizeof d && !c->fatal) {
            memcpy(&d, p, sizeof d);
            p += sizeof d;
            if ((size_t)(end - p) / SAMPLE_BYTES < d.n)
                break;
            fill(c, &s, &d, p);
            p += SAMPLE_BYTES * (size_t)d.n;
        }
        x.filled = stamp;
        series_keep(c, &s, &x);
    }
    series_extra_free(&x);
    cmd_reply_int(c, !ours ? 0 : late ? 2 : 1);
}

/* nd.ts.fed target source: its samples come from there from now on; without a source: from nowhere */
static void cmd_nd_ts_fed(nd_cmd *c)
{
    series s;
    series_need(c, 1, &s);
    if (cmd_stopped(c))
        return;
    series_extra x = series_extra_of(&s);
    x.source = cmd_arg(c, 2)->len ? *cmd_arg(c, 2) : (nd_arg){NULL, 0};
    x.filled = 0;
    series_keep(c, &s, &x);
    series_extra_free(&x);
    cmd_reply_ok(c);
}

/* nd.ts.ends key other */
static void cmd_nd_ts_ends(nd_cmd *c)
{
    series s;
    series_open(c, 1, &s);
    if (cmd_stopped(c))
        return;
    series_extra x = s.h.exists ? series_extra_living(c, &s) : (series_extra){0};
    const bool takes = x.source.ptr && nd_same(&x.source, cmd_arg(c, 2));
    int64_t ends = s.h.exists ? SERIES_THERE : 0;
    ends |= x.source.ptr && !takes ? SERIES_FILLED : 0;
    ends |= x.n_rules ? SERIES_RULES : 0;
    ends |= x.n_rules == UINT8_MAX ? SERIES_FULL : 0;
    ends |= series_rule_for(&x, cmd_arg(c, 2)) ? SERIES_FILLS : 0;
    ends |= takes ? SERIES_TAKES : 0;
    series_extra_free(&x);
    cmd_reply_int(c, ends);
}

const nd_cmd_reg nd_cmds_series_owed[] = {{"nd_ts_paid", cmd_nd_ts_paid}, {"nd_ts_fill", cmd_nd_ts_fill},
                                          {"nd_ts_fed", cmd_nd_ts_fed},   {"nd_ts_unsent", cmd_nd_ts_unsent},
                                          {"nd_ts_ends", cmd_nd_ts_ends}, {NULL, NULL}};
