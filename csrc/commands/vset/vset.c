/* vset.c: see vset.h. */
#include "commands/vset/vset.h"

#include <math.h>
#if defined(__x86_64__)
#include <smmintrin.h>
#else
#include <arm_neon.h>
#endif

#include "store/rowhash.h"

#define HEAD ((uint32_t)sizeof(vset_head))
#define STEPS 127

static_assert(sizeof(vset_head) == 24, "stored");

void vset_open(nd_cmd *c, nd_coll *h, vset_form *form)
{
    nd_place p;
    cmd_open_coll(c, 1, ND_TYPE_VECTORS, h);
    *form = (vset_form){0};
    if (h->exists && nd_coll_at(h, ND_TREE_MAIN, 0, &p))
        *form = vset_decode_member(&p.elem.val).head.form;
}

uint64_t vset_bytes_per_vector(const vset_form *form)
{
    return form->kind == VSET_FLOATS  ? 4ull * form->dimension
           : form->kind == VSET_BYTES ? form->dimension
                                      : (form->dimension + 63ull) / 64 * 8;
}

vset_member vset_decode_member(const nd_arg *value)
{
    vset_member m = {.numbers = value->ptr + HEAD};
    memcpy(&m.head, value->ptr, HEAD);
    const uint32_t before = HEAD + (uint32_t)vset_bytes_per_vector(&m.head.form);
    m.attributes = (nd_arg){value->ptr + before, value->len - before};
    return m;
}

bool vset_is_valid_value(const nd_arg *value, const vset_form *form)
{
    vset_head head;
    if (value->len < HEAD)
        return false;
    memcpy(&head, value->ptr, HEAD);
    const vset_form *f = &head.form;
    return memcmp(f, form, sizeof *form) == 0 && f->kind <= VSET_BITS && !f->spare && f->dimension &&
           f->links >= VSET_LINKS_MIN && f->links <= VSET_LINKS_MAX && f->dimension <= VSET_DIMENSIONS_MAX &&
           f->given <= VSET_DIMENSIONS_MAX && (uint64_t)f->given * f->dimension <= VSET_PROJECTED_MAX &&
           value->len >= HEAD + vset_bytes_per_vector(f) && isfinite(head.length) && isfinite(head.range) &&
           isfinite(head.size);
}

/* ---- arguments ---- */

/* Parses FP32 blob or VALUES n number…, and advances *i. */
float *vset_arg_vector(nd_cmd *c, uint32_t *i, uint32_t *n)
{
    int64_t count = 0;
    double number = 0;
    bool fits = false;
    const bool blob = *i + 1 < c->argc && cmd_is_word(cmd_arg(c, *i), "fp32");
    if (cmd_stopped(c))
        return NULL;
    if (blob) {
        count = cmd_arg(c, *i + 1)->len / 4;
        fits = cmd_arg(c, *i + 1)->len % 4 == 0;
    } else if (*i + 1 < c->argc && cmd_is_word(cmd_arg(c, *i), "values")) {
        fits = nd_parse_i64(cmd_arg(c, *i + 1)->ptr, cmd_arg(c, *i + 1)->len, &count) && count < c->argc - *i - 1;
    }
    float *v = fits && count > 0 && count <= VSET_DIMENSIONS_MAX ? malloc((size_t)count * sizeof *v) : NULL;
    if (v && blob)
        memcpy(v, cmd_arg(c, *i + 1)->ptr, (size_t)count * 4);
    for (uint32_t k = 0; v && k < count; k++) {
        if (!blob) {
            fits &= cmd_parse_double(cmd_arg(c, *i + 2 + k), &number);
            v[k] = (float)number;
        }
        fits &= isfinite(v[k]) && fabsf(v[k]) < 1e18f;
    }
    if (!v || !fits) {
        free(v);
        cmd_error(c, ERR_VECTOR);
        return NULL;
    }
    *i += 2 + (blob ? 0 : (uint32_t)count);
    *n = (uint32_t)count;
    return v;
}

/* ---- writing ---- */

static float euclidean_norm(const float *v, uint32_t n)
{
    double sum = 0;
    for (uint32_t i = 0; i < n; i++)
        sum += (double)v[i] * v[i];
    return (float)sqrt(sum);
}

static void quantize_to_bytes(vset_head *head, const float *v, int8_t *out)
{
    const uint32_t n = head->form.dimension;
    float most = 0;
    int64_t sum = 0;
    for (uint32_t i = 0; i < n; i++)
        most = fabsf(v[i]) > most ? fabsf(v[i]) : most;
    for (uint32_t i = 0; i < n && most > 0; i++) {
        out[i] = (int8_t)lrintf(v[i] / most * STEPS);
        sum += out[i] * out[i];
    }
    head->range = most;
    head->size = (float)sqrt((double)sum);
}

static void quantize_to_bits(const float *v, uint32_t n, uint8_t *out)
{
    for (uint32_t i = 0; i < n; i++)
        out[i / 8] |= (uint8_t)((v[i] > 0) << i % 8);
}

