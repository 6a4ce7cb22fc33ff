/* samples.c: see samples.h. */
#include "series/samples.h"

#include <string.h>

#define OPEN_END 28
#define CLOSED_END 3
#define SCALE_MAX 9
#define RUN 0x90 /* codes from here on: the same interval and value again, 1 to 16 times */
#define RUN_MAX 16
#define SHORT 0xa0 /* codes from here on: small changes of the interval and of the digits, in two bytes */
#define SHORT_INTERVALS 96
#define SAMPLE_MAX 18 /* longest code; up to 8 more bytes are overwritten after it */

typedef struct end { /* an open block's trailer; the first 28 bytes are stored */
    int64_t ts, interval;
    double value;
    uint8_t scale;
    uint8_t open; /* 0 = closed, and only this and the count are there; else 1 + the samples of the run at its end */
    uint16_t count;
    bool decimal; /* digits are the value at this scale */
    int64_t digits;
} end;
static_assert(offsetof(end, count) == OPEN_END - 2, "the end is copied as it lies here");

static const double powers[16] = {1, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1, 1, 1, 1, 1, 1};

static inline uint64_t double_bits(double v)
{
    uint64_t b;
    memcpy(&b, &v, 8);
    return b;
}

static inline uint64_t zigzag(uint64_t v) { return v << 1 ^ -(v >> 63); }

static inline uint64_t unzigzag(uint64_t v) { return v >> 1 ^ -(v & 1); }

static inline uint32_t significant_bytes(uint64_t v) { return v ? (71 - (uint32_t)__builtin_clzll(v)) / 8 : 0; }

/* Whether v is digits / 10^scale, to the last bit. */
static inline bool is_decimal(double v, uint32_t scale, int64_t *digits)
{
    double scaled = v * powers[scale];
    if (!(scaled > -1e15 && scaled < 1e15))
        return false;
    *digits = (int64_t)(scaled + (scaled < 0 ? -0.5 : 0.5));
    return double_bits((double)*digits / powers[scale]) == double_bits(v);
}

/* Returns the smallest scale >= `scale` at which v is decimal, or more than SCALE_MAX if there is none. */
static uint32_t find_decimal_scale(double v, uint32_t scale, int64_t *digits)
{
    if (v > -1e5 && v < 1e5 && !is_decimal(v, SCALE_MAX, digits)) /* quickly rejects most non-decimal values */
        return SCALE_MAX + 1;
    while (scale <= SCALE_MAX && !is_decimal(v, scale, digits))
        scale++;
    return scale;
}

/* ---- writing ---- */

/* Encodes the change of the digits in as few bytes as possible. Returns the length, including the code. */
static uint32_t encode_decimal_delta(end *e, uint32_t scale, int64_t digits, uint64_t time, uint8_t *out)
{
    uint64_t change = zigzag((uint64_t)digits - (uint64_t)e->digits);
    uint32_t t = significant_bytes(time), n = significant_bytes(change), code = n, at = 1 + t;
    const bool same_scale = scale == e->scale;
    e->digits = digits;
    e->scale = (uint8_t)scale;
    e->decimal = true;
    if (same_scale && time < SHORT_INTERVALS && change < 256) {
        out[0] = (uint8_t)(SHORT + time);
        out[1] = (uint8_t)change;
        return 2;
    }
    memcpy(out + 1, &time, 8);
    if (!same_scale || n > 6) {
        code = 7;
        out[at++] = (uint8_t)(scale | n << 4);
    }
    memcpy(out + at, &change, 8);
    out[0] = (uint8_t)(t << 4 | code);
    return at + n;
}

/* Encodes the bytes in which two doubles differ. */
static uint32_t encode_xor_delta(uint64_t differ, uint64_t time, uint8_t *out)
{
    uint32_t t = significant_bytes(time), n = significant_bytes(differ), code = 7 + n, at = 1 + t;
    const uint32_t zeroes = (uint32_t)__builtin_ctzll(differ) / 8;
    memcpy(out + 1, &time, 8);
    if (n == 8 || zeroes > 1) {
        n -= zeroes;
        differ >>= 8 * zeroes;
        code = 15;
        out[at++] = (uint8_t)(zeroes | n << 4);
    }
    memcpy(out + at, &differ, 8);
    out[0] = (uint8_t)(t << 4 | code);
    return at + n;
}

/* Encodes the next sample. One that continues a run replaces the run's code. */
static uint32_t encode_sample(end *e, int64_t ts, double v, uint8_t *out, bool *in_run)
{
    const uint64_t time = zigzag((uint64_t)ts - (uint64_t)e->ts - (uint64_t)e->interval);
    const uint64_t differ = double_bits(v) ^ double_bits(e->value);
    int64_t digits;
    uint32_t n = 1;
    *in_run = false;
    if ((time | differ) == 0) {
        *in_run = e->open > 1 && e->open < 1 + RUN_MAX;
        e->open = *in_run ? e->open + 1 : 2;
        out[0] = (uint8_t)(RUN + e->open - 2);
    } else {
        e->open = 1;
        if (differ == 0) {
            n = 1 + significant_bytes(time);
            out[0] = (uint8_t)((n - 1) << 4);
            memcpy(out + 1, &time, 8);
        } else {
            const uint32_t scale = find_decimal_scale(v, e->scale, &digits);
            const bool known = e->decimal && scale == e->scale;
            if (scale <= SCALE_MAX && (known || is_decimal(e->value, scale, &e->digits))) {
                n = encode_decimal_delta(e, scale, digits, time, out);
            } else {
                n = encode_xor_delta(differ, time, out);
                e->decimal = false;
            }
        }
    }
    e->interval = ts - e->ts;
    e->ts = ts;
    e->value = v;
    e->count++;
    return n;
}

