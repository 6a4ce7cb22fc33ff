/* rdb.c: see rdb.h. Numbers are little-endian unless a comment says otherwise. */
#include "commands/rdb/rdb.h"

#include <errno.h>
#include <math.h>
#include <stdio.h>
#include <string.h>

#include "base/num.h"
#include "commands/hash.h"
#include "commands/rdb/stream.h"

enum {
    STRING = 0,
    LIST = 1,
    SET = 2,
    ZSET_TEXT = 3,
    HASH = 4,
    ZSET = 5,
    HASH_ZIPMAP = 9,
    LIST_ZIPLIST = 10,
    SET_INTSET = 11,
    ZSET_ZIPLIST = 12,
    HASH_ZIPLIST = 13,
    LIST_QUICKLIST = 14,
    STREAM = RDB_STREAM,
    HASH_LISTPACK = 16,
    ZSET_LISTPACK = 17,
    LIST_QUICKLIST_2 = 18,
    STREAM_2 = RDB_STREAM_2,
    SET_LISTPACK = 20,
    STREAM_3 = RDB_STREAM_3,
    HASH_WITH_TIMES = 22,   /* since Valkey 9 */
    HASH_WITH_TIMES_2 = 24, /* since Redis 7.4 */
    HASH_LISTPACK_WITH_TIMES = 25,
    STREAM_4 = RDB_STREAM_4,
    STREAM_5 = RDB_STREAM_5,
    ARRAY = 28,
    HASH_TEMPLATE_FIRST = 29, /* four encodings of Redis 8.10 */
    HASH_TEMPLATE_LAST = 32,
};
#define VERSION_REDIS_MAX 15          /* Redis 8.10 */
#define VERSION_VALKEY 80             /* Valkey numbers its formats from 80 on, starting with Valkey 9 */
#define STRING_BYTES_MAX (1ull << 32) /* lengths are u32 here; Redis allows 512 MiB */

bool nd_rdb_supports_version(uint32_t version) { return version <= VERSION_REDIS_MAX || version == VERSION_VALKEY; }

const char *nd_rdb_unsupported_type_name(uint32_t type)
{
    return type == ARRAY                                               ? "an array"
           : type >= HASH_TEMPLATE_FIRST && type <= HASH_TEMPLATE_LAST ? "a hash with a template"
                                                                       : NULL;
}

uint32_t nd_rdb_row_type(uint32_t type)
{
    static const uint8_t kinds[] = {
        [STRING] = ND_TYPE_STRING,
        [LIST] = ND_TYPE_LIST,
        [SET] = ND_TYPE_SET,
        [ZSET_TEXT] = ND_TYPE_ZSET,
        [HASH] = ND_TYPE_HASH,
        [ZSET] = ND_TYPE_ZSET,
        [RDB_MODULE] = ND_TYPE_JSON, /* nd_rdb_read refuses the values of other modules */
        [HASH_ZIPMAP] = ND_TYPE_HASH,
        [LIST_ZIPLIST] = ND_TYPE_LIST,
        [SET_INTSET] = ND_TYPE_SET,
        [ZSET_ZIPLIST] = ND_TYPE_ZSET,
        [HASH_ZIPLIST] = ND_TYPE_HASH,
        [LIST_QUICKLIST] = ND_TYPE_LIST,
        [STREAM] = ND_TYPE_STREAM,
        [HASH_LISTPACK] = ND_TYPE_HASH,
        [ZSET_LISTPACK] = ND_TYPE_ZSET,
        [LIST_QUICKLIST_2] = ND_TYPE_LIST,
        [STREAM_2] = ND_TYPE_STREAM,
        [SET_LISTPACK] = ND_TYPE_SET,
        [STREAM_3] = ND_TYPE_STREAM,
        [HASH_WITH_TIMES] = ND_TYPE_HASH,
        [HASH_WITH_TIMES_2] = ND_TYPE_HASH,
        [HASH_LISTPACK_WITH_TIMES] = ND_TYPE_HASH,
        [STREAM_4] = ND_TYPE_STREAM,
        [STREAM_5] = ND_TYPE_STREAM,
    };
    return type < sizeof kinds ? kinds[type] : 0;
}

