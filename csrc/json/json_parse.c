/* json_parse.c: text to values (json.h). Errors are worded as RedisJSON's users know them. */
#define _GNU_SOURCE
#include "json/json.h"

#include <errno.h>
#include <locale.h>
#include <math.h>

#define FEW_MEMBERS 16 /* up to this many names are compared pairwise; more use a hash table */

typedef struct parser {
    const uint8_t *start, *p, *end;
    json_bytes *out;
    char *error;
    uint32_t *names; /* offsets in *out of the members of the open objects */
    uint32_t names_n, names_cap;
} parser;

bool json_is_utf8(const uint8_t *p, size_t n)
{
    const uint8_t *end = p + n;
    while (p < end) {
        while (end - p >= 8 && !(nd_load64(p) & 0x8080808080808080u))
            p += 8;
        if (p == end)
            break;
        if (*p < 0x80) {
            p++;
            continue;
        }
        uint32_t more = *p >= 0xc2 && *p < 0xe0 ? 1 : *p >= 0xe0 && *p < 0xf0 ? 2 : *p >= 0xf0 && *p < 0xf5 ? 3 : 0;
        if (!more || (size_t)(end - p) <= more)
            return false;
        /* The second byte reveals overlong forms, surrogates and values above U+10FFFF. */
        uint8_t low = *p == 0xe0 ? 0xa0 : *p == 0xf0 ? 0x90 : 0x80, high = *p == 0xed ? 0x9f : *p == 0xf4 ? 0x8f : 0xbf;
        if (p[1] < low || p[1] > high)
            return false;
        for (uint32_t i = 2; i <= more; i++)
            if ((p[i] & 0xc0) != 0x80)
                return false;
        p += more + 1;
    }
    return true;
}

/* Records an error with its position, and returns false. */
static bool parse_error(parser *s, const char *what)
{
    uint32_t line = 1;
    const uint8_t *begin = s->start;
    for (const uint8_t *p = s->start; p < s->p && p < s->end; p++)
        if (*p == '\n') {
            line++;
            begin = p + 1;
        }
    bool over = s->p >= s->end;
    snprintf(s->error, JSON_ERROR_CHARS, "%s at line %u column %zu", what, line,
             (size_t)((over ? s->end : s->p) - begin) + !over);
    return false;
}

static void skip_space(parser *s)
{
    while (s->p < s->end && (*s->p == ' ' || *s->p == '\n' || *s->p == '\t' || *s->p == '\r'))
        s->p++;
}

/* ---- strings ---- */

static int parse_hex4(const uint8_t *p)
{
    int v = 0;
    for (int i = 0; i < 4; i++) {
        uint8_t c = p[i] | 0x20;
        int digit = p[i] >= '0' && p[i] <= '9' ? p[i] - '0' : c >= 'a' && c <= 'f' ? c - 'a' + 10 : -1;
        if (digit < 0)
            return -1;
        v = v * 16 + digit;
    }
    return v;
}

static uint8_t *put_utf8(uint8_t *to, uint32_t c)
{
    if (c < 0x80) {
        *to++ = (uint8_t)c;
    } else if (c < 0x800) {
        *to++ = (uint8_t)(0xc0 | c >> 6);
        *to++ = (uint8_t)(0x80 | (c & 63));
    } else {
        if (c < 0x10000) {
            *to++ = (uint8_t)(0xe0 | c >> 12);
        } else {
            *to++ = (uint8_t)(0xf0 | c >> 18);
            *to++ = (uint8_t)(0x80 | (c >> 12 & 63));
        }
        *to++ = (uint8_t)(0x80 | (c >> 6 & 63));
        *to++ = (uint8_t)(0x80 | (c & 63));
    }
    return to;
}

