/* stream.c: see stream.h. */
#include "commands/stream/stream.h"

#define NO_SHAPE 255
#define SHAPE_NAMES_BYTES_MAX 160
#define TEXT_FRAME 16 /* reply overhead of a string */
#define LONG_TEXT 255 /* the length follows as four bytes */

static const nd_arg meta_key = {(const uint8_t *)"", 1}; /* STREAM_META */

/* ---- ids ---- */

bool stream_id_next(stream_id *i)
{
    if (i->ms == UINT64_MAX && i->seq == UINT64_MAX)
        return false;
    i->ms += i->seq == UINT64_MAX;
    i->seq++;
    return true;
}

bool stream_id_before(stream_id *i)
{
    if (stream_id_is_zero(*i))
        return false;
    i->ms -= i->seq == 0;
    i->seq--;
    return true;
}

static uint32_t significant_bytes(uint64_t v) { return v ? (71 - (uint32_t)__builtin_clzll(v)) / 8 : 0; }

static uint8_t *put_number(uint8_t *to, uint64_t v, uint32_t n)
{
    v = __builtin_bswap64(v);
    memcpy(to, (const uint8_t *)&v + 8 - n, n);
    return to + n;
}

static const uint8_t *read_number(const uint8_t *from, uint64_t *v, uint32_t n)
{
    *v = 0;
    memcpy((uint8_t *)v + 8 - n, from, n);
    *v = __builtin_bswap64(*v);
    return from + n;
}

uint32_t stream_id_key(uint8_t *to, stream_id i)
{
    uint32_t ms = significant_bytes(i.ms), seq = significant_bytes(i.seq);
    uint8_t *p = to;
    *p++ = (uint8_t)(STREAM_ENTRY + ms);
    p = put_number(p, i.ms, ms);
    if (seq) {
        *p++ = (uint8_t)seq;
        p = put_number(p, i.seq, seq);
    }
    return (uint32_t)(p - to);
}

stream_id stream_id_decode(const nd_arg *key, uint32_t skip)
{
    const uint8_t *p = key->ptr + skip, *end = key->ptr + key->len;
    stream_id i = {0, 0};
    uint32_t ms = *p++ - STREAM_ENTRY;
    p = read_number(p, &i.ms, ms);
    if (p < end)
        read_number(p + 1, &i.seq, *p);
    return i;
}

static bool parse_number(const uint8_t **p, const uint8_t *end, uint64_t *v)
{
    const uint8_t *from = *p;
    for (*v = 0; *p < end && **p >= '0' && **p <= '9'; (*p)++)
        if (ckd_mul(v, *v, 10) || ckd_add(v, *v, (uint64_t)(**p - '0')))
            return false;
    return *p > from;
}

bool stream_id_parse(const nd_arg *a, uint64_t seq, stream_id *out, stream_id_form *form)
{
    const uint8_t *p = a->ptr, *end = p + a->len;
    stream_id_form found = STREAM_ID_MS;
    *out = (stream_id){0, seq};
    if (!parse_number(&p, end, &out->ms))
        return false;
    if (p < end && *p == '-') {
        p++;
        found = form && end - p == 1 && *p == '*' ? STREAM_ID_STAR : STREAM_ID_WHOLE;
        if (found == STREAM_ID_STAR)
            p = end;
        else if (!parse_number(&p, end, &out->seq))
            return false;
    }
    if (form)
        *form = found;
    return p == end;
}

stream_id stream_arg_id(nd_cmd *c, uint32_t i, uint64_t seq)
{
    stream_id id = {0, 0};
    if (!cmd_stopped(c) && !stream_id_parse(cmd_arg(c, i), seq, &id, NULL))
        cmd_error(c, ERR_STREAM_ID);
    return id;
}

