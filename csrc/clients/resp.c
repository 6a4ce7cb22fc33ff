#include "clients/resp.h"

#include <errno.h>
#include <string.h>

void nd_resp_init(nd_resp *r)
{
    memset(r, 0, sizeof *r);
    r->bulk = -1;
}

void nd_resp_free(nd_resp *r)
{
    free(r->argv);
    free(r->offset);
    nd_resp_init(r);
}

void nd_resp_next(nd_resp *r)
{
    r->argc = r->pos = 0;
    r->refused = NULL;
    if (!r->passing) {
        r->want = 0;
        r->bulk = -1;
    }
    if (r->cap > 1024) { /* one huge command must not pin its table for the life of the connection */
        free(r->argv);
        free(r->offset);
        r->argv = NULL;
        r->offset = NULL;
        r->cap = 0;
    }
}

static int64_t protocol_error(nd_resp *r, const char *text)
{
    r->error = text;
    return -EPROTO;
}

static void grow_argv(nd_resp *r, uint32_t want)
{
    uint32_t cap = r->cap ? r->cap : 8;
    while (cap < want)
        cap *= 2;
    r->argv = realloc(r->argv, cap * sizeof *r->argv);
    r->offset = realloc(r->offset, cap * sizeof *r->offset);
    ND_ASSERT(r->argv && r->offset);
    r->cap = cap;
}

static void add_arg(nd_resp *r, uint32_t offset, uint32_t len)
{
    if (r->argc == r->cap)
        grow_argv(r, r->argc + 1);
    r->offset[r->argc] = offset;
    r->argv[r->argc++].len = len;
}

/* Parses "<digits>\r\n" at buf[at..len). Returns 1 with *value and *next, 0 if it is incomplete, or -1 if it is not a
 * number. */
static int parse_number_line(const uint8_t *buf, size_t len, size_t at, int64_t *value, size_t *next)
{
    size_t i = at;
    bool negative = i < len && buf[i] == '-';
    int64_t v = 0;
    unsigned digits = 0;
    for (i += negative; i < len && buf[i] >= '0' && buf[i] <= '9'; i++) {
        if (++digits > 18)
            return -1;
        v = v * 10 + (buf[i] - '0');
    }
    if (i == len)
        return 0;
    if (buf[i] != '\r' || digits == 0)
        return -1;
    if (i + 1 >= len)
        return 0;
    if (buf[i + 1] != '\n')
        return -1;
    *value = negative ? -v : v;
    *next = i + 2;
    return 1;
}

/* Fast path for a number below 1000, as nearly all are. Returns false if parse_number_line must parse it. */
static inline bool parse_short_number_line(const uint8_t *buf, size_t len, size_t at, int64_t *value, size_t *next)
{
    const uint8_t *p = buf + at;
    if (at + 5 > len || (uint8_t)(p[0] - '0') > 9)
        return false;
    uint32_t v = p[0] - (uint32_t)'0';
    for (const uint8_t *end = p + 3; *++p != '\r'; v = v * 10 + *p - '0')
        if (p == end || (uint8_t)(*p - '0') > 9)
            return false;
    *value = v;
    *next = (size_t)(p + 2 - buf);
    return p[1] == '\n';
}

static int64_t parse_array_header(nd_resp *r, const uint8_t *buf, size_t len)
{
    int64_t n;
    size_t next;
    int rc = parse_short_number_line(buf, len, 1, &n, &next) ? 1 : parse_number_line(buf, len, 1, &n, &next);
    if (rc == 0)
        return len > ND_RESP_INLINE_BYTES_MAX ? protocol_error(r, "Protocol error: too big mbulk count string") : 0;
    if (rc < 0 || n > INT32_MAX)
        return protocol_error(r, "Protocol error: invalid multibulk length");
    if (r->strict && n > ND_RESP_STRICT_ARGS_MAX)
        return protocol_error(r, "Protocol error: unauthenticated multibulk length");
    if (n <= 0) {
        r->pos = (uint32_t)next;
        return (int64_t)next;
    }
    r->want = (uint32_t)n;
    r->pos = (uint32_t)next;
    return 0;
}

