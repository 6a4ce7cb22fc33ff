/* codes.h: quantized vectors, one byte per component, with which an HNSW graph compares distances.
 *
 * A code encodes the offset from the mean of all vectors, so what they have in common takes no bits. Distances between
 * codes give only an approximate order: callers fetch a few extra candidates and compare their exact vectors. If a byte
 * is not precise enough, the vectors are stored in full.
 */
#ifndef ND_CODES_H
#define ND_CODES_H
#include <stdint.h>

#define CODES_SHORT_MIN 64 /* fewest dimensions for which one byte per component is precise enough */

typedef struct codes {
    uint32_t dimension, metric;
    uint32_t size; /* bytes of one code */
    bool whole;    /* codes are the full vectors */
    float *mean;   /* the mean of all vectors */
    int32_t (*inner)(const int8_t *a, const int8_t *b, uint32_t n);
} codes;

/* Trains on `sample`, n concatenated vectors, which also decide whether one byte is precise enough. */
void codes_train(codes *c, uint32_t metric, uint32_t dimension, const float *sample, uint32_t n);
/* Restores a quantizer from its `whole` and `mean`. Saved graphs hold codes: docs/internals/formats/hnsw.md. */
void codes_restore(codes *c, uint32_t metric, uint32_t dimension, bool whole, const void *mean);
void quantizer_free(codes *c);
/* Whether the metric is the cosine and the vector has no direction. All such vectors have the same code. */
bool codes_is_zero(const codes *c, const float *v);
void codes_quantize(const codes *c, const float *v, uint8_t *out);
float codes_distance(const codes *c, const uint8_t *a, const uint8_t *b);
#endif