stream_id stream_arg_bound(nd_cmd *c, uint32_t i, bool upper)
{
    nd_arg a = *cmd_arg(c, i);
    stream_id id = {0, 0};
    if (a.len == 1 && (a.ptr[0] == '-' || a.ptr[0] == '+'))
        return a.ptr[0] == '-' ? STREAM_ID_LEAST : STREAM_ID_GREATEST;
    const bool open = a.len > 1 && a.ptr[0] == '(';
    if (open)
        a = (nd_arg){a.ptr + 1, a.len - 1};
    if (!stream_id_parse(&a, upper ? UINT64_MAX : 0, &id, NULL))
        cmd_error(c, ERR_STREAM_ID);
    else if (open && !upper && !stream_id_next(&id))
        cmd_error(c, "ERR invalid start ID for the interval");
    else if (open && upper && !stream_id_before(&id))
        cmd_error(c, "ERR invalid end ID for the interval");
    return id;
}

uint32_t stream_id_print(char to[STREAM_ID_CHARS], stream_id i)
{
    if (i.ms > INT64_MAX || i.seq > INT64_MAX)
        return (uint32_t)snprintf(to, STREAM_ID_CHARS, "%llu-%llu", (unsigned long long)i.ms,
                                  (unsigned long long)i.seq);
    uint32_t n = nd_print_i64(to, (int64_t)i.ms);
    to[n++] = '-';
    return n + nd_print_i64(to + n, (int64_t)i.seq);
}

void stream_reply_id(nd_cmd *c, stream_id i)
{
    char text[STREAM_ID_CHARS];
    uint32_t n = stream_id_print(text, i);
    cmd_reply_bulk(c, &(nd_arg){(const uint8_t *)text, n});
}

/* ---- the stream ---- */

void stream_open(nd_cmd *c, uint32_t i, stream *s)
{
    nd_place p;
    s->meta = (stream_meta){0};
    s->shapes_len = 0;
    s->reshaped = false;
    cmd_open_coll(c, i, ND_TYPE_STREAM, &s->h);
    if (cmd_stopped(c) || !s->h.exists || !nd_coll_find(&s->h, ND_TREE_MAIN, &meta_key, &p))
        return;
    memcpy(&s->meta, p.elem.val.ptr, sizeof s->meta);
    s->shapes_len = p.elem.val.len - (uint32_t)sizeof s->meta;
    memcpy(s->shapes, p.elem.val.ptr + sizeof s->meta, s->shapes_len);
}

stream_meta stream_peek_meta(nd_store *store, uint32_t vshard, const nd_arg *key, int64_t now_ms, int *fatal)
{
    nd_reply none = {.discard = true};
    nd_cmd c = {.store = store, .vshard = vshard, .now_ms = now_ms, .argv = key, .argc = 1, .reply = &none};
    stream s;
    stream_open(&c, 0, &s);
    if (c.fatal)
        *fatal = c.fatal;
    return s.meta;
}

void stream_save_meta(stream *s)
{
    nd_place p;
    if (nd_coll_find(&s->h, ND_TREE_MAIN, &meta_key, &p) && !s->reshaped) {
        nd_coll_overwrite_value_prefix(&s->h, &p, &s->meta, sizeof s->meta);
        return;
    }
    uint8_t v[sizeof s->meta + STREAM_SHAPES_MAX];
    memcpy(v, &s->meta, sizeof s->meta);
    memcpy(v + sizeof s->meta, s->shapes, s->shapes_len);
    nd_coll_put(&s->h, &p, &meta_key, &(nd_arg){v, (uint32_t)sizeof s->meta + s->shapes_len});
    s->reshaped = false;
}

bool stream_find_element(stream *s, const nd_arg *key, nd_place *p)
{
    return nd_coll_find(&s->h, ND_TREE_MAIN, key, p);
}

void stream_put_element(stream *s, const nd_arg *key, const nd_arg *val)
{
    nd_place p;
    stream_find_element(s, key, &p);
    nd_coll_put(&s->h, &p, key, val);
}

