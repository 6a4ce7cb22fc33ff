/* sizing.h: how many blocks and hash functions a layer of a Bloom filter needs.
 *
 * Replicas must get the same result on any machine, so this uses only operations that IEEE 754 defines exactly, and no log or exp.
 */
#ifndef ND_COMMANDS_BLOOM_SIZING_H
#define ND_COMMANDS_BLOOM_SIZING_H
#include "base/nd.h"

#define BLOOM_BLOCK_BYTES_MIN 64
#define BLOOM_BLOCK_BYTES_MAX 960 /* a block and its key fit in one page */
#define BLOOM_HASHES_MAX 64
#define BLOOM_CAPACITY_MAX (1ull << 36) /* most items in one layer */

typedef struct bloom_layer {
    uint64_t capacity;
    uint32_t blocks;
    uint16_t block_bytes;
    uint16_t hashes; /* bits per item */
} bloom_layer;

/* Returns this layer's share of the filter's error rate. The shares of all layers sum to less than that rate. */
double bloom_layer_error(double error, uint32_t number);
/* Finds the smallest layer whose rate of false positives is at most `error` when it is full. Returns false if there is
 * none. */
bool bloom_layer_size(uint64_t capacity, double error, bloom_layer *out);
#endif
