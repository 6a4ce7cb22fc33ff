/* codes.c: see codes.h. */
#include "search/codes.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>
#if defined(__x86_64__)
#include <immintrin.h>
#else
#include <arm_neon.h>
#endif

#include "search/query.h"

#define STEPS 127.0f  /* quantization steps on each side of zero */
#define TRIES 8       /* vectors of the sample whose neighbours are compared */
#define NEIGHBOURS 10 /* nearest neighbours compared for each sampled vector */
#define MISSED_MAX 4  /* most true neighbours, over all tries, that the codes may rank outside the top 2 * NEIGHBOURS */
#define BLOCK 32      /* components processed together */

typedef struct code { /* a quantized vector */
    float bias, scale;
    int8_t number[];
} code;

#if defined(__x86_64__)
/* Inner product of bytes. It multiplies |a| by b with both signs, so the sum of two products stays below 32768. */
static int32_t inner_product_sse(const int8_t *a, const int8_t *b, uint32_t n)
{
    const __m128i ones = _mm_set1_epi16(1);
    __m128i sum = _mm_setzero_si128();
    for (uint32_t i = 0; i < n; i += 16) {
        const __m128i x = _mm_loadu_si128((const __m128i *)(a + i)), y = _mm_loadu_si128((const __m128i *)(b + i));
        const __m128i pairs = _mm_maddubs_epi16(_mm_abs_epi8(x), _mm_sign_epi8(y, x));
        sum = _mm_add_epi32(sum, _mm_madd_epi16(pairs, ones));
    }
    sum = _mm_add_epi32(sum, _mm_shuffle_epi32(sum, 0x4E));
    return _mm_cvtsi128_si32(_mm_add_epi32(sum, _mm_shuffle_epi32(sum, 0xB1)));
}

__attribute__((target("avx2"))) static int32_t inner_avx2(const int8_t *a, const int8_t *b, uint32_t n)
{
    const __m256i ones = _mm256_set1_epi16(1);
    __m256i sum = _mm256_setzero_si256();
    for (uint32_t i = 0; i < n; i += 32) {
        const __m256i x = _mm256_loadu_si256((const __m256i *)(a + i));
        const __m256i y = _mm256_loadu_si256((const __m256i *)(b + i));
        const __m256i pairs = _mm256_maddubs_epi16(_mm256_abs_epi8(x), _mm256_sign_epi8(y, x));
        sum = _mm256_add_epi32(sum, _mm256_madd_epi16(pairs, ones));
    }
    __m128i half = _mm_add_epi32(_mm256_castsi256_si128(sum), _mm256_extracti128_si256(sum, 1));
    half = _mm_add_epi32(half, _mm_shuffle_epi32(half, 0x4E));
    return _mm_cvtsi128_si32(_mm_add_epi32(half, _mm_shuffle_epi32(half, 0xB1)));
}

static void select_inner_product(codes *c)
{
    c->inner = __builtin_cpu_supports("avx2") ? inner_avx2 : inner_product_sse;
}
#else
/* Inner product of bytes. The sum of two products stays below 32768. */
static int32_t inner_product_neon(const int8_t *a, const int8_t *b, uint32_t n)
{
    int32x4_t sum = vdupq_n_s32(0);
    for (uint32_t i = 0; i < n; i += 16) {
        const int8x16_t x = vld1q_s8(a + i), y = vld1q_s8(b + i);
        sum = vpadalq_s16(sum, vmlal_high_s8(vmull_s8(vget_low_s8(x), vget_low_s8(y)), x, y));
    }
    return vaddvq_s32(sum);
}

static void select_inner_product(codes *c) { c->inner = inner_product_neon; }
#endif

static uint32_t padded_dimension(const codes *c) { return (c->dimension + BLOCK - 1) / BLOCK * BLOCK; }

/* The squared distance between equal vectors is exactly 0. */
float codes_distance(const codes *c, const uint8_t *a, const uint8_t *b)
{
    if (c->whole)
        return (float)vector_distance(c->metric, (const float *)(const void *)a, (const float *)(const void *)b,
                                      c->dimension);
    const code *x = (const code *)(const void *)a, *y = (const code *)(const void *)b;
    return x->bias + y->bias - x->scale * y->scale * (float)c->inner(x->number, y->number, padded_dimension(c));
}

bool codes_is_zero(const codes *c, const float *v)
{
    return c->metric == ND_METRIC_COSINE && vector_distance(ND_METRIC_IP, v, v, c->dimension) == 1;
}