bool stream_remove_element(stream *s, const nd_arg *key)
{
    nd_place p;
    return stream_find_element(s, key, &p) && nd_coll_remove(&s->h, &p, 1) == 1;
}

uint64_t stream_rank_of_key(stream *s, const nd_arg *key)
{
    nd_place p = {0};
    if (s->h.exists)
        stream_find_element(s, key, &p);
    return p.rank;
}

/* ---- entries ---- */

static uint8_t *put_text(uint8_t *to, const nd_arg *a)
{
    *to++ = a->len < LONG_TEXT ? (uint8_t)a->len : LONG_TEXT;
    if (a->len >= LONG_TEXT) {
        memcpy(to, &a->len, 4);
        to += 4;
    }
    if (a->len)
        memcpy(to, a->ptr, a->len);
    return to + a->len;
}

static nd_arg read_text(const uint8_t **p)
{
    uint32_t len = *(*p)++;
    if (len == LONG_TEXT) {
        memcpy(&len, *p, 4);
        *p += 4;
    }
    nd_arg a = {*p, len};
    *p += len;
    return a;
}

/* Returns the number of the shape (the shared list) with these field names, adding it if there is room. Otherwise
 * returns NO_SHAPE. */
static uint8_t intern_field_names(stream *s, const nd_arg *pairs, uint32_t fields)
{
    uint8_t names[SHAPE_NAMES_BYTES_MAX] = {0}, *p = names, number = 0;
    for (uint32_t i = 0; i < fields; i++) {
        if ((size_t)(p - names) + 1 + pairs[2 * i].len > sizeof names)
            return NO_SHAPE;
        p = put_text(p, &pairs[2 * i]);
    }
    const uint32_t size = (uint32_t)(p - names);
    uint32_t at = 0;
    for (; at < s->shapes_len; at += 2u + s->shapes[at + 1], number++)
        if (s->shapes[at] == fields && s->shapes[at + 1] == size && memcmp(s->shapes + at + 2, names, size) == 0)
            return number;
    if (at + 2 + size > STREAM_SHAPES_MAX)
        return NO_SHAPE;
    s->shapes[at] = (uint8_t)fields;
    s->shapes[at + 1] = (uint8_t)size;
    memcpy(s->shapes + at + 2, names, size);
    s->shapes_len += 2 + size;
    s->reshaped = true;
    return number;
}

void stream_append(stream *s, stream_id i, const nd_arg *pairs, uint32_t fields)
{
    uint8_t small[1024], *v = small, key[STREAM_KEY_BYTES];
    size_t size = 1 + 4;
    for (uint32_t k = 0; k < 2 * fields; k++)
        size += 5 + (size_t)pairs[k].len;
    if (size > sizeof small) {
        v = malloc(size);
        ND_ASSERT(v);
    }
    if (s->meta.length == 0 && s->shapes_len > STREAM_SHAPES_MAX / 2) /* an empty stream can drop its old shapes */
        s->shapes_len = 0;
    const uint8_t shape = intern_field_names(s, pairs, fields);
    uint8_t *p = v;
    *p++ = shape;
    if (shape == NO_SHAPE) {
        memcpy(p, &fields, 4);
        p += 4;
    }
    for (uint32_t k = 0; k + 1 < 2 * fields; k++)
        if (k % 2 || shape == NO_SHAPE)
            p = put_text(p, &pairs[k]);
    const nd_arg *last = &pairs[2 * fields - 1]; /* stored without a length */
    if (last->len)
        memcpy(p, last->ptr, last->len);
    p += last->len;
    s->meta.last = i;
    s->meta.added++;
    s->meta.length++;
    stream_save_meta(s);
    nd_arg name = {key, stream_id_key(key, i)};
    nd_place end;
    nd_coll_seek_end(&s->h, ND_TREE_MAIN, &end);
    nd_coll_put(&s->h, &end, &name, &(nd_arg){v, (uint32_t)(p - v)});
    if (v != small)
        free(v);
}

