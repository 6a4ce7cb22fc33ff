/* remotewrite.c: see remotewrite.h. Protocol Buffers are read as far as these messages need it; unknown fields are passed over. */
#include "series/remotewrite.h"

#include <errno.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/hash.h"
#include "series/snappy.h"

#define LABELS_MAX 1024      /* most labels of a series */
#define SAMPLES_PER_ADD 1000 /* keeps a command far below the size limit */
#define OUT_BYTES_MAX (8ull * ND_METRICS_BYTES_MAX)
#define SAMPLE_BYTES 64 /* approximate size of a sample in a command, without its key */
#define NUMBER_CHARS 32

typedef struct point {
    int64_t ts;
    double v;
} point;

typedef struct text {
    uint8_t *p;
    size_t len, cap;
} text;

typedef struct metrics { /* parser state */
    nd_metrics_out *out;
    int64_t retention_ms;
    nd_arg *symbols; /* the symbol table of protocol version 2 */
    uint32_t n_symbols, symbols_cap;
    series_label labels[LABELS_MAX];
    uint32_t n_labels;
    uint64_t labels_bytes; /* total size of the labels so far */
    point *points;
    uint32_t n_points, points_cap;
    text adds, creates, key, canonical;
    uint32_t ends_cap;
} metrics;

/* ---- output ---- */

static void *grow_array(void *p, uint32_t n, uint32_t *cap, size_t size)
{
    if (n < *cap)
        return p;
    *cap = *cap ? *cap * 2 : 64;
    p = realloc(p, *cap * size);
    ND_ASSERT(p);
    return p;
}

static void append_bytes(text *t, const void *p, size_t n)
{
    if (t->cap - t->len < n) {
        t->cap = t->cap * 2 + n;
        t->p = realloc(t->p, t->cap);
        ND_ASSERT(t->p);
    }
    if (n)
        memcpy(t->p + t->len, p, n);
    t->len += n;
}

static void put_resp_header(text *t, char type, uint64_t n)
{
    char head[NUMBER_CHARS];
    append_bytes(t, head, (size_t)snprintf(head, sizeof head, "%c%llu\r\n", type, (unsigned long long)n));
}

static void put_arg(text *t, const void *p, size_t n)
{
    put_resp_header(t, '$', n);
    append_bytes(t, p, n);
    append_bytes(t, "\r\n", 2);
}

static void put_word(text *t, const char *word) { put_arg(t, word, strlen(word)); }

static void put_integer(text *t, int64_t v)
{
    char digits[NUMBER_CHARS];
    put_arg(t, digits, (size_t)snprintf(digits, sizeof digits, "%lld", (long long)v));
}

/* Writes a stale mark as nan, which means no reading, and other values that are not finite as Prometheus spells them. */
static void put_value(text *t, double v)
{
    char digits[NUMBER_CHARS];
    uint64_t bits;
    memcpy(&bits, &v, sizeof bits);
    if (isnan(v))
        put_word(t, bits == ND_METRICS_STALE ? "nan" : "NaN");
    else if (isinf(v))
        put_word(t, v > 0 ? "+Inf" : "-Inf");
    else if (v > -1e15 && v < 1e15 && v == (double)(int64_t)v && (v != 0 || !signbit(v)))
        put_integer(t, (int64_t)v);
    else
        put_arg(t, digits, (size_t)snprintf(digits, sizeof digits, "%.17g", v));
}

/* ---- a series ---- */

static int compare_label_names(const void *a, const void *b)
{
    const nd_arg *x = &((const series_label *)a)->name, *y = &((const series_label *)b)->name;
    const int order = memcmp(x->ptr, y->ptr, x->len < y->len ? x->len : y->len);
    return order ? order : (x->len > y->len) - (x->len < y->len);
}

/* Sorts the labels, and drops those with an empty value. Returns false if they are invalid or repeat a name. */
static bool normalize_labels(metrics *m)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < m->n_labels; i++) {
        if (m->labels[i].name.len == 0)
            return false;
        if (m->labels[i].value.len)
            m->labels[n++] = m->labels[i];
    }
    m->n_labels = n;
    qsort(m->labels, n, sizeof *m->labels, compare_label_names);
    for (uint32_t i = 1; i < n; i++)
        if (compare_label_names(&m->labels[i - 1], &m->labels[i]) == 0)
            return false;
    return n > 0;
}