/* ---- reading bytes; after one failed read, all later ones fail ---- */

typedef struct reader {
    const uint8_t *p, *end;
    bool bad, enough;
} reader;

static const uint8_t *read_bytes(reader *r, uint64_t n)
{
    if (r->bad || n > (uint64_t)(r->end - r->p)) {
        r->bad = true;
        return NULL;
    }
    const uint8_t *at = r->p;
    r->p += n;
    return at;
}

static uint64_t read_little_endian(reader *r, uint32_t bytes_)
{
    uint64_t v = 0;
    const uint8_t *p = read_bytes(r, bytes_);
    if (p)
        memcpy(&v, p, bytes_);
    return v;
}

static uint64_t read_big_endian(reader *r, uint32_t bytes_)
{
    uint64_t v = 0;
    const uint8_t *p = read_bytes(r, bytes_);
    for (uint32_t i = 0; p && i < bytes_; i++)
        v = v << 8 | p[i];
    return v;
}

static int64_t sign_extend(uint64_t v, uint32_t bytes_)
{
    return (int64_t)(v << (64 - 8 * bytes_)) >> (64 - 8 * bytes_);
}

/* Reads a length. Sets *special if it is instead the number of a string encoding. */
static uint64_t read_length(reader *r, bool *special)
{
    uint8_t first = (uint8_t)read_little_endian(r, 1);
    *special = first >> 6 == 3;
    switch (first >> 6) {
    case 0:
    case 3:
        return first & 63;
    case 1:
        return (uint64_t)(first & 63) << 8 | read_little_endian(r, 1);
    default:
        r->bad |= first != 0x80 && first != 0x81;
        return read_big_endian(r, first == 0x81 ? 8 : 4);
    }
}

static uint64_t read_count(reader *r)
{
    bool special;
    uint64_t n = read_length(r, &special);
    r->bad |= special;
    return r->bad ? 0 : n;
}

/* ---- strings ---- */

typedef struct text { /* a string, in the input or in memory of its own */
    nd_arg arg;
    uint8_t *own;
    char digits[24];
} text;

static void print_number(text *t, int64_t v)
{
    t->arg =
        (nd_arg){(const uint8_t *)t->digits, (uint32_t)snprintf(t->digits, sizeof t->digits, "%lld", (long long)v)};
}

/* Decompresses LZF: literal runs and back-references. */
static bool lzf_decompress(const uint8_t *p, uint64_t n, uint8_t *to, uint64_t len)
{
    const uint8_t *end = p + n;
    uint64_t at = 0;
    while (p < end) {
        uint32_t first = *p++, run = first >> 5;
        if (run == 0) {
            run = first + 1;
            if (run > (uint64_t)(end - p) || run > len - at)
                return false;
            memcpy(to + at, p, run);
            p += run;
            at += run;
            continue;
        }
        if (run == 7 && p < end)
            run += *p++;
        if (p == end)
            return false;
        uint64_t back = ((uint64_t)(first & 31) << 8 | *p++) + 1;
        run += 2;
        if (back > at || run > len - at)
            return false;
        for (uint32_t i = 0; i < run; i++, at++) /* source and destination may overlap */
            to[at] = to[at - back];
    }
    return at == len;
}

static void read_lzf_string(reader *r, text *t)
{
    uint64_t n = read_count(r), len = read_count(r);
    const uint8_t *p = read_bytes(r, n);
    if (!p || len >= STRING_BYTES_MAX || len > 300 * n) { /* more than LZF can expand to */
        r->bad = true;
        return;
    }
    t->own = malloc(len + 1);
    ND_ASSERT(t->own);
    t->arg = (nd_arg){t->own, (uint32_t)len};
    r->bad |= !lzf_decompress(p, n, t->own, len);
}

