/* json.h: JSON values as bytes, in the form in which the row of a document holds them (docs/internals/formats/json.md).
 *
 * A value begins with its kind. Scalars and strings are as short as they can be, so that equal values have equal bytes, on every
 * replica. Arrays and objects say how many bytes they hold: a path steps over whatever it does not want, and a change moves bytes
 * but parses nothing. Objects keep the order in which their members came. Strings are UTF-8 without escapes.
 *
 * Nothing here knows the store or a command. Functions that take a value trust its bytes; whatever comes from outside passes
 * through json_parse or json_is_valid first.
 */
#ifndef ND_JSON_H
#define ND_JSON_H
#include <string.h>

#include "base/hash.h"

enum { /* kinds; none is 1, which would mark a row that owns pages (store.h) */
       JSON_NULL = 0x10,
       JSON_FALSE,
       JSON_TRUE,
       JSON_INT8 = 0x18, /* little-endian; the shortest that holds the number */
       JSON_INT16,
       JSON_INT32,
       JSON_INT64,
       JSON_UINT64, /* above INT64_MAX */
       JSON_DOUBLE,
       JSON_SHORT = 0x20, /* string of up to 255 bytes: u8 length */
       JSON_LONG,         /* string: u32 length */
       JSON_ARRAY = 0x30, /* u32 bytes of the elements that follow */
       JSON_OBJECT,       /* u32 bytes of the members that follow: name, a string, and value */
};

#define JSON_HEAD 5        /* kind and size of arrays, objects and long strings */
#define JSON_DEPTH_MAX 128 /* maximum nesting depth */
#define JSON_BYTES_MAX ND_VALUE_BYTES_MAX
#define JSON_ERROR_CHARS 160

/* A growable buffer. If `max` is set, it stops growing there and sets `full`. */
typedef struct json_bytes {
    uint8_t *p;
    size_t len, cap, max;
    bool full;
} json_bytes;

void json_grow(json_bytes *b, size_t more);
static inline uint8_t *json_reserve(json_bytes *b, size_t more)
{
    if (__builtin_expect(b->cap - b->len < more, 0))
        json_grow(b, more);
    return b->p + b->len;
}
static inline void json_add_raw_bytes(json_bytes *b, const void *p, size_t n)
{
    uint8_t *to = json_reserve(b, n);
    if (n)
        memcpy(to, p, n);
    b->len += n;
}
static inline void json_free(json_bytes *b) { free(b->p); }

/* ---- reading ---- */

static inline uint32_t json_read_u32(const uint8_t *p)
{
    uint32_t v;
    memcpy(&v, p, 4);
    return v;
}

/* Returns the encoded size of a value. */
static inline uint32_t json_size(const uint8_t *v)
{
    static const uint8_t sizes[JSON_SHORT - JSON_NULL] = {1, 1, 1, 0, 0, 0, 0, 0, 2, 3, 5, 9, 9, 9};
    if (*v < JSON_SHORT)
        return sizes[*v - JSON_NULL];
    return *v == JSON_SHORT ? 2u + v[1] : JSON_HEAD + json_read_u32(v + 1);
}

static inline bool json_is_container(const uint8_t *v) { return *v >= JSON_ARRAY; }
static inline bool json_is_string(const uint8_t *v) { return *v == JSON_SHORT || *v == JSON_LONG; }
static inline bool json_is_number(const uint8_t *v) { return *v >= JSON_INT8 && *v <= JSON_DOUBLE; }
static inline bool json_is_bool(const uint8_t *v) { return *v == JSON_FALSE || *v == JSON_TRUE; }

static inline nd_arg json_get_string(const uint8_t *v)
{
    return *v == JSON_SHORT ? (nd_arg){v + 2, v[1]} : (nd_arg){v + JSON_HEAD, json_read_u32(v + 1)};
}

static inline bool json_string_is(const uint8_t *v, const nd_arg *text)
{
    nd_arg s = json_get_string(v);
    return s.len == text->len && memcmp(s.ptr, text->ptr, s.len) == 0;
}

typedef struct json_number {
    enum { JSON_IS_INT, JSON_IS_UINT, JSON_IS_DOUBLE } is;
    int64_t i;
    uint64_t u;
    double d; /* always set, to the nearest double */
} json_number;
json_number json_get_number(const uint8_t *v);

/* Returns the value of the member called `name`, or NULL. */
const uint8_t *json_find_member(const uint8_t *object, const nd_arg *name);
uint32_t json_count_children(const uint8_t *container); /* counts elements or members */
/* Returns "object", "array", "string", "integer", "number", "boolean" or "null". */
const char *json_type_name(const uint8_t *v);

/* A hash table of member names, which avoids linear searches in large objects. */
typedef struct json_names {
    const uint8_t **name;
    uint64_t *table; /* half of a name's hash, and its number from 1 on; 0 = free */
    uint32_t n, mask;
    nd_sip key;
} json_names;
void json_names_init(json_names *x, uint32_t max);
void json_names_free(json_names *x);
/* Adds a name, and returns the index of its first occurrence, from 0. The name's bytes must not move. */
uint32_t json_names_add(json_names *x, const uint8_t *name);
/* Returns the added name, which its value follows, or NULL. */
const uint8_t *json_names_find(const json_names *x, const uint8_t *name);

/* ---- writing values ---- */

void json_add_int(json_bytes *b, int64_t v);
void json_add_uint(json_bytes *b, uint64_t v);
void json_add_double(json_bytes *b, double v); /* v must be finite */
void json_add_string(json_bytes *b, const nd_arg *text);
/* These begin and end an array or object. It contains what was added since its start offset, `at`. */
size_t json_begin_container(json_bytes *b, uint8_t kind);
void json_end_container(json_bytes *b, size_t at);

/* ---- text ---- */

/* Parses JSON text, and appends the value to *out. On failure, `error` says what is wrong and where, and *out may hold
 * a part. If members have the same name, the last value counts, in the place of the first. */
bool json_parse(const nd_arg *text, json_bytes *out, char error[JSON_ERROR_CHARS]);
bool json_is_utf8(const uint8_t *p, size_t n);

typedef struct json_style { /* output formatting; all empty = compact */
    nd_arg indent, newline, space;
} json_style;
/* Prints a value at nesting level `depth`. Stops early when out->full. */
void json_print(const uint8_t *v, json_bytes *out, const json_style *style, uint32_t depth);
#define JSON_NUMBER_CHARS 40
uint32_t json_print_double(double v, char text[JSON_NUMBER_CHARS]);

/* Whether the bytes are exactly one value in json_parse's encoding. Used to validate dumps. */
bool json_is_valid(const uint8_t *p, size_t n);
#endif
