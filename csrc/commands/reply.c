/* reply.c: see reply.h. */
#include "commands/reply.h"

#include <stdarg.h>
#include <string.h>

#include "base/num.h"

#define HEADER_BYTES_MAX (1 + ND_I64_CHARS + 2) /* type byte, number, CR LF */

void nd_reply_init(nd_reply *r)
{
    memset(r, 0, sizeof *r);
    r->resp = 2;
}

void nd_reply_free(nd_reply *r)
{
    free(r->buf);
    r->buf = NULL;
    r->len = r->cap = 0;
}

static __attribute__((noinline)) void grow(nd_reply *r, size_t more)
{
    size_t cap = nd_grown_capacity(r->cap, r->len + more);
    uint8_t *buf = realloc(r->buf, cap);
    ND_ASSERT(buf != NULL);
    r->buf = buf;
    r->cap = cap;
}

void nd_reply_reserve(nd_reply *r, size_t more)
{
    if (r->cap - r->len < more)
        grow(r, more);
}

void nd_reply_raw(nd_reply *r, const void *p, size_t n)
{
    if (r->discard || n == 0)
        return;
    nd_reply_reserve(r, n);
    memcpy(r->buf + r->len, p, n);
    r->len += n;
}

/* Writes the type byte, the number and CR LF, and reserves `more` bytes after them. */
static void put_header(nd_reply *r, char type, int64_t v, size_t more)
{
    nd_reply_reserve(r, HEADER_BYTES_MAX + more);
    uint8_t *p = r->buf + r->len;
    *p++ = (uint8_t)type;
    if (v >= 0 && v <= 9)
        *p++ = (uint8_t)('0' + v);
    else
        p += nd_print_i64((char *)p, v);
    *p++ = '\r';
    *p++ = '\n';
    r->len = (size_t)(p - r->buf);
}

void nd_reply_simple(nd_reply *r, const char *text)
{
    if (r->discard)
        return;
    size_t n = strlen(text);
    nd_reply_reserve(r, n + 3);
    uint8_t *p = r->buf + r->len;
    *p++ = '+';
    memcpy(p, text, n);
    memcpy(p + n, "\r\n", 2);
    r->len += n + 3;
}

/* An error is one line: line ends within it (they may come from a client's argument) become spaces. */
static void put_error(nd_reply *r, const char *text, size_t n)
{
    nd_reply_reserve(r, n + 3);
    uint8_t *p = r->buf + r->len;
    *p++ = '-';
    for (size_t i = 0; i < n; i++)
        p[i] = text[i] == '\r' || text[i] == '\n' ? ' ' : (uint8_t)text[i];
    memcpy(p + n, "\r\n", 2);
    r->len += n + 3;
}

void nd_reply_error(nd_reply *r, const char *text)
{
    if (!r->discard)
        put_error(r, text, strlen(text));
}

void nd_reply_non_redis_error(nd_reply *r, const char *text)
{
    r->refused = true;
    nd_reply_error(r, text);
}

void nd_reply_errorf(nd_reply *r, const char *fmt, ...)
{
    if (r->discard)
        return;
    char text[1024];
    va_list ap;
    va_start(ap, fmt);
    int n = vsnprintf(text, sizeof text, fmt, ap);
    va_end(ap);
    ND_ASSERT(n >= 0);
    put_error(r, text, (size_t)n < sizeof text ? (size_t)n : sizeof text - 1);
}

void nd_reply_int(nd_reply *r, int64_t v)
{
    if (!r->discard)
        put_header(r, ':', v, 0);
}

void nd_reply_bulk(nd_reply *r, const void *p, size_t n)
{
    if (r->discard)
        return;
    put_header(r, '$', (int64_t)n, n + 2);
    if (n > 0)
        memcpy(r->buf + r->len, p, n);
    memcpy(r->buf + r->len + n, "\r\n", 2);
    r->len += n + 2;
}

void nd_reply_nil(nd_reply *r)
{
    if (r->resp != 2)
        nd_reply_raw(r, "_\r\n", 3);
    else
        nd_reply_raw(r, "$-1\r\n", 5);
}

void nd_reply_nil_array(nd_reply *r)
{
    if (r->resp == ND_RESP_KEPT)
        nd_reply_raw(r, "(\r\n", 3);
    else if (r->resp == 3)
        nd_reply_raw(r, "_\r\n", 3);
    else
        nd_reply_raw(r, "*-1\r\n", 5);
}