static text read_string(reader *r)
{
    text t = {.arg = {(const uint8_t *)"", 0}};
    bool special;
    uint64_t n = read_length(r, &special);
    if (r->bad)
        return t;
    if (special && n < 3) {
        print_number(&t, sign_extend(read_little_endian(r, 1u << n), 1u << n));
    } else if (special && n == 3) {
        read_lzf_string(r, &t);
    } else {
        const uint8_t *p = n < STRING_BYTES_MAX ? read_bytes(r, n) : NULL;
        r->bad |= special || !p;
        if (p)
            t.arg = (nd_arg){p, (uint32_t)n};
    }
    return t;
}

/* Returns the text's bytes. Repoints at inline digits, since the struct may have been copied. */
static const nd_arg *text_as_arg(text *t)
{
    if (t->arg.len && t->arg.ptr != t->own && t->digits[0])
        t->arg.ptr = (const uint8_t *)t->digits;
    return &t->arg;
}

/* ---- packed lists: one element after the other, of a ziplist or a listpack ---- */

typedef struct pack {
    reader r;
    bool listpack;
} pack;

static void read_packed_string(pack *k, text *t, uint64_t n)
{
    const uint8_t *p = read_bytes(&k->r, n);
    t->digits[0] = 0;
    if (p)
        t->arg = (nd_arg){p, (uint32_t)n};
}

static void read_packed_integer(pack *k, text *t, uint32_t bytes_)
{
    print_number(t, sign_extend(read_little_endian(&k->r, bytes_), bytes_));
}

static bool listpack_next(pack *k, text *t)
{
    const uint8_t *begin = k->r.p;
    uint8_t first = (uint8_t)read_little_endian(&k->r, 1);
    if (k->r.bad || first == 0xff)
        return false;
    if (first < 0x80)
        print_number(t, first);
    else if (first < 0xc0)
        read_packed_string(k, t, first & 63);
    else if (first < 0xe0)
        print_number(t, (int64_t)((uint64_t)((first & 31u) << 8 | read_little_endian(&k->r, 1)) << 51) >> 51);
    else if (first < 0xf0)
        read_packed_string(k, t, (uint64_t)(first & 15) << 8 | read_little_endian(&k->r, 1));
    else if (first == 0xf0)
        read_packed_string(k, t, read_little_endian(&k->r, 4));
    else if (first <= 0xf4)
        read_packed_integer(k, t, (const uint8_t[]){2, 3, 4, 8}[first - 0xf1]);
    else
        k->r.bad = true;
    uint64_t size = (uint64_t)(k->r.p - begin);
    /* Skip the back-length. */
    read_bytes(&k->r, size < 128 ? 1 : size < 16383 ? 2 : size < 2097151 ? 3 : size < 268435455 ? 4 : 5);
    return !k->r.bad;
}

bool nd_rdb_listpack_next(nd_rdb_pack *k, nd_arg *out, char digits[ND_RDB_DIGITS])
{
    pack own = {.r = {.p = k->p, .end = k->end, .bad = k->bad}, .listpack = true};
    text t = {0};
    const bool more = listpack_next(&own, &t);
    k->p = own.r.p;
    k->bad = own.r.bad;
    *out = t.arg;
    if (t.digits[0]) {
        memcpy(digits, t.digits, sizeof t.digits);
        out->ptr = (const uint8_t *)digits;
    }
    return more;
}

static bool ziplist_next(pack *k, text *t)
{
    uint8_t before = (uint8_t)read_little_endian(&k->r, 1);
    if (k->r.bad || before == 0xff)
        return false;
    if (before == 0xfe)
        read_bytes(&k->r, 4);
    uint8_t first = (uint8_t)read_little_endian(&k->r, 1);
    if (first < 0x40)
        read_packed_string(k, t, first);
    else if (first < 0x80)
        read_packed_string(k, t, (uint64_t)(first & 63) << 8 | read_little_endian(&k->r, 1));
    else if (first == 0x80)
        read_packed_string(k, t, read_big_endian(&k->r, 4));
    else if (first == 0xc0)
        read_packed_integer(k, t, 2);
    else if (first == 0xd0)
        read_packed_integer(k, t, 4);
    else if (first == 0xe0)
        read_packed_integer(k, t, 8);
    else if (first == 0xf0)
        read_packed_integer(k, t, 3);
    else if (first == 0xfe)
        read_packed_integer(k, t, 1);
    else if (first > 0xf0 && first < 0xfe)
        print_number(t, (first & 15) - 1);
    else
        k->r.bad = true;
    return !k->r.bad;
}