/* Parses \uXXXX, with s->p after the u. A surrogate pair gives one character. */
static bool parse_unicode_escape(parser *s, uint8_t **to)
{
    int high = s->end - s->p < 4 ? -1 : parse_hex4(s->p), low;
    if (high < 0)
        return parse_error(s, s->end - s->p < 4 ? "EOF while parsing a string" : "invalid escape");
    s->p += 4;
    uint32_t c = (uint32_t)high;
    if (high >= 0xdc00 && high < 0xe000)
        return parse_error(s, "lone leading surrogate in hex escape");
    if (high >= 0xd800 && high < 0xdc00) {
        if (s->end - s->p < 6 || s->p[0] != '\\' || s->p[1] != 'u')
            return parse_error(s, "unexpected end of hex escape");
        low = parse_hex4(s->p + 2);
        if (low < 0xdc00 || low >= 0xe000)
            return parse_error(s, "lone leading surrogate in hex escape");
        s->p += 6;
        c = 0x10000 + ((uint32_t)(high - 0xd800) << 10 | (uint32_t)(low - 0xdc00));
    }
    *to = put_utf8(*to, c);
    return true;
}

static bool parse_escape(parser *s, uint8_t **to)
{
    static const char from[] = "\"\\/bfnrt", into[] = "\"\\/\b\f\n\r\t";
    if (s->p == s->end)
        return parse_error(s, "EOF while parsing a string");
    if (*s->p == 'u') {
        s->p++;
        return parse_unicode_escape(s, to);
    }
    const char *which = *s->p ? strchr(from, *s->p) : NULL;
    if (!which)
        return parse_error(s, "invalid escape");
    s->p++;
    *(*to)++ = (uint8_t)into[which - from];
    return true;
}

/* Parses a string with escapes. Unescaping only shortens it, so its raw length is enough room. */
static bool parse_escaped_string(parser *s, const uint8_t *from)
{
    const uint8_t *close = s->p;
    while (close < s->end && *close != '"')
        close += *close == '\\' ? 2 : 1;
    if (close >= s->end) {
        s->p = s->end;
        return parse_error(s, "EOF while parsing a string");
    }
    size_t most = (size_t)(close - from);
    uint8_t *text = malloc(most + 1), *to = text;
    ND_ASSERT(text);
    memcpy(text, from, (size_t)(s->p - from));
    to += s->p - from;
    bool good = true;
    while (good && *s->p != '"') {
        if (*s->p == '\\') {
            s->p++;
            good = parse_escape(s, &to);
        } else if (*s->p < 0x20) {
            good = parse_error(s, "control character (\\u0000-\\u001F) found while parsing a string");
        } else {
            *to++ = *s->p++;
        }
    }
    if (good) {
        s->p++;
        json_add_string(s->out, &(nd_arg){text, (uint32_t)(to - text)});
    }
    free(text);
    return good;
}

/* Parses a string, with s->p after the opening quote. */
static bool parse_string(parser *s)
{
    const uint8_t *from = s->p;
    while (s->p < s->end && *s->p != '"' && *s->p != '\\' && *s->p >= 0x20)
        s->p++;
    if (s->p == s->end)
        return parse_error(s, "EOF while parsing a string");
    if (*s->p == '\\')
        return parse_escaped_string(s, from);
    if (*s->p != '"')
        return parse_error(s, "control character (\\u0000-\\u001F) found while parsing a string");
    json_add_string(s->out, &(nd_arg){from, (uint32_t)(s->p - from)});
    s->p++;
    return true;
}

/* ---- numbers ---- */

/* Returns the double nearest to the decimal text. */
static double to_double(const uint8_t *p, size_t n)
{
    char small[64], *text = n < sizeof small ? small : malloc(n + 1);
    ND_ASSERT(text);
    memcpy(text, p, n);
    text[n] = 0;
    int saved = errno;
    /* The C locale is static, and need not be freed. */
    double v = strtod_l(text, NULL, newlocale(LC_ALL_MASK, "C", (locale_t)0));
    errno = saved;
    if (text != small)
        free(text);
    return v;
}

static uint32_t skip_digits(parser *s)
{
    const uint8_t *from = s->p;
    while (s->p < s->end && *s->p >= '0' && *s->p <= '9')
        s->p++;
    return (uint32_t)(s->p - from);
}