/* Parses the bulk header at buf[at] into *n, and sets *next to its end. Returns 0 if incomplete, < 0 on error. */
static int64_t parse_bulk_header(nd_resp *r, const uint8_t *buf, size_t len, size_t at, int64_t *n, size_t *next)
{
    if (buf[at] != '$') {
        snprintf(r->errbuf, sizeof r->errbuf, "Protocol error: expected '$', got '%c'", buf[at]);
        return protocol_error(r, r->errbuf);
    }
    int rc = parse_number_line(buf, len, at + 1, n, next);
    if (rc == 0)
        return len - at > 64 ? protocol_error(r, "Protocol error: too big bulk count string") : 0;
    if (rc < 0 || *n < 0 || *n > ND_RESP_BULK_BYTES_MAX)
        return protocol_error(r, "Protocol error: invalid bulk length");
    if (r->strict && *n > ND_RESP_STRICT_BULK_BYTES_MAX)
        return protocol_error(r, "Protocol error: unauthenticated bulk length");
    return 1;
}

/* Starts discarding a command that is too long. `at` is the offset of the argument that exceeds the limit. Returns the
 * bytes consumed. */
static int64_t begin_discarding(nd_resp *r, size_t at, int64_t bulk)
{
    r->passing = true;
    r->why = bulk > ND_VALUE_BYTES_MAX ? ND_RESP_LONG_VALUE : ND_RESP_LONG_COMMAND;
    r->want -= r->argc;
    r->bulk = bulk + 2;
    r->argc = 0;
    return (int64_t)at;
}

size_t nd_resp_discard(nd_resp *r, const char *why)
{
    ND_ASSERT(nd_resp_is_array(r));
    size_t at = r->pos;
    r->passing = true;
    r->why = why;
    r->want -= r->argc;
    r->bulk += r->bulk < 0 ? 0 : 2;
    nd_resp_next(r);
    return at;
}

static int64_t discard_input(nd_resp *r, const uint8_t *buf, size_t len)
{
    size_t at = 0;
    while (r->want && at < len) {
        size_t next = at;
        int64_t rc = r->bulk < 0 ? parse_bulk_header(r, buf, len, at, &r->bulk, &next) : 1;
        if (rc < 0)
            return rc;
        if (rc == 0) {
            r->bulk = -1;
            break;
        }
        if (next > at)
            r->bulk += 2;
        at = next;
        size_t n = len - at < (size_t)r->bulk ? len - at : (size_t)r->bulk;
        at += n;
        r->bulk -= (int64_t)n;
        if (r->bulk == 0) {
            r->bulk = -1;
            r->want--;
        }
    }
    if (r->want == 0) {
        r->passing = false;
        r->refused = r->why;
    }
    return (int64_t)at;
}

static int64_t finish_command(nd_resp *r, uint8_t *buf)
{
    for (uint32_t i = 0; i < r->argc; i++)
        r->argv[i].ptr = buf + r->offset[i];
    return r->pos;
}

static int64_t scan_array(nd_resp *r, uint8_t *buf, size_t len)
{
    if (r->want == 0) {
        int64_t done = parse_array_header(r, buf, len);
        if (done != 0 || r->want == 0)
            return done;
    }
    while (r->argc < r->want) {
        if (r->bulk < 0) {
            if (r->pos >= len)
                return 0;
            int64_t n;
            size_t next;
            if (buf[r->pos] != '$' || !parse_short_number_line(buf, len, r->pos + 1, &n, &next)) {
                int64_t rc = parse_bulk_header(r, buf, len, r->pos, &n, &next);
                if (rc <= 0)
                    return rc;
            }
            if (n > ND_VALUE_BYTES_MAX || next + (size_t)n > ND_ENTRY_BYTES_MAX)
                return begin_discarding(r, next, n);
            r->bulk = n;
            r->pos = (uint32_t)next;
        }
        if (r->pos + (size_t)r->bulk + 2 > len)
            return 0;
        if (buf[r->pos + r->bulk] != '\r' || buf[r->pos + r->bulk + 1] != '\n')
            return protocol_error(r, "Protocol error: bulk string not ended by CRLF");
        add_arg(r, r->pos, (uint32_t)r->bulk);
        r->pos += (uint32_t)r->bulk + 2;
        r->bulk = -1;
    }
    return finish_command(r, buf);
}