/* ---- elements ---- */

typedef struct elements {
    reader *r;
    nd_rdb_fn fn;
    void *ctx;
    uint32_t kind;
} elements;

static void emit_element(elements *e, const nd_arg *a, const nd_arg *b, double score)
{
    if (!e->r->bad && !e->r->enough)
        e->r->enough = !e->fn(e->ctx, a, b, score);
}

/* Emits two consecutive packed elements as a field and its value, or a member and its score. */
static void emit_pair(elements *e, const nd_arg *a, const nd_arg *b)
{
    double score = 0;
    if (e->kind == ND_TYPE_ZSET && !cmd_parse_double(b, &score))
        e->r->bad = true;
    emit_element(e, a, b, score);
}

/* Emits all elements of the ziplist or listpack in `all`. */
static void read_packed_list(elements *e, const nd_arg *all, bool listpack)
{
    pack k = {.r = {.p = all->ptr, .end = all->ptr + all->len}, .listpack = listpack};
    bool pairs = e->kind == ND_TYPE_HASH || e->kind == ND_TYPE_ZSET;
    text a = {0}, b = {0};
    bool (*next)(pack *, text *) = listpack ? listpack_next : ziplist_next;
    uint64_t size = read_little_endian(&k.r, 4);
    read_bytes(&k.r, listpack ? 2 : 6);
    e->r->bad |= size != all->len;
    while (!e->r->bad && !e->r->enough && next(&k, &a)) {
        bool whole = !pairs || next(&k, &b);
        if (!whole)
            k.r.bad = true;
        else if (pairs)
            emit_pair(e, text_as_arg(&a), text_as_arg(&b));
        else
            emit_element(e, text_as_arg(&a), NULL, 0);
        a.digits[0] = b.digits[0] = 0;
    }
    e->r->bad |= k.r.bad || (!e->r->enough && k.r.p != k.r.end);
}

static void read_intset(elements *e, const nd_arg *all)
{
    reader r = {.p = all->ptr, .end = all->ptr + all->len};
    uint32_t size = (uint32_t)read_little_endian(&r, 4);
    uint64_t n = read_little_endian(&r, 4);
    e->r->bad |= r.bad || (size != 2 && size != 4 && size != 8) || n * size != (uint64_t)(r.end - r.p);
    for (uint64_t i = 0; i < n && !e->r->bad && !e->r->enough; i++) {
        text t = {0};
        print_number(&t, sign_extend(read_little_endian(&r, size), size));
        emit_element(e, text_as_arg(&t), NULL, 0);
    }
}

static uint64_t zipmap_length(reader *r)
{
    uint64_t n = read_little_endian(r, 1);
    return n == 254 ? read_little_endian(r, 4) : n;
}

static void read_zipmap(elements *e, const nd_arg *all)
{
    reader r = {.p = all->ptr, .end = all->ptr + all->len};
    read_bytes(&r, 1);
    while (!r.bad && !e->r->enough && r.p < r.end && *r.p != 255) {
        uint64_t n = zipmap_length(&r);
        nd_arg field = {read_bytes(&r, n), (uint32_t)n};
        n = zipmap_length(&r);
        uint64_t unused = read_little_endian(&r, 1);
        nd_arg value = {read_bytes(&r, n), (uint32_t)n};
        read_bytes(&r, unused);
        if (!r.bad)
            emit_element(e, &field, &value, 0);
    }
    e->r->bad |= r.bad || (!e->r->enough && r.end - r.p != 1);
}

static double read_text_score(reader *r)
{
    uint64_t n = read_little_endian(r, 1);
    double score = 0;
    if (n >= 254)
        return n == 254 ? INFINITY : -INFINITY;
    nd_arg digits = {read_bytes(r, n), (uint32_t)n};
    r->bad |= r->bad || n == 253 || !cmd_parse_double(&digits, &score); /* RDB encodes NaN as the length 253 */
    return score;
}