static bool parse_number(parser *s)
{
    const uint8_t *from = s->p;
    bool minus = *s->p == '-';
    s->p += minus;
    const uint8_t *first = s->p;
    uint32_t whole = skip_digits(s);
    if (whole == 0)
        return parse_error(s, s->p == s->end ? "EOF while parsing a value" : "invalid number");
    if (whole > 1 && *first == '0') {
        s->p = first + 1;
        return parse_error(s, "invalid number");
    }
    const uint8_t *behind = s->p;
    if (s->p < s->end && *s->p == '.') {
        s->p++;
        if (skip_digits(s) == 0)
            return parse_error(s, s->p == s->end ? "EOF while parsing a value" : "invalid number");
    }
    if (s->p < s->end && (*s->p | 0x20) == 'e') {
        s->p++;
        if (s->p < s->end && (*s->p == '+' || *s->p == '-'))
            s->p++;
        if (skip_digits(s) == 0)
            return parse_error(s, s->p == s->end ? "EOF while parsing a value" : "invalid number");
    }
    if (s->p == behind && whole < 20 && !(minus && *first == '0')) {
        uint64_t v = 0;
        for (const uint8_t *p = first; p < behind; p++)
            v = v * 10 + (*p - '0');
        if (!minus || v <= 1ull << 63) {
            if (minus)
                json_add_int(s->out, (int64_t)(0 - v));
            else
                json_add_uint(s->out, v);
            return true;
        }
    }
    if (s->p == behind && whole == 20 && !minus && memcmp(first, "18446744073709551615", 20) <= 0) {
        uint64_t v = 0;
        for (const uint8_t *p = first; p < behind; p++)
            v = v * 10 + (*p - '0');
        json_add_uint(s->out, v);
        return true;
    }
    double v = to_double(from, (size_t)(s->p - from));
    if (isinf(v))
        return parse_error(s, "number out of range");
    json_add_double(s->out, v);
    return true;
}

/* ---- members with the same name ---- */

static nd_arg name_at(const parser *s, uint32_t i) { return json_get_string(s->out->p + s->names[i]); }

static bool names_are_distinct(const parser *s, uint32_t first)
{
    for (uint32_t i = first + 1; i < s->names_n; i++) {
        nd_arg name = name_at(s, i);
        for (uint32_t k = first; k < i; k++)
            if (json_string_is(s->out->p + s->names[k], &name))
                return false;
    }
    return true;
}

/* Removes duplicate names from the object at `at`, whose members start at index `first`. The last value wins. */
static void drop_duplicate_members(parser *s, size_t at, uint32_t first)
{
    uint32_t n = s->names_n - first;
    json_names all;
    json_names_init(&all, n);
    const uint8_t **last = malloc(n * sizeof *last); /* set only for the first occurrence of each name */
    ND_ASSERT(last);
    bool repeated = false;
    for (uint32_t i = 0; i < n; i++) {
        uint32_t same = json_names_add(&all, s->out->p + s->names[first + i]);
        last[i] = NULL;
        last[same] = all.name[i];
        repeated |= same != i;
    }
    json_bytes once = {0};
    for (uint32_t i = 0; repeated && i < n; i++) {
        if (!last[i])
            continue;
        const uint8_t *value = last[i] + json_size(last[i]);
        json_add_raw_bytes(&once, all.name[i], json_size(all.name[i]));
        json_add_raw_bytes(&once, value, json_size(value));
    }
    if (repeated) {
        memcpy(s->out->p + at + JSON_HEAD, once.p, once.len);
        s->out->len = at + JSON_HEAD + once.len;
    }
    json_free(&once);
    json_names_free(&all);
    free(last);
}

static void record_name_offset(parser *s)
{
    if (s->names_n == s->names_cap) {
        s->names_cap = s->names_cap ? 2 * s->names_cap : 64;
        s->names = realloc(s->names, s->names_cap * sizeof *s->names);
        ND_ASSERT(s->names);
    }
    s->names[s->names_n++] = (uint32_t)s->out->len;
}

/* ---- values ---- */

static bool parse_value(parser *s, uint32_t depth);

