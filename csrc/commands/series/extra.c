/* extra.c: the meta data of a series, with its labels and rules (series.h).
 *
 * After series_meta: u16 labels, each u32 length and bytes of its name and of its value; then, if there are some, as
 * series_meta says, the rules: i64 bucket, i64 alignment, u8 aggregator, an i64 start if that has HAS_START, u32
 * length and bytes of the key; and the source, as u32 length and bytes, and u64 `filled`.
 */
#include "commands/series/series.h"

#define HAS_START 0x80

static const nd_arg meta_key = {(const uint8_t *)"", 1};

bool series_find_meta(series *s, nd_place *p)
{
    return nd_coll_find(&s->h, ND_TREE_MAIN, &meta_key, p) &&
           p->elem.val.len >= sizeof s->meta; /* shorter metadata is damaged */
}

typedef struct reader {
    const uint8_t *p, *end;
    bool bad;
} reader;

static void read_bytes(reader *r, void *to, uint32_t n)
{
    r->bad |= (size_t)(r->end - r->p) < n;
    if (r->bad)
        memset(to, 0, n);
    else
        memcpy(to, r->p, n);
    r->p += r->bad ? 0 : n;
}

static nd_arg read_text(reader *r)
{
    nd_arg a;
    read_bytes(r, &a.len, 4);
    r->bad |= (size_t)(r->end - r->p) < a.len;
    a.len = r->bad ? 0 : a.len;
    a.ptr = r->p;
    r->p += a.len;
    return a;
}

bool series_extra_read(const series_meta *meta, const uint8_t *bytes, uint32_t len, series_extra *x)
{
    uint16_t labels;
    *x = (series_extra){.bytes = malloc(len + 1)};
    ND_ASSERT(x->bytes);
    memcpy(x->bytes, bytes, len);
    reader r = {.p = x->bytes, .end = x->bytes + len};
    read_bytes(&r, &labels, 2);
    x->n_labels = labels;
    x->n_rules = meta->rules;
    x->labels = calloc(x->n_labels + 1, sizeof *x->labels);
    x->rules = calloc(x->n_rules + 1, sizeof *x->rules);
    ND_ASSERT(x->labels && x->rules);
    for (uint32_t i = 0; i < x->n_labels; i++) {
        x->labels[i].name = read_text(&r);
        x->labels[i].value = read_text(&r);
    }
    for (uint32_t i = 0; i < x->n_rules; i++) {
        read_bytes(&r, &x->rules[i].bucket_ms, 8);
        read_bytes(&r, &x->rules[i].align_ms, 8);
        read_bytes(&r, &x->rules[i].kind, 1);
        if (x->rules[i].kind & HAS_START)
            read_bytes(&r, &x->rules[i].start_ms, 8);
        x->rules[i].kind &= HAS_START - 1;
        x->rules[i].to = read_text(&r);
    }
    if (meta->derived) {
        x->source = read_text(&r);
        read_bytes(&r, &x->filled, 8);
    }
    return !r.bad && r.p == r.end;
}

series_extra series_load_extra(series *s)
{
    series_extra x = {0};
    nd_place p;
    if (s->h.exists && series_find_meta(s, &p))
        series_extra_read(&s->meta, p.elem.val.ptr + sizeof s->meta, p.elem.val.len - (uint32_t)sizeof s->meta, &x);
    else if (s->h.exists) /* the series is damaged, but callers may still add a rule before they stop */
        series_extra_read(&(series_meta){0}, meta_key.ptr, 0, &x);
    return x;
}

void series_extra_free(series_extra *x)
{
    free(x->labels);
    free(x->rules);
    free(x->bytes);
    *x = (series_extra){0};
}

const nd_arg *series_label_value(const series_extra *x, const nd_arg *name)
{
    for (uint32_t i = 0; i < x->n_labels; i++)
        if (nd_bytes_equal(&x->labels[i].name, name))
            return &x->labels[i].value;
    return NULL;
}

static void put_text(nd_reply *to, const nd_arg *a)
{
    nd_reply_raw(to, &a->len, 4);
    if (a->len)
        nd_reply_raw(to, a->ptr, a->len);
}

void series_extra_write(nd_reply *to, series_meta *meta, const series_extra *x)
{
    const uint16_t labels = (uint16_t)x->n_labels;
    meta->rules = (uint8_t)x->n_rules;
    meta->derived = x->source.ptr != NULL;
    nd_reply_raw(to, meta, sizeof *meta);
    nd_reply_raw(to, &labels, 2);
    for (uint32_t i = 0; i < x->n_labels; i++) {
        put_text(to, &x->labels[i].name);
        put_text(to, &x->labels[i].value);
    }
    for (uint32_t i = 0; i < x->n_rules; i++) {
        nd_reply_raw(to, &x->rules[i].bucket_ms, 8);
        nd_reply_raw(to, &x->rules[i].align_ms, 8);
        const uint8_t kind = x->rules[i].kind | (x->rules[i].start_ms ? HAS_START : 0);
        nd_reply_raw(to, &kind, 1);
        if (x->rules[i].start_ms)
            nd_reply_raw(to, &x->rules[i].start_ms, 8);
        put_text(to, &x->rules[i].to);
    }
    if (meta->derived) {
        put_text(to, &x->source);
        nd_reply_raw(to, &x->filled, 8);
    }
}

bool series_save_meta(nd_cmd *c, series *s, const series_extra *x)
{
    nd_reply to;
    nd_place place;
    nd_reply_init(&to);
    series_extra_write(&to, &s->meta, x);
    if (x->n_labels > UINT16_MAX || to.len > SERIES_EXTRA_BYTES_MAX)
        cmd_refuse(c, "ERR TSDB: the labels and rules of a series have at most 65536 bytes here");
    if (!cmd_stopped(c)) {
        series_find_meta(s, &place);
        nd_coll_put(&s->h, &place, &meta_key, &(nd_arg){to.buf, (uint32_t)to.len});
    }
    nd_reply_free(&to);
    return !cmd_stopped(c);
}