static double read_binary_score(reader *r)
{
    double score;
    uint64_t bits = read_little_endian(r, 8);
    memcpy(&score, &bits, 8);
    r->bad |= isnan(score);
    return score;
}

/* Reads a collection in which each element is a separate string. */
static void read_plain_elements(elements *e, uint32_t type)
{
    uint64_t n = read_count(e->r);
    for (uint64_t i = 0; i < n && !e->r->bad && !e->r->enough; i++) {
        double score = 0;
        text a = read_string(e->r), b = {0};
        if (type == HASH)
            b = read_string(e->r);
        else if (type == ZSET_TEXT)
            score = read_text_score(e->r);
        else if (type == ZSET)
            score = read_binary_score(e->r);
        emit_element(e, text_as_arg(&a), text_as_arg(&b), score);
        free(a.own);
        free(b.own);
    }
}

static void read_quicklist(elements *e, bool second)
{
    uint64_t n = read_count(e->r);
    for (uint64_t i = 0; i < n && !e->r->bad && !e->r->enough; i++) {
        uint64_t container = second ? read_count(e->r) : 2; /* 1: one large element, 2: a packed list */
        text t = read_string(e->r);
        e->r->bad |= container != 1 && container != 2;
        if (!e->r->bad && container == 1)
            emit_element(e, text_as_arg(&t), NULL, 0);
        else if (!e->r->bad)
            read_packed_list(e, text_as_arg(&t), second);
        free(t.own);
    }
}

static void emit_field(elements *e, const nd_arg *field, const nd_arg *value, uint64_t time_ms)
{
    e->r->bad |= time_ms > ND_FIELD_MS_MAX;
    emit_element(e, field, value, (double)time_ms);
}

/* Reads a hash whose fields may have expiry times. */
static void read_hash_with_expiry(elements *e, uint32_t type)
{
    reader *r = e->r;
    uint64_t first = type != HASH_WITH_TIMES ? read_little_endian(r, 8) : 0; /* the earliest time */
    uint64_t n = read_count(r);
    for (uint64_t i = 0; i < n && !r->bad && !r->enough; i++) {
        uint64_t after = type == HASH_WITH_TIMES_2 ? read_count(r) : 0; /* 1 = at the earliest time, 0 = never */
        text a = read_string(r), b = read_string(r);
        uint64_t at = type == HASH_WITH_TIMES ? read_little_endian(r, 8) : after ? first + after - 1 : UINT64_MAX;
        emit_field(e, text_as_arg(&a), text_as_arg(&b), at == UINT64_MAX ? 0 : at);
        free(a.own);
        free(b.own);
    }
}

/* Reads a listpack of (field, value, expiry time) triples. */
static void read_listpack_with_expiry(elements *e, const nd_arg *all)
{
    pack k = {.r = {.p = all->ptr, .end = all->ptr + all->len}};
    text a = {0}, b = {0}, at = {0};
    uint64_t time_ms;
    e->r->bad |= read_little_endian(&k.r, 4) != all->len;
    read_bytes(&k.r, 2);
    while (!e->r->bad && !e->r->enough && listpack_next(&k, &a)) {
        if (!listpack_next(&k, &b) || !listpack_next(&k, &at) ||
            !nd_parse_u64(text_as_arg(&at)->ptr, at.arg.len, &time_ms))
            k.r.bad = true;
        else
            emit_field(e, text_as_arg(&a), text_as_arg(&b), time_ms);
        a.digits[0] = b.digits[0] = at.digits[0] = 0;
    }
    e->r->bad |= k.r.bad;
}

