/* coldpart.h: parts of series that lie in objects outside of the store: what stands for them there, and those that are in memory now. Pure.
 *
 * A part is consecutive blocks of one series (samples.h), each as {i64 time of its first sample, u16 length, bytes}. In the series a
 * reference takes the place of its first block, and says all that can be told without the part. Its end is none that a block has. The
 * bytes are in docs/internals/formats/series.md.
 */
#ifndef ND_COLDPART_H
#define ND_COLDPART_H
#include "series/aggregate.h"

#define COLD_BLOCKS_MAX 256 /* of a part */
#define COLD_PART_MAX 65536 /* bytes of a part */
#define COLD_NAME_MAX 255   /* of an object */
#define COLD_HEAD 50        /* of a reference, before the object's name */
#define COLD_REF_MAX (COLD_HEAD + COLD_NAME_MAX + 3)
#define COLD_BLOCK_HEAD 10 /* of a block in a part */

typedef struct cold_ref {
    int64_t last;           /* time of the newest sample */
    double first_v, last_v; /* values of the oldest and the newest one */
    uint64_t hash, offset;  /* of the part; where it begins in its object */
    uint32_t samples, bytes;
    uint16_t blocks;
    nd_arg object; /* its name; borrowed */
} cold_ref;

bool cold_is_ref(const uint8_t *p, uint32_t len);
cold_ref cold_ref_of(const uint8_t *p, uint32_t len);
uint32_t cold_ref_write(const cold_ref *r, uint8_t out[COLD_REF_MAX]); /* returns the length */

/* ---- parts ---- */

/* Adds a block behind `at` bytes of a part; returns where the next one begins. */
uint32_t cold_part_add(uint8_t part[COLD_PART_MAX], uint32_t at, int64_t begin, const nd_arg *block);
/* Where its blocks begin: returns how many there are; 0: it is no part. */
uint32_t cold_part_blocks(const uint8_t *part, uint32_t len, uint32_t at[COLD_BLOCKS_MAX]);
nd_arg cold_part_block(const uint8_t *part, uint32_t at, int64_t *begin);
uint64_t cold_hash(const uint8_t *part, uint32_t len);

/* ---- those in memory ---- */

#define COLD_CHAINS 4096

typedef struct cold_part { /* in its chain, and among all by use */
    struct cold_part *next, *newer, *older;
    uint64_t hash;
    uint32_t len;
    uint8_t bytes[];
} cold_part;

typedef struct cold_cache { /* begins as {0}, with its bound */
    cold_part *chains[COLD_CHAINS];
    cold_part *newest, *oldest;
    size_t bytes, bytes_max;
} cold_cache;

/* The part that the reference names, valid until another one is put; NULL: it is not here. */
const uint8_t *cold_find(cold_cache *c, const cold_ref *r);
void cold_put(cold_cache *c, const uint8_t *part, uint32_t len); /* those not used for longest make room */
void cold_free(cold_cache *c);
#endif
