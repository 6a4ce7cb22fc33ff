/* Finds the end of a RESP reply, and whether it is an error or nil, without keeping its values. Pure. The scan is
 * incremental: consumed bytes need not be passed again. Only a header line must be complete. */
#include "base/crc32c.h"
#include "load/load_impl.h"

#define LINE_BYTES_MAX (64u << 10)

/* Parses a header's number, which may be negative. Returns false if it is invalid. */
static bool parse_header_number(const uint8_t *p, const uint8_t *end, int64_t *out)
{
    bool minus = p < end && *p == '-';
    int64_t v = 0;
    p += minus;
    if (p == end || end - p > 18)
        return false;
    for (; p < end; p++) {
        if (*p < '0' || *p > '9')
            return false;
        v = v * 10 + (*p - '0');
    }
    *out = minus ? -v : v;
    return true;
}

/* Parses an element's first line. Returns false if it is not valid RESP. */
static bool parse_header_line(reply *r, const uint8_t *p, const uint8_t *end)
{
    int64_t n;
    switch (*p) {
    case '+':
    case ':':
    case ',':
    case '#':
    case '(':
        return true;
    case '-':
        if (r->type == '-') {
            r->text = p + 1;
            r->text_len = (uint32_t)(end - p - 1);
        }
        return true;
    case '_':
        r->nil |= r->type == '_';
        return true;
    case '$':
    case '=':
    case '!':
        if (!parse_header_number(p + 1, end, &n) || n < -1)
            return false;
        r->nil |= n < 0 && r->type == '$';
        r->skip = n < 0 ? 0 : (uint64_t)n + 2;
        r->length = n < 0 ? 0 : (uint32_t)n;
        return true;
    case '*':
    case '~':
    case '>':
    case '%':
        if (!parse_header_number(p + 1, end, &n) || n < -1)
            return false;
        r->nil |= n < 0 && r->type == '*';
        r->open += n < 0 ? 0 : (uint64_t)n * (*p == '%' ? 2 : 1);
        return true;
    default:
        return false;
    }
}

/* Records the next n bytes of a bulk string, without its trailing CR LF. */
static void record_bulk_bytes(reply *r, const uint8_t *p, size_t n)
{
    uint64_t left = r->skip > 2 ? r->skip - 2 : 0, at = r->length - left;
    n = n < left ? n : (size_t)left;
    for (size_t i = 0; i < n && at + i < ND_LOAD_CHECKED_BYTES_MIN; i++)
        r->head[at + i] = p[i];
    r->crc = nd_crc32c(r->crc, p, n);
}

int64_t load_scan_reply(reply *r, const uint8_t *p, size_t n, bool *whole)
{
    size_t at = 0;
    *whole = false;
    if (!r->begun) {
        if (n == 0)
            return 0;
        *r = (reply){.begun = true, .open = 1, .type = p[0], .keeps = r->keeps};
    }
    for (;;) {
        if (r->skip) {
            size_t part = r->skip < n - at ? (size_t)r->skip : n - at;
            if (r->keeps)
                record_bulk_bytes(r, p + at, part);
            at += part;
            r->skip -= part;
            if (r->skip)
                return (int64_t)at;
        }
        if (r->open == 0)
            break;
        const uint8_t *end = at < n ? memchr(p + at, '\r', n - at) : NULL;
        if (!end || end + 1 == p + n)
            return n - at > LINE_BYTES_MAX ? -1 : (int64_t)at;
        r->open--;
        if (end[1] != '\n' || !parse_header_line(r, p + at, end))
            return -1;
        at = (size_t)(end - p) + 2;
    }
    r->begun = false;
    *whole = true;
    return (int64_t)at;
}