int64_t nd_rdb_read(uint32_t type, const uint8_t *p, uint64_t n, nd_rdb_fn fn, void *ctx)
{
    reader r = {.p = p, .end = p + n};
    elements e = {&r, fn, ctx, nd_rdb_row_type(type)};
    if (type == RDB_MODULE)
        return nd_rdb_read_json(p, n, fn, ctx);
    if (e.kind == ND_TYPE_STREAM)
        return rdb_stream_read(type, p, n, NULL);
    if (type == HASH_WITH_TIMES || type == HASH_WITH_TIMES_2) {
        read_hash_with_expiry(&e, type);
    } else if (type == LIST || type == SET || type == HASH || type == ZSET || type == ZSET_TEXT) {
        read_plain_elements(&e, type);
    } else if (type == LIST_QUICKLIST || type == LIST_QUICKLIST_2) {
        read_quicklist(&e, type == LIST_QUICKLIST_2);
    } else if (e.kind) {
        if (type == HASH_LISTPACK_WITH_TIMES)
            read_bytes(&r, 8); /* the earliest time */
        text t = read_string(&r);
        const nd_arg *all = text_as_arg(&t);
        if (!r.bad && type == STRING)
            emit_element(&e, all, NULL, 0);
        else if (!r.bad && type == SET_INTSET)
            read_intset(&e, all);
        else if (!r.bad && type == HASH_ZIPMAP)
            read_zipmap(&e, all);
        else if (!r.bad && type == HASH_LISTPACK_WITH_TIMES)
            read_listpack_with_expiry(&e, all);
        else if (!r.bad)
            read_packed_list(&e, all, type == HASH_LISTPACK || type == ZSET_LISTPACK || type == SET_LISTPACK);
        free(t.own);
    } else {
        r.bad = true;
    }
    return r.bad ? -EBADMSG : r.p - p;
}

static bool ignore_element(void *ctx, const nd_arg *a, const nd_arg *b, double score)
{
    (void)ctx, (void)a, (void)b, (void)score;
    return true;
}

int64_t nd_rdb_skip(uint32_t type, const uint8_t *p, uint64_t n)
{
    return nd_rdb_read(type, p, n, ignore_element, NULL);
}

int64_t nd_rdb_length(const uint8_t *p, uint64_t n, uint64_t *out)
{
    reader r = {.p = p, .end = p + n};
    *out = read_count(&r);
    return r.bad ? -EBADMSG : r.p - p;
}

int64_t nd_rdb_string(const uint8_t *p, uint64_t n, uint8_t **out, uint64_t *len)
{
    reader r = {.p = p, .end = p + n};
    text t = read_string(&r);
    const nd_arg *all = text_as_arg(&t);
    *out = NULL;
    if (!r.bad) {
        *out = malloc((size_t)all->len + 1);
        ND_ASSERT(*out);
        if (all->len)
            memcpy(*out, all->ptr, all->len);
        *len = all->len;
    }
    free(t.own);
    return r.bad ? -EBADMSG : r.p - p;
}

void nd_rdb_free(uint8_t *p) { free(p); }

/* ---- as commands ---- */

typedef struct commands {
    const uint8_t *key;
    uint32_t key_len, kind;
    uint64_t bytes_max;
    nd_reply out, body; /* body: arguments of the command that is being made */
    uint64_t arguments;
    int64_t n;
} commands;

static void emit_buffered_command(commands *k)
{
    static const char *const names[] = {[ND_TYPE_HASH] = "HSET",
                                        [ND_TYPE_SET] = "SADD",
                                        [ND_TYPE_ZSET] = "ZADD",
                                        [ND_TYPE_LIST] = "RPUSH",
                                        [ND_TYPE_JSON] = "JSON.SET"};
    if (k->arguments == 0)
        return;
    nd_reply_array(&k->out, 2 + k->arguments);
    nd_reply_bulk(&k->out, names[k->kind], strlen(names[k->kind]));
    nd_reply_bulk(&k->out, k->key, k->key_len);
    nd_reply_raw(&k->out, k->body.buf, k->body.len);
    k->body.len = 0;
    k->arguments = 0;
    k->n++;
}