/* Writes the key of the series with these labels. `canonical` is scratch space. */
static void make_key(text *key, text *canonical, const series_label *labels, uint32_t n)
{
    static const char letters[] = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-_";
    static const nd_sip first = {1, 2}, second = {3, 4};
    char hash[METRICS_HASH_CHARS + 1] = ":";
    key->len = canonical->len = 0;
    for (uint32_t i = 0; i < n; i++) {
        const series_label *l = &labels[i];
        const uint32_t lengths[2] = {l->name.len, l->value.len};
        append_bytes(canonical, lengths, sizeof lengths);
        append_bytes(canonical, l->name.ptr, l->name.len);
        append_bytes(canonical, l->value.ptr, l->value.len);
        if (l->name.len == 8 && memcmp(l->name.ptr, "__name__", 8) == 0)
            append_bytes(key, l->value.ptr, l->value.len);
    }
    const uint64_t a = nd_siphash(&first, canonical->p, canonical->len, 2, 4);
    const uint64_t b = nd_siphash(&second, canonical->p, canonical->len, 2, 4);
    for (uint32_t i = 0; i < METRICS_HASH_CHARS; i++)
        hash[i + 1] = letters[(i < METRICS_HASH_CHARS / 2 ? a >> 6 * i : b >> 6 * (i - METRICS_HASH_CHARS / 2)) & 63];
    append_bytes(key, hash, sizeof hash);
}

bool metrics_is_key_of(const nd_arg *key, const series_label *labels, uint32_t n)
{
    text made = {0}, canonical = {0};
    if (n == 0)
        return false;
    make_key(&made, &canonical, labels, n);
    const bool same = made.len == key->len && memcmp(made.p, key->ptr, made.len) == 0;
    free(made.p);
    free(canonical.p);
    return same;
}

static void emit_ts_create(metrics *m)
{
    text *t = &m->creates;
    put_resp_header(t, '*', 5 + 2 * m->n_labels + (m->retention_ms ? 2 : 0));
    put_word(t, "TS.CREATE");
    put_arg(t, m->key.p, m->key.len);
    if (m->retention_ms) {
        put_word(t, "RETENTION");
        put_integer(t, m->retention_ms);
    }
    put_word(t, "DUPLICATE_POLICY"); /* a body that is sent again changes nothing */
    put_word(t, "LAST");
    put_word(t, "LABELS");
    for (uint32_t i = 0; i < m->n_labels; i++) {
        put_arg(t, m->labels[i].name.ptr, m->labels[i].name.len);
        put_arg(t, m->labels[i].value.ptr, m->labels[i].value.len);
    }
}

static void emit_ts_madd(metrics *m, const point *points, uint32_t n)
{
    nd_metrics_out *out = m->out;
    put_resp_header(&m->adds, '*', 1 + 3 * n);
    put_word(&m->adds, "TS.MADD");
    for (uint32_t i = 0; i < n; i++) {
        put_arg(&m->adds, m->key.p, m->key.len);
        put_integer(&m->adds, points[i].ts);
        put_value(&m->adds, points[i].v);
    }
    out->ends = grow_array(out->ends, 2 * out->n + 1, &m->ends_cap, sizeof *out->ends);
    out->ends[2 * out->n] = m->adds.len;
    out->ends[2 * out->n + 1] = m->creates.len;
    out->n++;
    out->samples += n;
}

static int put_series(metrics *m)
{
    for (uint32_t i = 0; i < m->n_labels; i++) /* in version 2, a long symbol may be referenced many times */
        m->labels_bytes += m->labels[i].name.len + m->labels[i].value.len;
    if (m->labels_bytes > OUT_BYTES_MAX)
        return -EFBIG;
    if (!normalize_labels(m)) {
        m->out->mislabelled += m->n_points;
        return 0;
    }
    if (!m->n_points)
        return 0;
    make_key(&m->key, &m->canonical, m->labels, m->n_labels);
    emit_ts_create(m);
    if (m->adds.len + m->creates.len + (uint64_t)m->n_points * (m->key.len + SAMPLE_BYTES) > OUT_BYTES_MAX)
        return -EFBIG;
    for (uint32_t i = 0; i < m->n_points; i += SAMPLES_PER_ADD)
        emit_ts_madd(m, m->points + i, m->n_points - i < SAMPLES_PER_ADD ? m->n_points - i : SAMPLES_PER_ADD);
    return 0;
}

/* ---- messages ---- */

typedef struct field {
    uint32_t number, wire; /* 0: a number, 1: 8 bytes, 2: bytes, 5: 4 bytes */
    uint64_t value;
    nd_arg bytes;
} field;

static bool read_number(nd_arg *in, uint64_t *out)
{
    *out = 0;
    for (uint32_t i = 0; i < in->len && i < 10; i++) {
        *out |= (uint64_t)(in->ptr[i] & 0x7F) << (7 * i);
        if (in->ptr[i] < 0x80) {
            *in = (nd_arg){in->ptr + i + 1, in->len - i - 1};
            return true;
        }
    }
    return false;
}

