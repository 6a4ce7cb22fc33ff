/* json.c: see json.h: reading and writing values. */
#include "json/json.h"

void json_grow(json_bytes *b, size_t more)
{
    size_t cap = nd_grown_capacity(b->cap, b->len + more);
    b->p = realloc(b->p, cap);
    ND_ASSERT(b->p);
    b->cap = cap;
}

static int64_t read_int(const uint8_t *p, uint32_t bytes_)
{
    uint64_t v = 0;
    memcpy(&v, p, bytes_);
    return (int64_t)(v << (64 - 8 * bytes_)) >> (64 - 8 * bytes_);
}

json_number json_get_number(const uint8_t *v)
{
    json_number n = {0};
    if (*v == JSON_DOUBLE) {
        n.is = JSON_IS_DOUBLE;
        memcpy(&n.d, v + 1, 8);
    } else if (*v == JSON_UINT64) {
        n.is = JSON_IS_UINT;
        memcpy(&n.u, v + 1, 8);
        n.d = (double)n.u;
    } else {
        n.i = read_int(v + 1, 1u << (*v - JSON_INT8));
        n.d = (double)n.i;
    }
    return n;
}

const uint8_t *json_find_member(const uint8_t *object, const nd_arg *name)
{
    const uint8_t *end = object + json_size(object);
    for (const uint8_t *p = object + JSON_HEAD; p < end;) {
        const uint8_t *value = p + json_size(p);
        if (json_string_is(p, name))
            return value;
        p = value + json_size(value);
    }
    return NULL;
}

uint32_t json_count_children(const uint8_t *container)
{
    uint32_t n = 0;
    const uint8_t *end = container + json_size(container);
    for (const uint8_t *p = container + JSON_HEAD; p < end; p += json_size(p))
        n++;
    return *container == JSON_OBJECT ? n / 2 : n;
}

const char *json_type_name(const uint8_t *v)
{
    switch (*v) {
    case JSON_OBJECT:
        return "object";
    case JSON_ARRAY:
        return "array";
    case JSON_SHORT:
    case JSON_LONG:
        return "string";
    case JSON_DOUBLE:
        return "number";
    case JSON_TRUE:
    case JSON_FALSE:
        return "boolean";
    case JSON_NULL:
        return "null";
    default:
        return "integer";
    }
}

/* ---- many names ---- */

void json_names_init(json_names *x, uint32_t max)
{
    uint32_t size = 16;
    while (size < 2 * max)
        size *= 2;
    *x = (json_names){.name = malloc((max + 1) * sizeof *x->name), .table = calloc(size, sizeof *x->table)};
    ND_ASSERT(x->name && x->table);
    x->mask = size - 1;
    x->key = (nd_sip){(uintptr_t)x->table, (uintptr_t)&size}; /* keyed by addresses, which clients cannot know */
}

void json_names_free(json_names *x)
{
    free(x->name);
    free(x->table);
}

/* Returns the name's slot, or where it would go. *hash is the half of the hash that slots store. */
static uint64_t *find_name_slot(const json_names *x, const uint8_t *name, uint64_t *hash)
{
    nd_arg text = json_get_string(name);
    uint64_t all = nd_sip13(&x->key, text.ptr, text.len);
    uint32_t at = (uint32_t)all & x->mask;
    *hash = all >> 32 << 32;
    for (; x->table[at]; at = (at + 1) & x->mask)
        if (x->table[at] >> 32 << 32 == *hash && json_string_is(x->name[(uint32_t)x->table[at] - 1], &text))
            break;
    return &x->table[at];
}

uint32_t json_names_add(json_names *x, const uint8_t *name)
{
    uint64_t hash, *place = find_name_slot(x, name, &hash);
    x->name[x->n++] = name;
    if (*place == 0)
        *place = hash | x->n;
    return (uint32_t)*place - 1;
}

const uint8_t *json_names_find(const json_names *x, const uint8_t *name)
{
    uint64_t hash, *place = find_name_slot(x, name, &hash);
    return *place ? x->name[(uint32_t)*place - 1] : NULL;
}

/* ---- writing ---- */

void json_add_int(json_bytes *b, int64_t v)
{
    uint8_t width = v == (int8_t)v ? 0 : v == (int16_t)v ? 1 : v == (int32_t)v ? 2 : 3;
    uint8_t *p = json_reserve(b, 9);
    p[0] = (uint8_t)(JSON_INT8 + width);
    memcpy(p + 1, &v, 8);
    b->len += 1 + (1u << width);
}