/* Emits a separate command for a field with an expiry time. */
static void add_expiring_field(commands *k, const nd_arg *field, const nd_arg *value, double time_ms)
{
    char digits[ND_I64_CHARS];
    const nd_arg argv[] = {{(const uint8_t *)"HSETEX", 6},
                           {k->key, k->key_len},
                           {(const uint8_t *)"PXAT", 4},
                           {(const uint8_t *)digits, nd_print_i64(digits, (int64_t)time_ms)},
                           {(const uint8_t *)"FIELDS", 6},
                           {(const uint8_t *)"1", 1},
                           *field,
                           *value};
    const uint32_t argc = sizeof argv / sizeof *argv;
    nd_reply_array(&k->out, argc);
    for (uint32_t i = 0; i < argc; i++)
        nd_reply_bulk(&k->out, argv[i].ptr, argv[i].len);
    k->n++;
}

static bool add_element(void *ctx, const nd_arg *a, const nd_arg *b, double score)
{
    commands *k = ctx;
    if (k->kind == ND_TYPE_HASH && score > 0) {
        add_expiring_field(k, a, b, score);
        return true;
    }
    if (k->kind == ND_TYPE_ZSET) {
        char digits[CMD_DOUBLE_CHARS];
        nd_reply_bulk(&k->body, digits, cmd_print_double(digits, score));
    }
    if (k->kind == ND_TYPE_JSON)
        nd_reply_bulk(&k->body, "$", 1);
    nd_reply_bulk(&k->body, a->ptr, a->len);
    if (k->kind == ND_TYPE_HASH)
        nd_reply_bulk(&k->body, b->ptr, b->len);
    k->arguments += k->kind == ND_TYPE_SET || k->kind == ND_TYPE_LIST ? 1 : 2;
    if (k->body.len >= k->bytes_max)
        emit_buffered_command(k);
    return true;
}

int64_t nd_rdb_to_commands(uint32_t type, const uint8_t *p, uint64_t n, const uint8_t *key, uint32_t key_len,
                           uint64_t bytes_max, uint8_t **out, uint64_t *len)
{
    commands k = {.key = key, .key_len = key_len, .kind = nd_rdb_row_type(type), .bytes_max = bytes_max};
    ND_ASSERT((k.kind >= ND_TYPE_HASH && k.kind <= ND_TYPE_STREAM) || k.kind == ND_TYPE_JSON);
    nd_reply_init(&k.out);
    nd_reply_init(&k.body);
    k.out.resp = k.body.resp = 2;
    int64_t rc;
    if (k.kind == ND_TYPE_STREAM)
        rc = k.n = rdb_stream_commands(type, p, n, &(nd_arg){key, key_len}, &k.out);
    else
        rc = nd_rdb_read(type, p, n, add_element, &k);
    emit_buffered_command(&k);
    nd_reply_free(&k.body);
    *out = k.out.buf;
    *len = k.out.len;
    return rc < 0 ? rc : k.n;
}

/* ---- writing ---- */

void nd_rdb_put_length(nd_reply *to, uint64_t length_)
{
    uint8_t b[9] = {(uint8_t)length_};
    uint32_t n = 1;
    if (length_ >= 16384) {
        n = length_ > UINT32_MAX ? 9 : 5;
        b[0] = n == 9 ? 0x81 : 0x80;
        for (uint32_t i = 1; i < n; i++)
            b[i] = (uint8_t)(length_ >> 8 * (n - 1 - i));
    } else if (length_ >= 64) {
        n = 2;
        b[0] = (uint8_t)(0x40 | length_ >> 8);
        b[1] = (uint8_t)length_;
    }
    nd_reply_raw(to, b, n);
}

/* Small integers get RDB's compact integer encoding. */
void nd_rdb_put_string(nd_reply *to, const uint8_t *p, uint32_t n)
{
    int64_t v;
    if (n <= 11 && nd_parse_i64(p, n, &v) && v >= INT32_MIN && v <= INT32_MAX) {
        uint8_t form = v >= INT8_MIN && v <= INT8_MAX ? 0 : v >= INT16_MIN && v <= INT16_MAX ? 1 : 2;
        uint8_t b[5] = {0xc0 | form};
        memcpy(b + 1, &v, 1u << form);
        nd_reply_raw(to, b, 1 + (1u << form));
        return;
    }
    nd_rdb_put_length(to, n);
    nd_reply_raw(to, p, n);
}