/* Reads the next field of a non-empty protobuf message. Returns false if it is malformed. */
static bool read_field(nd_arg *in, field *f)
{
    uint64_t tag, size = 0;
    if (!read_number(in, &tag) || tag >> 3 == 0 || tag >> 3 > UINT32_MAX)
        return false;
    *f = (field){.number = (uint32_t)(tag >> 3), .wire = tag & 7};
    switch (f->wire) {
    case 0:
        return read_number(in, &f->value);
    case 1:
        size = 8;
        break;
    case 2:
        if (!read_number(in, &size))
            return false;
        break;
    case 5:
        size = 4;
        break;
    default:
        return false;
    }
    if (size > in->len)
        return false;
    f->bytes = (nd_arg){in->ptr, (uint32_t)size};
    *in = (nd_arg){in->ptr + size, in->len - (uint32_t)size};
    if (f->wire != 2)
        memcpy(&f->value, f->bytes.ptr, size);
    return true;
}

static bool read_label(metrics *m, nd_arg in)
{
    series_label l = {0};
    field f;
    while (in.len) {
        if (!read_field(&in, &f))
            return false;
        if (f.wire == 2 && f.number == 1)
            l.name = f.bytes;
        else if (f.wire == 2 && f.number == 2)
            l.value = f.bytes;
    }
    if (m->n_labels == LABELS_MAX)
        return false;
    m->labels[m->n_labels++] = l;
    return true;
}

/* Reads the labels of protocol version 2, which are indexes into the symbol table. */
static bool read_label_references(metrics *m, nd_arg in)
{
    uint64_t name, value;
    while (in.len) {
        if (!read_number(&in, &name) || !read_number(&in, &value) || name >= m->n_symbols || value >= m->n_symbols ||
            m->n_labels == LABELS_MAX)
            return false;
        m->labels[m->n_labels++] = (series_label){m->symbols[name], m->symbols[value]};
    }
    return true;
}

static bool read_sample(metrics *m, nd_arg in)
{
    point s = {0};
    field f;
    while (in.len) {
        if (!read_field(&in, &f))
            return false;
        if (f.wire == 1 && f.number == 1)
            memcpy(&s.v, &f.value, sizeof s.v);
        else if (f.wire == 0 && f.number == 2)
            s.ts = (int64_t)f.value;
    }
    m->points = grow_array(m->points, m->n_points, &m->points_cap, sizeof *m->points);
    m->points[m->n_points++] = s;
    return true;
}

static int read_series(metrics *m, nd_arg in, bool second)
{
    const uint32_t histograms = second ? 3 : 4, exemplars = second ? 4 : 3;
    field f;
    m->n_labels = m->n_points = 0;
    while (in.len) {
        bool good = read_field(&in, &f);
        if (good && f.wire == 2 && f.number == 1)
            good = second ? read_label_references(m, f.bytes) : read_label(m, f.bytes);
        else if (good && f.wire == 2 && f.number == 2)
            good = read_sample(m, f.bytes);
        else if (good && f.wire == 2 && f.number == histograms)
            m->out->histograms++;
        else if (good && f.wire == 2 && f.number == exemplars)
            m->out->exemplars++;
        if (!good)
            return -EINVAL;
    }
    return put_series(m);
}

static bool read_symbols(metrics *m, nd_arg in)
{
    field f;
    while (in.len) {
        if (!read_field(&in, &f))
            return false;
        if (f.wire != 2 || f.number != 4)
            continue;
        m->symbols = grow_array(m->symbols, m->n_symbols, &m->symbols_cap, sizeof *m->symbols);
        m->symbols[m->n_symbols++] = f.bytes;
    }
    return true;
}

static int read_write_request(metrics *m, nd_arg in, bool second)
{
    const uint32_t series = second ? 5 : 1;
    int rc = second && !read_symbols(m, in) ? -EINVAL : 0;
    field f;
    while (in.len && rc == 0) {
        if (!read_field(&in, &f))
            return -EINVAL;
        if (f.wire == 2 && f.number == series)
            rc = read_series(m, f.bytes, second);
    }
    return rc;
}

int nd_metrics_read(const uint8_t *body, uint64_t n, bool second, int64_t retention_ms, nd_metrics_out *out)
{
    *out = (nd_metrics_out){0};
    const int64_t length = snappy_length(body, n);
    if (length < 0 || length > ND_METRICS_BYTES_MAX)
        return length < 0 ? -EINVAL : -EFBIG;
    uint8_t *plain = malloc((size_t)length + 1);
    metrics *m = calloc(1, sizeof *m);
    ND_ASSERT(plain && m);
    m->out = out;
    m->retention_ms = retention_ms;
    int rc = -EINVAL;
    if (snappy_unpack(body, n, plain, (size_t)length))
        rc = read_write_request(m, (nd_arg){plain, (uint32_t)length}, second);
    out->adds = m->adds.p;
    out->creates = m->creates.p;
    free(m->key.p);
    free(m->canonical.p);
    free(m->points);
    free(m->symbols);
    free(m);
    free(plain);
    return rc;
}

void nd_metrics_free(nd_metrics_out *out)
{
    free(out->adds);
    free(out->creates);
    free(out->ends);
    *out = (nd_metrics_out){0};
}