static void add_64bit_value(json_bytes *b, uint8_t kind, const void *v)
{
    uint8_t *p = json_reserve(b, 9);
    p[0] = kind;
    memcpy(p + 1, v, 8);
    b->len += 9;
}

void json_add_uint(json_bytes *b, uint64_t v)
{
    if (v <= INT64_MAX)
        json_add_int(b, (int64_t)v);
    else
        add_64bit_value(b, JSON_UINT64, &v);
}

void json_add_double(json_bytes *b, double v) { add_64bit_value(b, JSON_DOUBLE, &v); }

void json_add_string(json_bytes *b, const nd_arg *text)
{
    uint8_t *p = json_reserve(b, JSON_HEAD + (size_t)text->len);
    bool small = text->len <= UINT8_MAX;
    p[0] = small ? JSON_SHORT : JSON_LONG;
    if (small)
        p[1] = (uint8_t)text->len;
    else
        memcpy(p + 1, &text->len, 4);
    uint32_t head = small ? 2 : JSON_HEAD;
    if (text->len)
        memcpy(p + head, text->ptr, text->len);
    b->len += head + text->len;
}

size_t json_begin_container(json_bytes *b, uint8_t kind)
{
    size_t at = b->len;
    *json_reserve(b, JSON_HEAD) = kind;
    b->len += JSON_HEAD;
    return at;
}

void json_end_container(json_bytes *b, size_t at)
{
    uint32_t size = (uint32_t)(b->len - at - JSON_HEAD);
    memcpy(b->p + at + 1, &size, 4);
}

/* ---- validation ---- */

/* Returns the size of the scalar or string at p, or 0 unless it is complete and in its shortest form. */
static uint32_t valid_scalar_size(const uint8_t *p, size_t n)
{
    if (n == 0 || *p < JSON_NULL || (*p > JSON_TRUE && *p < JSON_INT8) || (*p > JSON_DOUBLE && *p < JSON_SHORT) ||
        *p > JSON_LONG)
        return 0;
    /* Check first, as the total size could overflow. */
    if (*p == JSON_LONG && (n < JSON_HEAD || json_read_u32(p + 1) > n - JSON_HEAD))
        return 0;
    if ((*p == JSON_SHORT && n < 2) || json_size(p) > n)
        return 0;
    if (json_is_string(p)) {
        nd_arg s = json_get_string(p);
        return (*p == JSON_SHORT || s.len > UINT8_MAX) && json_is_utf8(s.ptr, s.len) ? json_size(p) : 0;
    }
    if (json_is_number(p)) {
        uint8_t again[16] = {0};
        json_bytes b = {.p = again, .cap = sizeof again};
        json_number v = json_get_number(p);
        if (v.is == JSON_IS_DOUBLE)
            return v.d - v.d == 0 ? json_size(p) : 0; /* rejects NaN and infinity */
        if (v.is == JSON_IS_INT)
            json_add_int(&b, v.i);
        else
            json_add_uint(&b, v.u);
        return again[0] == *p ? json_size(p) : 0;
    }
    return 1;
}

static bool is_valid_value(const uint8_t *p, size_t n, uint32_t depth)
{
    if (n < JSON_HEAD || (*p != JSON_ARRAY && *p != JSON_OBJECT))
        return n && valid_scalar_size(p, n) == n;
    if (depth == JSON_DEPTH_MAX || json_read_u32(p + 1) != n - JSON_HEAD)
        return false;
    const uint8_t *end = p + n;
    bool object = *p == JSON_OBJECT;
    uint32_t items = 0;
    for (p += JSON_HEAD; p < end; items++) {
        size_t left = (size_t)(end - p), size;
        if (*p == JSON_ARRAY || *p == JSON_OBJECT) {
            size = left < JSON_HEAD ? SIZE_MAX : JSON_HEAD + (size_t)json_read_u32(p + 1);
            if ((object && items % 2 == 0) || size > left || !is_valid_value(p, size, depth + 1))
                return false;
        } else {
            size = valid_scalar_size(p, left);
            if (size == 0 || (object && items % 2 == 0 && !json_is_string(p)))
                return false;
        }
        p += size;
    }
    return !object || items % 2 == 0;
}

bool json_is_valid(const uint8_t *p, size_t n) { return n <= JSON_BYTES_MAX && is_valid_value(p, n, 0); }