nd_arg vset_encode_member(const vset_form *form, const float *v, const nd_arg *attributes)
{
    const uint32_t n = form->dimension, bytes = (uint32_t)vset_bytes_per_vector(form),
                   len = HEAD + bytes + attributes->len;
    uint8_t *value = calloc(1, len);
    float *unit = malloc(n * sizeof *unit);
    vset_head head = {.form = *form, .length = euclidean_norm(v, n)};
    ND_ASSERT(value && unit);
    for (uint32_t i = 0; i < n; i++)
        unit[i] = head.length > 0 ? v[i] / head.length : 0;
    if (form->kind == VSET_FLOATS) {
        memcpy(value + HEAD, unit, bytes);
        head.size = head.length > 0 ? 1 : 0;
    } else if (form->kind == VSET_BYTES) {
        quantize_to_bytes(&head, unit, (int8_t *)value + HEAD);
    } else {
        quantize_to_bits(unit, n, value + HEAD);
    }
    memcpy(value, &head, HEAD);
    if (attributes->len)
        memcpy(value + HEAD + bytes, attributes->ptr, attributes->len);
    free(unit);
    return (nd_arg){value, len};
}

float vset_component(const vset_member *m, uint32_t i)
{
    float v;
    if (m->head.form.kind == VSET_BITS)
        return m->numbers[i / 8] >> i % 8 & 1 ? 1 : -1;
    if (m->head.form.kind == VSET_BYTES)
        return (float)(int8_t)m->numbers[i] * m->head.range / STEPS;
    memcpy(&v, m->numbers + 4ull * i, 4);
    return v;
}

/* Random signs preserve distances as well as Gaussian entries do (Achlioptas, "Database-friendly random projections",
 * 2003). */
void vset_project(const vset_form *form, const float *v, float *out)
{
    for (uint32_t o = 0; o < form->dimension; o++) {
        double sum = 0;
        uint64_t signs = 0;
        for (uint32_t i = 0; i < form->given; i++, signs >>= 1) {
            if (i % 64 == 0)
                signs = nd_mix64((uint64_t)o << 32 | (i / 64 + 1));
            sum += signs & 1 ? (double)v[i] : -(double)v[i];
        }
        out[o] = (float)(sum / sqrt(form->dimension));
    }
}

/* ---- comparing ---- */

vset_target vset_make_search_target(const vset_form *form, float *v)
{
    vset_target t = {.form = *form, .v = v};
    const float length = euclidean_norm(v, form->dimension);
    for (uint32_t i = 0; i < form->dimension && length > 0; i++)
        v[i] /= length;
    if (form->kind == VSET_BITS) {
        t.bits = calloc(1, vset_bytes_per_vector(form));
        ND_ASSERT(t.bits);
        quantize_to_bits(v, form->dimension, t.bits);
    }
    return t;
}

void vset_target_free(vset_target *t)
{
    free(t->v);
    free(t->bits);
}

typedef float four_floats __attribute__((vector_size(16)));

static four_floats load_four_floats(const void *p)
{
    four_floats four;
    memcpy(&four, p, sizeof four);
    return four;
}

static four_floats load_four_components(const vset_member *m, uint32_t i)
{
    int32_t four;
    if (m->head.form.kind == VSET_FLOATS)
        return load_four_floats(m->numbers + 4ull * i);
    memcpy(&four, m->numbers + i, 4);
#if defined(__x86_64__)
    return _mm_cvtepi32_ps(_mm_cvtepi8_epi32(_mm_cvtsi32_si128(four)));
#else
    return vcvtq_f32_s32(vmovl_s16(vget_low_s16(vmovl_s8(vcreate_s8((uint32_t)four)))));
#endif
}

static double inner_product(const float *v, const vset_member *m)
{
    const uint32_t n = m->head.form.dimension;
    four_floats a = {0}, b = {0};
    uint32_t i = 0;
    for (; i + 8 <= n; i += 8) {
        a += load_four_floats(v + i) * load_four_components(m, i);
        b += load_four_floats(v + i + 4) * load_four_components(m, i + 4);
    }
    const four_floats lane = a + b;
    double sum = ((double)lane[0] + lane[1]) + ((double)lane[2] + lane[3]);
    for (; i < n; i++)
        sum += (double)v[i] * (m->head.form.kind == VSET_BYTES ? (float)(int8_t)m->numbers[i] : vset_component(m, i));
    return sum;
}

double vset_similarity(const vset_target *t, const vset_member *m)
{
    if (t->form.kind == VSET_BITS) {
        uint64_t a, b, apart = 0;
        for (uint32_t i = 0; i < vset_bytes_per_vector(&t->form); i += 8) {
            memcpy(&a, t->bits + i, 8);
            memcpy(&b, m->numbers + i, 8);
            apart += (uint64_t)__builtin_popcountll(a ^ b);
        }
        return 1 - (double)apart / t->form.dimension;
    }
    const double cosine = m->head.size > 0 ? inner_product(t->v, m) / m->head.size : 0;
    return cosine >= 1 ? 1 : cosine <= -1 ? 0 : (1 + cosine) / 2;
}