void stream_drop_entry(stream *s, stream_id id)
{
    uint8_t key[STREAM_KEY_BYTES];
    const uint32_t len = stream_id_key(key, id);
    if (!stream_remove_element(s, &(nd_arg){key, len}))
        return;
    s->meta.length--;
    if (stream_id_compare(id, s->meta.deleted) > 0)
        s->meta.deleted = id;
}

stream_entry stream_entry_decode(const stream *s, const nd_elem *e)
{
    stream_entry x = {.id = stream_id_decode(&e->key, 0), .values = e->val.ptr + 1, .end = e->val.ptr + e->val.len};
    uint32_t at = 0;
    if (e->val.ptr[0] == NO_SHAPE) {
        memcpy(&x.fields, x.values, 4);
        x.values += 4;
    } else {
        for (uint8_t i = 0; i < e->val.ptr[0]; i++)
            at += 2u + s->shapes[at + 1];
        x.fields = s->shapes[at];
        x.names = s->shapes + at + 2;
    }
    x.left = x.fields;
    return x;
}

bool stream_entry_next(stream_entry *x, nd_arg *name, nd_arg *value)
{
    if (x->left == 0)
        return false;
    x->left--;
    *name = read_text(x->names ? &x->names : &x->values);
    *value = x->left ? read_text(&x->values) : (nd_arg){x->values, (uint32_t)(x->end - x->values)};
    return true;
}

uint64_t stream_rank_from_id(stream *s, stream_id from)
{
    uint8_t key[STREAM_KEY_BYTES];
    const uint32_t len = stream_id_key(key, from);
    return stream_rank_of_key(s, &(nd_arg){key, len});
}

static bool id_at(stream *s, uint64_t rank, stream_id *out)
{
    nd_place p;
    if (!s->h.exists || !nd_coll_at(&s->h, ND_TREE_MAIN, rank, &p) || p.elem.key.ptr[0] < STREAM_ENTRY)
        return false;
    *out = stream_id_decode(&p.elem.key, 0);
    return true;
}

bool stream_first_id_from(stream *s, stream_id from, stream_id *out)
{
    return s->meta.length && id_at(s, stream_rank_from_id(s, from), out);
}

bool stream_last_entry(stream *s, stream_id *out) { return s->meta.length && id_at(s, nd_coll_count(&s->h) - 1, out); }

bool stream_find_entry(stream *s, stream_id id, nd_place *p)
{
    uint8_t key[STREAM_KEY_BYTES];
    const nd_arg k = {key, stream_id_key(key, id)};
    return stream_find_element(s, &k, p);
}

size_t stream_reply_entry(nd_cmd *c, const stream *s, const nd_elem *e)
{
    return stream_reply_entry_with_extra_slots(c, s, e, 0);
}

size_t stream_reply_entry_with_extra_slots(nd_cmd *c, const stream *s, const nd_elem *e, uint32_t more)
{
    size_t bytes = STREAM_ID_CHARS + 2 * TEXT_FRAME;
    stream_entry x = stream_entry_decode(s, e);
    nd_arg name, value;
    cmd_reply_array(c, 2 + more);
    stream_reply_id(c, x.id);
    cmd_reply_array(c, 2 * (uint64_t)x.fields);
    while (stream_entry_next(&x, &name, &value)) {
        cmd_reply_bulk(c, &name);
        cmd_reply_bulk(c, &value);
        bytes += name.len + value.len + 2 * TEXT_FRAME;
    }
    return bytes;
}

void stream_reply_entries(nd_cmd *c, stream *s, uint64_t rank, uint64_t n, bool back)
{
    size_t at = c->reply->len;
    nd_walker w;
    nd_elem e;
    cmd_reply_array(c, n);
    nd_walker_begin(&w, &s->h, ND_TREE_MAIN, rank, n, back);
    while (n > 0 && cmd_reply_fits(c, at) && nd_walker_next(&w, &e))
        stream_reply_entry(c, s, &e);
    nd_walker_end(&w);
}
