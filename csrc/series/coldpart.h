/* coldpart.h: archived parts of series: their references in the store, and their cache in memory. Pure.
 *
 * A part is consecutive blocks of one series (samples.h), each as {i64 time of its first sample, u16 length, bytes}. In
 * the series a reference takes the place of its first block, and summarizes the part. Its trailer differs from that of
 * any block. The bytes are in docs/internals/formats/series.md.
 */
#ifndef ND_COLDPART_H
#define ND_COLDPART_H
#include "series/aggregate.h"

#define COLD_BLOCKS_MAX 256 /* most blocks in a part */
#define COLD_PART_MAX 65536 /* bytes of a part */
#define COLD_NAME_MAX 255   /* longest object name */
#define COLD_HEAD 50        /* bytes of a reference before the object's name */
#define COLD_REF_MAX (COLD_HEAD + COLD_NAME_MAX + 3)
#define COLD_BLOCK_HEAD 10 /* header bytes of a block in a part */

typedef struct cold_ref {
    int64_t last;           /* time of the newest sample */
    double first_v, last_v; /* values of the oldest and the newest sample */
    uint64_t hash, offset;  /* the part's hash, and its offset in the object */
    uint32_t samples, bytes;
    uint16_t blocks;
    nd_arg object; /* the object's name; borrowed */
} cold_ref;

bool cold_is_archive_ref(const uint8_t *p, uint32_t len);
cold_ref cold_ref_decode(const uint8_t *p, uint32_t len);
uint32_t cold_ref_write(const cold_ref *r, uint8_t out[COLD_REF_MAX]); /* returns the length */

/* ---- parts ---- */

/* Appends a block at offset `at` of a part, and returns the new end. */
uint32_t cold_part_add(uint8_t part[COLD_PART_MAX], uint32_t at, int64_t begin, const nd_arg *block);
/* Finds the offsets of a part's blocks. Returns their number, or 0 if the part is malformed. */
uint32_t cold_part_find_block_offsets(const uint8_t *part, uint32_t len, uint32_t at[COLD_BLOCKS_MAX]);
nd_arg cold_part_block(const uint8_t *part, uint32_t at, int64_t *begin);
uint64_t cold_part_checksum(const uint8_t *part, uint32_t len);

/* ---- the cache ---- */

#define COLD_CHAINS 4096

typedef struct cold_part { /* linked in its hash chain and in the LRU list */
    struct cold_part *next, *newer, *older;
    uint64_t hash;
    uint32_t len;
    uint8_t bytes[];
} cold_part;

typedef struct cold_cache { /* initialize to zero, except for the size limit */
    cold_part *chains[COLD_CHAINS];
    cold_part *newest, *oldest;
    size_t bytes, bytes_max;
} cold_cache;

/* Returns the referenced part, or NULL if it is not cached. It is valid until the next cold_cache_put. */
const uint8_t *cold_cache_find(cold_cache *c, const cold_ref *r);
void cold_cache_put(cold_cache *c, const uint8_t *part, uint32_t len); /* evicts the least recently used parts */
void cold_cache_free(cold_cache *c);
#endif