/* Consumes a comma or the closing bracket. Returns 1 if another item follows, 0 at the end, or -1 on an error. */
static int next_item(parser *s, uint8_t close, bool first)
{
    skip_space(s);
    if (s->p == s->end)
        return parse_error(s, close == ']' ? "EOF while parsing a list" : "EOF while parsing an object") - 1;
    if (*s->p == close) {
        s->p++;
        return 0;
    }
    if (first)
        return 1;
    if (*s->p != ',')
        return parse_error(s, close == ']' ? "expected `,` or `]`" : "expected `,` or `}`") - 1;
    s->p++;
    skip_space(s);
    if (s->p < s->end && *s->p == close)
        return parse_error(s, "trailing comma") - 1;
    return 1;
}

static bool parse_member(parser *s, uint32_t depth)
{
    if (s->p == s->end || *s->p != '"')
        return parse_error(s, s->p == s->end ? "EOF while parsing an object" : "key must be a string");
    s->p++;
    record_name_offset(s);
    if (!parse_string(s))
        return false;
    skip_space(s);
    if (s->p == s->end || *s->p != ':')
        return parse_error(s, s->p == s->end ? "EOF while parsing an object" : "expected `:`");
    s->p++;
    return parse_value(s, depth);
}

static bool parse_container(parser *s, uint8_t kind, uint32_t depth)
{
    if (depth == JSON_DEPTH_MAX)
        return parse_error(s, "recursion limit exceeded");
    s->p++;
    size_t at = json_begin_container(s->out, kind);
    uint32_t first_name = s->names_n;
    int more;
    for (bool first = true; (more = next_item(s, kind == JSON_ARRAY ? ']' : '}', first)) == 1; first = false)
        if (!(kind == JSON_ARRAY ? parse_value(s, depth + 1) : parse_member(s, depth + 1)))
            return false;
    uint32_t names = s->names_n - first_name;
    if (more == 0 && (names > FEW_MEMBERS || (names && !names_are_distinct(s, first_name))))
        drop_duplicate_members(s, at, first_name);
    s->names_n = first_name;
    json_end_container(s->out, at);
    return more == 0;
}

static bool parse_keyword(parser *s, const char *text, uint8_t kind)
{
    for (; *text; text++, s->p++)
        if (s->p == s->end || *s->p != (uint8_t)*text)
            return parse_error(s, s->p == s->end ? "EOF while parsing a value" : "expected ident");
    *json_reserve(s->out, 1) = kind;
    s->out->len++;
    return true;
}

static bool parse_value(parser *s, uint32_t depth)
{
    skip_space(s);
    if (s->p == s->end)
        return parse_error(s, "EOF while parsing a value");
    if (s->out->len > JSON_BYTES_MAX) {
        snprintf(s->error, JSON_ERROR_CHARS, "ERR a JSON value takes at most %d bytes here", JSON_BYTES_MAX);
        return false;
    }
    switch (*s->p) {
    case '{':
        return parse_container(s, JSON_OBJECT, depth);
    case '[':
        return parse_container(s, JSON_ARRAY, depth);
    case '"':
        s->p++;
        return parse_string(s);
    case 't':
        return parse_keyword(s, "true", JSON_TRUE);
    case 'f':
        return parse_keyword(s, "false", JSON_FALSE);
    case 'n':
        return parse_keyword(s, "null", JSON_NULL);
    default:
        return *s->p == '-' || (*s->p >= '0' && *s->p <= '9') ? parse_number(s) : parse_error(s, "expected value");
    }
}

bool json_parse(const nd_arg *text, json_bytes *out, char error[JSON_ERROR_CHARS])
{
    parser s = {.start = text->ptr, .p = text->ptr, .end = text->ptr + text->len, .out = out, .error = error};
    if (!json_is_utf8(text->ptr, text->len)) {
        snprintf(error, JSON_ERROR_CHARS, "ERR Couldn't parse as UTF-8 string");
        return false;
    }
    json_reserve(out, (size_t)text->len + 16);
    bool good = parse_value(&s, 0);
    if (good) {
        skip_space(&s);
        good = s.p == s.end || parse_error(&s, "trailing characters");
    }
    free(s.names);
    return good;
}
