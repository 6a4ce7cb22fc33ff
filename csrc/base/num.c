/* num.c: see num.h. */
#define _GNU_SOURCE
#include "base/num.h"

#include <ctype.h>
#include <errno.h>
#include <fenv.h>
#include <locale.h>
#include <math.h>

/* Parses the digits in [p, end). Returns false for a leading zero, a non-digit, or a value above 2^64-1. */
static bool parse_digits(const uint8_t *p, const uint8_t *end, uint64_t *out)
{
    if (p == end || end - p > 20 || *p < '1' || *p > '9')
        return false;
    uint64_t v = 0;
    for (; p < end; p++) {
        uint64_t digit = (uint64_t)(*p - '0');
        if (*p < '0' || *p > '9' || ckd_mul(&v, v, 10) || ckd_add(&v, v, digit))
            return false;
    }
    *out = v;
    return true;
}

bool nd_parse_u64(const uint8_t *p, uint32_t len, uint64_t *out)
{
    if (len == 1 && *p == '0') {
        *out = 0;
        return true;
    }
    return parse_digits(p, p + len, out);
}

bool nd_parse_i64(const uint8_t *p, uint32_t len, int64_t *out)
{
    uint64_t v;
    bool negative = len > 0 && *p == '-';
    if (negative ? !parse_digits(p + 1, p + len, &v) : !nd_parse_u64(p, len, &v))
        return false;
    if (v > (uint64_t)INT64_MAX + negative)
        return false;
    *out = negative ? (int64_t)(0 - v) : (int64_t)v;
    return true;
}

uint32_t nd_print_i64(char *buf, int64_t v)
{
    char digits[ND_I64_CHARS];
    uint64_t rest = v < 0 ? 0 - (uint64_t)v : (uint64_t)v;
    uint32_t at = sizeof digits;
    do {
        digits[--at] = (char)('0' + rest % 10);
        rest /= 10;
    } while (rest != 0);
    if (v < 0)
        digits[--at] = '-';
    memcpy(buf, digits + at, sizeof digits - at);
    return (uint32_t)sizeof digits - at;
}

#if LDBL_MANT_DIG == 64
static long double read_float(const char *text, char **end, locale_t locale) { return strtold_l(text, end, locale); }

long double nd_add_long_double(long double a, long double b) { return a + b; }
#else
/* Rounds to the 80-bit format, ties to even. `excess` has the sign of the exact value minus v: it decides apparent ties,
 * so the result is that of a single rounding. Subnormal numbers lose the same bits, and a carry may reach infinity. */
static long double round_to_80_bits(long double v, long double excess)
{
    const unsigned __int128 unit = (unsigned __int128)1 << (LDBL_MANT_DIG - 64);
    unsigned __int128 bits;
    if (!isfinite(v))
        return v;
    memcpy(&bits, &v, sizeof bits);
    const unsigned __int128 rest = bits & (unit - 1);
    const bool tie_goes_up = excess == 0 ? (bits & unit) != 0 : (excess > 0) == (v > 0);
    bits -= rest;
    if (rest > unit / 2 || (rest == unit / 2 && tie_goes_up))
        bits += unit;
    memcpy(&v, &bits, sizeof v);
    return v;
}

/* As strtold_l on x86: errno is ERANGE if the number became infinite or zero. */
static long double read_float(const char *text, char **end, locale_t locale)
{
    fesetround(FE_DOWNWARD);
    const long double below = strtold_l(text, end, locale);
    fesetround(FE_UPWARD);
    const long double above = strtold_l(text, end, locale);
    fesetround(FE_TONEAREST);
    const long double v =
        above > 0 ? round_to_80_bits(below, above != below) : round_to_80_bits(above, -(above != below));
    if (v != below || v != above)
        errno = ERANGE;
    return v;
}

long double nd_add_long_double(long double a, long double b)
{
    const long double large = fabsl(a) < fabsl(b) ? b : a, small = fabsl(a) < fabsl(b) ? a : b;
    const long double sum = large + small;
    return round_to_80_bits(sum, small - (sum - large));
}
#endif

bool nd_parse_long_double(const uint8_t *p, uint32_t len, long double *out)
{
    char text[ND_LONG_DOUBLE_CHARS];
    if (len == 0 || len >= sizeof text || isspace(p[0]))
        return false;
    memcpy(text, p, len);
    text[len] = 0;
    /* glibc hands out its static object for "C": nothing is allocated. */
    locale_t c_locale = newlocale(LC_ALL_MASK, "C", (locale_t)0);
    ND_ASSERT(c_locale != (locale_t)0);
    char *end;
    int saved = errno;
    errno = 0;
    long double v = read_float(text, &end, c_locale);
    int error = errno;
    errno = saved;
    if (end != text + len || isnan(v))
        return false;
    if (error == ERANGE && (isinf(v) || fpclassify(v) == FP_ZERO))
        return false;
    *out = v;
    return true;
}

uint32_t nd_print_long_double(char *buf, long double v)
{
    locale_t before = uselocale(newlocale(LC_ALL_MASK, "C", (locale_t)0));
    int len = snprintf(buf, ND_LONG_DOUBLE_CHARS, "%.17Lf", v);
    uselocale(before);
    ND_ASSERT(len > 0 && len < ND_LONG_DOUBLE_CHARS);
    while (buf[len - 1] == '0')
        len--;
    if (buf[len - 1] == '.')
        len--;
    if (len == 2 && buf[0] == '-' && buf[1] == '0') {
        buf[0] = '0';
        len = 1;
    }
    return (uint32_t)len;
}
