/* vector.c: the types of vectors, and their distances. */
#include <math.h>
#include <string.h>

#include "search/query.h"

typedef float four __attribute__((vector_size(16)));

static inline four load_four_floats(const float *p)
{
    four v;
    memcpy(&v, p, sizeof v);
    return v;
}

/* Sums in four accumulators of four lanes, in the same order on every machine. */
static double inner_product(const float *a, const float *b, uint32_t n)
{
    four s0 = {0}, s1 = {0}, s2 = {0}, s3 = {0};
    float rest = 0;
    uint32_t i = 0;
    for (; i + 16 <= n; i += 16) {
        s0 += load_four_floats(a + i) * load_four_floats(b + i);
        s1 += load_four_floats(a + i + 4) * load_four_floats(b + i + 4);
        s2 += load_four_floats(a + i + 8) * load_four_floats(b + i + 8);
        s3 += load_four_floats(a + i + 12) * load_four_floats(b + i + 12);
    }
    for (; i < n; i++)
        rest += a[i] * b[i];
    s0 = (s0 + s1) + (s2 + s3);
    return (double)((s0[0] + s0[1]) + (s0[2] + s0[3]) + rest);
}

static double squared_distance(const float *a, const float *b, uint32_t n)
{
    four s0 = {0}, s1 = {0};
    float rest = 0;
    uint32_t i = 0;
    for (; i + 8 <= n; i += 8) {
        const four d0 = load_four_floats(a + i) - load_four_floats(b + i),
                   d1 = load_four_floats(a + i + 4) - load_four_floats(b + i + 4);
        s0 += d0 * d0;
        s1 += d1 * d1;
    }
    for (; i < n; i++)
        rest += (a[i] - b[i]) * (a[i] - b[i]);
    s0 += s1;
    return (double)((s0[0] + s0[1]) + (s0[2] + s0[3]) + rest);
}

double vector_distance(uint32_t metric, const float *a, const float *b, uint32_t n)
{
    return metric == ND_METRIC_L2 ? squared_distance(a, b, n) : 1 - inner_product(a, b, n);
}

void nd_vector_normalize(float *v, uint32_t n)
{
    const double length = sqrt(inner_product(v, v, n));
    for (uint32_t i = 0; i < n && length > 0; i++)
        v[i] = (float)(v[i] / length);
}

/* ---- types ---- */

uint32_t nd_vector_width(uint32_t type)
{
    static const uint8_t widths[] = {[ND_VECTOR_FLOAT32] = 4,  [ND_VECTOR_FLOAT64] = 8, [ND_VECTOR_FLOAT16] = 2,
                                     [ND_VECTOR_BFLOAT16] = 2, [ND_VECTOR_INT8] = 1,    [ND_VECTOR_UINT8] = 1};
    ND_ASSERT(type < sizeof widths);
    return widths[type];
}

static float half_to_float(uint32_t h)
{
    const int exponent = h >> 10 & 31, fraction = h & 1023;
    const double size = exponent == 0    ? ldexp(fraction, -24)
                        : exponent == 31 ? NAN
                                         : ldexp(fraction + 1024, exponent - 25);
    return (float)(h >> 15 ? -size : size);
}

static float bits_to_float(uint32_t bits)
{
    float f;
    memcpy(&f, &bits, sizeof f);
    return f;
}

static double double_at(const uint8_t *p)
{
    double d;
    memcpy(&d, p, sizeof d);
    return d;
}

static float read_component(uint32_t type, const uint8_t *p)
{
    float f;
    switch (type) {
    case ND_VECTOR_FLOAT64:
        return (float)double_at(p);
    case ND_VECTOR_FLOAT16:
        return half_to_float(p[0] | (uint32_t)p[1] << 8);
    case ND_VECTOR_BFLOAT16:
        return bits_to_float((uint32_t)p[0] << 16 | (uint32_t)p[1] << 24);
    case ND_VECTOR_INT8:
        return (int8_t)p[0];
    case ND_VECTOR_UINT8:
        return p[0];
    default:
        memcpy(&f, p, sizeof f);
        return f;
    }
}

bool nd_vector_read(uint32_t type, const uint8_t *p, uint32_t n, float *out)
{
    const uint64_t width = nd_vector_width(type);
    for (uint32_t i = 0; i < n; i++)
        if (!isfinite(out[i] = read_component(type, p + i * width)))
            return false;
    return true;
}

/* Rounds to the nearest BFLOAT16, which is the upper half of a float; a tie goes to the even one. */
static float round_to_bfloat16(float f)
{
    uint32_t bits;
    memcpy(&bits, &f, sizeof bits);
    return bits_to_float((bits + 0x7FFF + (bits >> 16 & 1)) & 0xFFFF0000);
}

bool vector_from_json(uint32_t type, const uint8_t *p, uint32_t n, float *out)
{
    const bool integers = type == ND_VECTOR_INT8 || type == ND_VECTOR_UINT8;
    const double least = type == ND_VECTOR_INT8 ? INT8_MIN : 0;
    for (uint32_t i = 0; i < n; i++) {
        const double d = double_at(p + i * sizeof d);
        out[i] = type == ND_VECTOR_BFLOAT16 ? round_to_bfloat16((float)d) : (float)d;
        if (!isfinite(out[i]) || (integers && (d != floor(d) || d < least || d > least + UINT8_MAX)))
            return false;
    }
    return true;
}