uint32_t samples_append(const uint8_t *block, uint32_t len, int64_t ts, double v, uint8_t out[SAMPLES_ADDED_MAX],
                        uint32_t *cut)
{
    end e;
    bool in_run;
    memcpy(&e, block + len - OPEN_END, OPEN_END);
    e.decimal = is_decimal(e.value, e.scale, &e.digits);
    if (e.count == SAMPLES_MAX)
        return 0;
    uint32_t n = encode_sample(&e, ts, v, out, &in_run);
    *cut = OPEN_END + in_run;
    if (len - *cut + n + CLOSED_END > SAMPLES_CLOSED_MAX)
        return 0;
    memcpy(out + n, &e, OPEN_END);
    return n + OPEN_END;
}

uint32_t samples_write(const int64_t *ts, const double *v, uint32_t n, bool open, uint8_t out[SAMPLES_OPEN_MAX],
                       uint32_t *len)
{
    end e = {.ts = ts[0], .open = 1, .decimal = true};
    uint8_t *p = out, code[SAMPLE_MAX + 8];
    uint32_t i = 0;
    for (bool in_run; i < n && i < SAMPLES_MAX; i++) {
        const end before = e;
        const uint32_t size = encode_sample(&e, ts[i], v[i], code, &in_run);
        p -= in_run;
        if ((size_t)(p - out) + size + CLOSED_END > SAMPLES_CLOSED_MAX) {
            e = before;
            break;
        }
        memcpy(p, code, size);
        p += size;
    }
    if (!open)
        e.open = 0;
    const uint32_t end_bytes = open ? OPEN_END : CLOSED_END;
    memcpy(p, (const uint8_t *)&e + OPEN_END - end_bytes, end_bytes);
    *len = (uint32_t)(p - out) + end_bytes;
    return i;
}

uint32_t samples_close_block(const uint8_t *block, uint32_t len, uint8_t end[3])
{
    end[0] = 0;
    memcpy(end + 1, block + len - 2, 2);
    return OPEN_END;
}

/* ---- reading ---- */

uint32_t samples_count(const uint8_t *block, uint32_t len)
{
    uint16_t n;
    memcpy(&n, block + len - 2, 2);
    return n;
}

bool samples_block_is_open(const uint8_t *block, uint32_t len) { return block[len - CLOSED_END] != 0; }

double samples_last(const uint8_t *block, uint32_t len, int64_t *ts)
{
    end e;
    memcpy(&e, block + len - OPEN_END, OPEN_END);
    *ts = e.ts;
    return e.value;
}

/* Loads n bytes. Eight must be readable. */
static inline uint64_t load_bytes(const uint8_t *p, uint32_t n)
{
    uint64_t v;
    memcpy(&v, p, 8);
    return n >= 8 ? v : v & ~(~(uint64_t)0 << 8 * n);
}

typedef struct reader {
    uint64_t ts, interval, digits;
    double value;
    uint32_t scale;
    bool decimal;
} reader;

static inline void set_decimal_scale(reader *r, uint32_t scale)
{
    int64_t digits = 0;
    if (r->decimal && r->scale == scale)
        return;
    is_decimal(r->value, scale, &digits);
    r->digits = (uint64_t)digits;
    r->scale = scale;
    r->decimal = true;
}

/* Decodes a code that is neither short nor a run. Returns the start of the next code. */
static const uint8_t *decode_long_code(reader *r, const uint8_t *p)
{
    const uint32_t t = *p >> 4, code = *p & 15;
    r->interval += unzigzag(load_bytes(p + 1, t));
    p += 1 + t;
    if (code == 0)
        return p;
    if (code < 8) {
        uint32_t n = code, scale = r->scale;
        if (code == 7) {
            scale = *p & 15;
            n = *p++ >> 4;
        }
        set_decimal_scale(r, scale);
        r->digits += unzigzag(load_bytes(p, n));
        r->value = (double)(int64_t)r->digits / powers[r->scale];
        return p + n;
    }
    uint32_t n = code - 7, zeroes = 0;
    if (code == 15) {
        zeroes = *p & 7;
        n = *p++ >> 4;
    }
    const uint64_t bits = double_bits(r->value) ^ load_bytes(p, n) << 8 * zeroes;
    memcpy(&r->value, &bits, 8);
    r->decimal = false;
    return p + n;
}

uint32_t samples_read(int64_t first, const uint8_t *block, uint32_t len, int64_t ts[SAMPLES_MAX], double v[SAMPLES_MAX])
{
    uint8_t copy[SAMPLES_OPEN_MAX + 48] = {0}; /* padded, so that reads past the end are safe */
    const uint8_t *p = copy;
    reader r = {.ts = (uint64_t)first, .decimal = true};
    if (len < CLOSED_END || len > SAMPLES_OPEN_MAX || samples_count(block, len) > SAMPLES_MAX)
        return 0;
    const uint32_t count = samples_count(block, len);
    memcpy(copy, block, len);
    for (uint32_t i = 0; i < count;) {
        uint32_t again = 1;
        if (p > copy + len)
            return 0;
        if (*p >= SHORT) {
            r.interval += unzigzag(*p - SHORT);
            set_decimal_scale(&r, r.scale);
            r.digits += unzigzag(p[1]);
            r.value = (double)(int64_t)r.digits / powers[r.scale];
            p += 2;
        } else if (*p >= RUN) {
            again += *p++ - RUN;
        } else {
            p = decode_long_code(&r, p);
        }
        for (; again && i < count; again--, i++) {
            r.ts += r.interval;
            ts[i] = (int64_t)r.ts;
            v[i] = r.value;
        }
    }
    return count;
}