void nd_reply_array(nd_reply *r, size_t n)
{
    if (!r->discard)
        put_header(r, '*', (int64_t)n, 0);
}

void nd_reply_map(nd_reply *r, size_t pairs)
{
    if (r->discard)
        return;
    if (r->resp != 2)
        put_header(r, '%', (int64_t)pairs, 0);
    else
        put_header(r, '*', (int64_t)(2 * pairs), 0);
}

void nd_reply_set_header(nd_reply *r, size_t n)
{
    if (!r->discard)
        put_header(r, r->resp == 2 ? '*' : '~', (int64_t)n, 0);
}

/* Stored replies (ND_RESP_KEPT) have extra type bytes: '(' is a null array, '=' an array of pairs, and ')' begins a
 * pair. */
void nd_reply_pairs(nd_reply *r, size_t n, bool paired)
{
    if (!r->discard)
        put_header(r, paired && r->resp == ND_RESP_KEPT ? '=' : '*', (int64_t)(paired && r->resp == 2 ? 2 * n : n), 0);
}

void nd_reply_pair(nd_reply *r)
{
    if (r->resp == 3)
        nd_reply_raw(r, "*2\r\n", 4);
    else if (r->resp == ND_RESP_KEPT)
        nd_reply_raw(r, ")\r\n", 3);
}

void nd_reply_map_of_pairs(nd_reply *r, size_t n)
{
    if (!r->discard)
        put_header(r, r->resp == 2 ? '*' : r->resp == 3 ? '%' : '<', (int64_t)(r->resp == 2 ? 3 * n : n), 0);
}

void nd_reply_bool(nd_reply *r, bool v)
{
    if (r->resp == 3)
        nd_reply_raw(r, v ? "#t\r\n" : "#f\r\n", 4);
    else
        nd_reply_raw(r, r->resp == 2 ? (v ? ":1\r\n" : ":0\r\n") : (v ? "#1\r\n" : "#0\r\n"), 4);
}

/* The part is framed like a bulk string, with the protocol's digit in place of the dollar sign. */
void nd_reply_store_for_protocol(nd_reply *r, const nd_reply *part)
{
    ND_ASSERT(r->resp == ND_RESP_KEPT && !r->discard);
    put_header(r, (char)('0' + part->resp), (int64_t)part->len, 0);
    nd_reply_raw(r, part->buf, part->len);
    nd_reply_raw(r, "\r\n", 2);
}

/* Converts a line of a stored reply whose encoding differs between RESP2 and RESP3. */
static void convert_stored_line(nd_reply *r, const uint8_t *line, size_t len)
{
    size_t n = strtoul((const char *)line + 1, NULL, 10);
    switch (*line) {
    case '_':
        nd_reply_nil(r);
        break;
    case '(':
        nd_reply_nil_array(r);
        break;
    case '~':
        nd_reply_set_header(r, n);
        break;
    case '%':
        nd_reply_map(r, n);
        break;
    case '=':
        nd_reply_pairs(r, n, true);
        break;
    case ')':
        nd_reply_pair(r);
        break;
    case '<':
        nd_reply_map_of_pairs(r, n);
        break;
    case '#':
        nd_reply_bool(r, n != 0);
        break;
    case '2':
    case '3':
        if (r->resp == *line - '0')
            nd_reply_raw(r, line + len - 2 - n, n);
        break;
    default: /* a double */
        if (r->resp == 2)
            nd_reply_bulk(r, line + 1, len - 3);
        else
            nd_reply_raw(r, line, len);
    }
}

void nd_reply_from_stored(nd_reply *r, const uint8_t *p, size_t n)
{
    const uint8_t *end = p + n, *from = p;
    while (p < end) {
        const uint8_t *line = p;
        p = (const uint8_t *)memchr(p, '\r', (size_t)(end - p)) + 2;
        if (memchr("$23", *line, 3))
            p += strtoul((const char *)line + 1, NULL, 10) + 2;
        if (memchr("$*:+-", *line, 5))
            continue;
        nd_reply_raw(r, from, (size_t)(line - from));
        convert_stored_line(r, line, (size_t)(p - line));
        from = p;
    }
    nd_reply_raw(r, from, (size_t)(end - from));
}