static int hex_digit(uint8_t c)
{
    if (c >= '0' && c <= '9')
        return c - '0';
    c |= 0x20;
    return c >= 'a' && c <= 'f' ? c - 'a' + 10 : -1;
}

static uint8_t unescape_char(uint8_t c)
{
    switch (c) {
    case 'n':
        return '\n';
    case 'r':
        return '\r';
    case 't':
        return '\t';
    case 'b':
        return '\b';
    case 'a':
        return '\a';
    default:
        return c;
    }
}

/* Unescapes a quoted word, from *i (after the opening quote) to *out. Returns 0, or -1 if the quotes are unbalanced. */
static int unquote(const uint8_t *buf, size_t end, size_t *i, uint8_t *dst, size_t *out, uint8_t quote)
{
    for (; *i < end; (*i)++) {
        uint8_t c = buf[*i];
        if (c == quote) {
            (*i)++;
            return *i < end && buf[*i] != ' ' && buf[*i] != '\t' ? -1 : 0;
        }
        if (quote == '"' && c == '\\' && *i + 3 < end && buf[*i + 1] == 'x' && hex_digit(buf[*i + 2]) >= 0 &&
            hex_digit(buf[*i + 3]) >= 0) {
            dst[(*out)++] = (uint8_t)(hex_digit(buf[*i + 2]) * 16 + hex_digit(buf[*i + 3]));
            *i += 3;
        } else if (quote == '"' && c == '\\' && *i + 1 < end) {
            dst[(*out)++] = unescape_char(buf[++*i]);
        } else if (quote == '\'' && c == '\\' && *i + 1 < end && buf[*i + 1] == '\'') {
            dst[(*out)++] = buf[++*i];
        } else {
            dst[(*out)++] = c;
        }
    }
    return -1;
}

static bool is_blank(uint8_t c) { return c == ' ' || c == '\t' || c == '\r' || c == '\0' || c == '\v' || c == '\f'; }

static int64_t scan_inline(nd_resp *r, uint8_t *buf, size_t len)
{
    const uint8_t *newline = memchr(buf, '\n', len < ND_RESP_INLINE_BYTES_MAX ? len : ND_RESP_INLINE_BYTES_MAX);
    if (!newline)
        return len >= ND_RESP_INLINE_BYTES_MAX ? protocol_error(r, "Protocol error: too big inline request") : 0;
    size_t end = (size_t)(newline - buf), i = 0, out = 0;
    r->pos = (uint32_t)end + 1;
    if (end > 0 && buf[end - 1] == '\r')
        end--;
    for (;;) {
        while (i < end && is_blank(buf[i]))
            i++;
        if (i >= end)
            return finish_command(r, buf);
        /* Unescaping never lengthens, so a word is rewritten in place, behind the reader. */
        size_t start = out = i;
        while (i < end && !is_blank(buf[i])) {
            uint8_t c = buf[i++];
            if (c != '"' && c != '\'')
                buf[out++] = c;
            else if (unquote(buf, end, &i, buf, &out, c) < 0)
                return protocol_error(r, "Protocol error: unbalanced quotes in request");
        }
        add_arg(r, (uint32_t)start, (uint32_t)(out - start));
    }
}

int64_t nd_resp_scan(nd_resp *r, uint8_t *buf, size_t len)
{
    if (len == 0)
        return 0;
    if (r->passing)
        return discard_input(r, buf, len);
    if (buf[0] == '*')
        return scan_array(r, buf, len);
    return scan_inline(r, buf, len);
}
