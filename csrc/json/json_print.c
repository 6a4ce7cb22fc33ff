/* json_print.c: values to text (json.h). A number's text is the shortest that reads back the same, in the forms that RedisJSON gives. */
#define _GNU_SOURCE
#include "json/json.h"

#include <float.h>
#include <locale.h>
#include <math.h>

#include "base/num.h"

/* ---- numbers ---- */

typedef struct decimal { /* digits × 10^exponent, without zeros at the end */
    char digits[24];
    int n, exponent;
} decimal;

static void set_digits(decimal *d, uint64_t whole, int exponent)
{
    while (whole % 10 == 0) {
        whole /= 10;
        exponent++;
    }
    d->n = snprintf(d->digits, sizeof d->digits, "%llu", (unsigned long long)whole);
    d->exponent = exponent;
}

/* Fast path for numbers with few decimals. If an integer divided by a power of ten gives v, its digits are v's text:
 * both operands are exact, and the division rounds as a parser would. */
static bool try_short_decimal(double v, decimal *d)
{
    static const double powers[] = {1, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12};
    for (int i = 0; i < 13; i++) {
        double whole = nearbyint(v * powers[i]);
        if (whole >= 0x1p53)
            return false;
        if (whole / powers[i] == v) {
            set_digits(d, (uint64_t)whole, -i);
            return true;
        }
    }
    return false;
}

/* A double needs 15 to 17 digits, or fewer if it is subnormal. */
static void shortest_round_trip_digits(double v, decimal *d)
{
    char text[40];
    /* The C locale is static, and need not be freed. */
    locale_t before = uselocale(newlocale(LC_ALL_MASK, "C", (locale_t)0));
    for (int n = v < DBL_MIN ? 1 : 15; n <= 17; n++) {
        snprintf(text, sizeof text, "%.*e", n - 1, v);
        if (strtod(text, NULL) == v)
            break;
    }
    uselocale(before);
    char *e = strchr(text, 'e');
    d->n = 0;
    for (const char *p = text; p < e; p++)
        if (*p != '.')
            d->digits[d->n++] = *p;
    d->exponent = (int)strtol(e + 1, NULL, 10) - d->n + 1;
    while (d->n > 1 && d->digits[d->n - 1] == '0') {
        d->n--;
        d->exponent++;
    }
}

uint32_t json_print_double(double v, char text[JSON_NUMBER_CHARS])
{
    char *to = text;
    decimal d;
    if (signbit(v)) {
        *to++ = '-';
        v = -v;
    }
    if (v == 0) {
        memcpy(to, "0.0", 3);
        return (uint32_t)(to + 3 - text);
    }
    if (!try_short_decimal(v, &d))
        shortest_round_trip_digits(v, &d);
    int point = d.n + d.exponent; /* digits before the decimal point */
    if (point > 16 || point < -4) {
        *to++ = d.digits[0];
        if (d.n > 1) {
            *to++ = '.';
            memcpy(to, d.digits + 1, (size_t)d.n - 1);
            to += d.n - 1;
        }
        *to++ = 'e';
        return (uint32_t)(to - text) + nd_print_i64(to, point - 1);
    }
    if (point <= 0) {
        memcpy(to, "0.00000", 7);
        to += 2 - point;
        memcpy(to, d.digits, (size_t)d.n);
        return (uint32_t)(to + d.n - text);
    }
    for (int i = 0; i < point || i < d.n; i++) {
        if (i == point)
            *to++ = '.';
        *to++ = i < d.n ? d.digits[i] : '0';
    }
    if (point >= d.n) {
        memcpy(to, ".0", 2);
        to += 2;
    }
    return (uint32_t)(to - text);
}

static void print_number(const uint8_t *v, json_bytes *out)
{
    char *to = (char *)json_reserve(out, JSON_NUMBER_CHARS);
    json_number n = json_get_number(v);
    if (n.is == JSON_IS_DOUBLE)
        out->len += json_print_double(n.d, to);
    else if (n.is == JSON_IS_UINT)
        out->len += (size_t)snprintf(to, JSON_NUMBER_CHARS, "%llu", (unsigned long long)n.u);
    else
        out->len += nd_print_i64(to, n.i);
}

/* ---- strings ---- */

static uint8_t *put_escape(uint8_t *to, uint8_t c)
{
    static const char from[] = "\"\\\b\f\n\r\t", into[] = "\"\\bfnrt", digits[] = "0123456789abcdef";
    const char *which = c ? strchr(from, c) : NULL;
    *to++ = '\\';
    if (which) {
        *to++ = (uint8_t)into[which - from];
        return to;
    }
    memcpy(to, "u00", 3);
    to[3] = (uint8_t)digits[c >> 4];
    to[4] = (uint8_t)digits[c & 15];
    return to + 5;
}

static void print_string(const nd_arg *s, json_bytes *out)
{
    const uint8_t *p = s->ptr, *end = p + s->len;
    *json_reserve(out, (size_t)s->len + 2) = '"';
    out->len++;
    while (p < end) {
        const uint8_t *from = p;
        while (p < end && *p >= 0x20 && *p != '"' && *p != '\\')
            p++;
        json_add_raw_bytes(out, from, (size_t)(p - from));
        if (p < end) {
            uint8_t *to = json_reserve(out, 6);
            out->len += (size_t)(put_escape(to, *p++) - to);
        }
    }
    *json_reserve(out, 1) = '"';
    out->len++;
}

/* ---- values ---- */

static void put_char(json_bytes *out, uint8_t c)
{
    *json_reserve(out, 1) = c;
    out->len++;
}

static void print_newline(json_bytes *out, const json_style *style, uint32_t depth)
{
    json_add_raw_bytes(out, style->newline.ptr, style->newline.len);
    for (uint32_t i = 0; style->indent.len && i < depth && !out->full; i++) {
        json_add_raw_bytes(out, style->indent.ptr, style->indent.len);
        out->full = out->max && out->len > out->max;
    }
}

void json_print(const uint8_t *v, json_bytes *out, const json_style *style, uint32_t depth)
{
    static const char *const words[] = {"null", "false", "true"};
    out->full |= out->max && out->len > out->max;
    if (out->full)
        return;
    if (*v <= JSON_TRUE) {
        json_add_raw_bytes(out, words[*v - JSON_NULL], strlen(words[*v - JSON_NULL]));
    } else if (json_is_number(v)) {
        print_number(v, out);
    } else if (json_is_string(v)) {
        nd_arg s = json_get_string(v);
        print_string(&s, out);
    } else {
        bool object = *v == JSON_OBJECT, first = true;
        const uint8_t *end = v + json_size(v);
        put_char(out, object ? '{' : '[');
        for (const uint8_t *p = v + JSON_HEAD; p < end && !out->full; p += json_size(p), first = false) {
            if (!first)
                put_char(out, ',');
            print_newline(out, style, depth + 1);
            if (object) {
                nd_arg name = json_get_string(p);
                print_string(&name, out);
                put_char(out, ':');
                json_add_raw_bytes(out, style->space.ptr, style->space.len);
                p += json_size(p);
            }
            json_print(p, out, style, depth + 1);
        }
        if (!first)
            print_newline(out, style, depth);
        put_char(out, object ? '}' : ']');
    }
}
