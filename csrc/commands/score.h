/* score.h: scores of sorted sets as eight bytes that sort as the numbers do (docs/internals/formats/collections.md). Never NaN. */
#ifndef ND_SCORE_H
#define ND_SCORE_H
#include <string.h>

#include "base/nd.h"

#define SCORE_BYTES 8

static inline void score_encode(uint8_t to[SCORE_BYTES], double score)
{
    uint64_t bits;
    score = score == 0 ? 0 : score; /* minus zero must sort like zero */
    memcpy(&bits, &score, 8);
    bits = __builtin_bswap64(bits >> 63 ? ~bits : bits | 1ull << 63);
    memcpy(to, &bits, 8);
}

static inline double score_decode(const uint8_t *from)
{
    uint64_t bits;
    double score;
    memcpy(&bits, from, 8);
    bits = __builtin_bswap64(bits);
    bits = bits >> 63 ? bits & ~(1ull << 63) : ~bits;
    memcpy(&score, &bits, 8);
    return score;
}
#endif
