/* filter.h: a blocked Bloom filter over the 64-bit hashes of keys. Each key has five bits in one cache line.
 *
 * It wrongly says "maybe" for 0.2 % of absent keys at 16 bits per key, 1.1 % at 10, and 3 % at 7.5. Two threads may add at once.
 */
#ifndef ND_FILTER_H
#define ND_FILTER_H
#include <stdatomic.h>

#include "store/rowhash.h"

#define ND_FILTER_BLOCK_BYTES 64
#define ND_FILTER_BLOCK_BITS 512
#define ND_FILTER_PROBES 5

typedef struct nd_filter {
    uint64_t blocks;       /* at most 2^32 */
    _Atomic uint64_t keys; /* number of added keys that set a new bit */
    alignas(ND_FILTER_BLOCK_BYTES) _Atomic uint64_t word[];
} nd_filter;

static inline uint64_t nd_filter_bytes(uint64_t blocks) { return sizeof(nd_filter) + blocks * ND_FILTER_BLOCK_BYTES; }

/* Allocates an empty filter, which the caller frees. Returns NULL if there is no memory. */
static inline nd_filter *nd_filter_new(uint64_t blocks)
{
    nd_filter *f = aligned_alloc(ND_FILTER_BLOCK_BYTES, nd_filter_bytes(blocks));
    if (f) {
        memset(f, 0, nd_filter_bytes(blocks));
        f->blocks = blocks;
    }
    return f;
}

static inline _Atomic uint64_t *nd_filter_block(nd_filter *f, uint64_t hash)
{
    return f->word + ((hash >> 32) * f->blocks >> 32) * (ND_FILTER_BLOCK_BITS / 64);
}

static inline bool nd_filter_may_have(nd_filter *f, uint64_t hash)
{
    _Atomic uint64_t *block = nd_filter_block(f, hash);
    uint64_t bits = nd_mix64(hash), all = 1;
    for (int i = 0; i < ND_FILTER_PROBES; i++, bits /= ND_FILTER_BLOCK_BITS)
        all &= atomic_load_explicit(&block[bits % ND_FILTER_BLOCK_BITS / 64], memory_order_relaxed) >> bits % 64;
    return all;
}

static inline void nd_filter_add(nd_filter *f, uint64_t hash)
{
    if (nd_filter_may_have(f, hash))
        return;
    _Atomic uint64_t *block = nd_filter_block(f, hash);
    uint64_t bits = nd_mix64(hash);
    for (int i = 0; i < ND_FILTER_PROBES; i++, bits /= ND_FILTER_BLOCK_BITS)
        atomic_fetch_or_explicit(&block[bits % ND_FILTER_BLOCK_BITS / 64], 1ull << bits % 64, memory_order_relaxed);
    atomic_fetch_add_explicit(&f->keys, 1, memory_order_relaxed);
}

/* The same as a callback. */
static inline void nd_filter_add_hash(void *filter, uint64_t hash) { nd_filter_add(filter, hash); }
#endif