/* The cosine metric uses squared distances, which order unit vectors in the same way. A zero vector is at squared
 * distance 1 from all others, but counts as orthogonal (distance 2), so it gets a bias. */
void codes_quantize(const codes *c, const float *v, uint8_t *out)
{
    const bool zero = codes_is_zero(c, v);
    memset(out, 0, c->size);
    if (c->whole) {
        memcpy(out, v, zero ? 0 : c->size);
        return;
    }
    code *to = (code *)(void *)out;
    float most = 0, aside = 0;
    to->bias = zero;
    for (uint32_t i = 0; i < c->dimension; i++) {
        const float step = (zero ? 0 : v[i]) - c->mean[i];
        most = fabsf(step) > most ? fabsf(step) : most;
        aside += step * c->mean[i];
    }
    if (!(most > 1e-30f && most < 1e30f))
        return;
    for (uint32_t i = 0; i < c->dimension; i++)
        to->number[i] = (int8_t)lrintf(((zero ? 0 : v[i]) - c->mean[i]) * (STEPS / most));
    to->scale = most / STEPS;
    if (c->metric == ND_METRIC_IP) {
        to->bias = -aside;
        return;
    }
    to->scale *= (float)M_SQRT2;
    to->bias += to->scale * to->scale * (float)c->inner(to->number, to->number, padded_dimension(c)) / 2;
}

/* ---- whether a byte is enough ---- */

typedef struct distance_pair {
    double exact;
    float coded;
} distance_pair;

static int compare_exact_distances(const void *a, const void *b)
{
    const distance_pair *x = a, *y = b;
    return (x->exact > y->exact) - (x->exact < y->exact);
}

/* Counts the true nearest neighbours that the quantized distances do not rank near the top. */
static uint32_t count_missed_neighbours(distance_pair *all, uint32_t n)
{
    uint32_t gone = 0;
    qsort(all, n, sizeof *all, compare_exact_distances);
    for (uint32_t i = 0; i < NEIGHBOURS && i < n; i++) {
        uint32_t nearer = 0;
        for (uint32_t k = 0; k < n; k++)
            nearer += all[k].coded < all[i].coded;
        gone += nearer >= 2 * NEIGHBOURS;
    }
    return gone;
}

static bool is_precise_enough(const codes *c, const float *sample, uint32_t n)
{
    uint8_t *copies = malloc((uint64_t)n * c->size);
    distance_pair *all = malloc(n * sizeof *all);
    uint32_t gone = 0;
    ND_ASSERT(copies && all);
    for (uint32_t i = 0; i < n; i++)
        codes_quantize(c, sample + (uint64_t)i * c->dimension, copies + (uint64_t)i * c->size);
    for (uint32_t t = 0; t < TRIES && t < n; t++) {
        const uint64_t of = (uint64_t)t * n / TRIES;
        for (uint32_t i = 0; i < n; i++) {
            all[i].exact = vector_distance(c->metric, sample + of * c->dimension, sample + (uint64_t)i * c->dimension,
                                           c->dimension);
            all[i].coded = codes_distance(c, copies + of * c->size, copies + (uint64_t)i * c->size);
        }
        gone += count_missed_neighbours(all, n);
    }
    free(copies);
    free(all);
    return gone <= MISSED_MAX;
}

static void disable_quantization(codes *c)
{
    c->whole = true;
    c->size = c->dimension * (uint32_t)sizeof(float);
}

static void init_quantizer(codes *c, uint32_t metric, uint32_t dimension)
{
    *c = (codes){.dimension = dimension, .metric = metric};
    select_inner_product(c);
    c->size = (uint32_t)sizeof(code) + padded_dimension(c);
    c->mean = calloc(dimension, sizeof(float));
    ND_ASSERT(c->mean);
}

void codes_train(codes *c, uint32_t metric, uint32_t dimension, const float *sample, uint32_t n)
{
    init_quantizer(c, metric, dimension);
    for (uint32_t i = 0; i < n; i++)
        for (uint32_t k = 0; k < dimension; k++)
            c->mean[k] += sample[(uint64_t)i * dimension + k] / (float)n;
    if (dimension < CODES_SHORT_MIN || !is_precise_enough(c, sample, n))
        disable_quantization(c);
}

void codes_restore(codes *c, uint32_t metric, uint32_t dimension, bool whole, const void *mean)
{
    init_quantizer(c, metric, dimension);
    memcpy(c->mean, mean, dimension * sizeof(float));
    if (whole)
        disable_quantization(c);
}

void quantizer_free(codes *c) { free(c->mean); }
