/* bloom.h: a scalable Bloom filter as the elements of one sorted tree (coll.h).
 *
 * A filter is a list of layers. Items go into the last layer, and a new one is added when that is full. Each layer is divided into
 * blocks that fit a page, and all bits of an item lie in one block. A lookup therefore reads one page per layer, and an addition
 * changes one block and the header, whatever the filter's size.
 *
 * A block is stored from its first item on. It is a list of its items' 64-bit fingerprints until that would be as large as its bitmap.
 * So reserving capacity costs nothing, and no command stores much more than its arguments.
 *
 * The bytes are in docs/internals/formats/collections.md. Hashes and sizes are part of the apply level.
 */
#ifndef ND_COMMANDS_BLOOM_BLOOM_H
#define ND_COMMANDS_BLOOM_BLOOM_H
#include "commands/bloom/sizing.h"
#include "commands/typed.h"

#define BLOOM_LAYERS_MAX 1024
#define BLOOM_EXPANSION_MAX 32768
#define BLOOM_ERROR_MIN 1e-15

typedef struct bloom_header { /* stored up to the end of its last layer */
    double error;             /* the rate of false positives that all layers together stay below */
    uint64_t items;
    uint32_t expansion; /* capacity ratio of each layer to the previous one; 0 = the filter does not grow */
    uint32_t layers_n;
    bloom_layer layers[BLOOM_LAYERS_MAX];
} bloom_header;

typedef struct bloom {
    nd_coll h;
    bloom_header header;
} bloom;

/* Opens the filter at key argv[i]. Returns false if it is missing, or after an error reply. */
bool bloom_open(nd_cmd *c, uint32_t i, bloom *b);
/* Creates a new filter's first layer, which bloom_save stores. Returns false if the capacity is impossible at that
 * error rate. */
bool bloom_init(bloom *b, double error, uint64_t capacity, uint32_t expansion);
/* Stores the header, after the filter was created or got items. */
void bloom_save(bloom *b);
uint64_t bloom_capacity(const bloom *b);

bool bloom_has(bloom *b, const nd_arg *item);
typedef enum bloom_added { BLOOM_PRESENT, BLOOM_ADDED, BLOOM_FULL } bloom_added;
bloom_added bloom_add(bloom *b, const nd_arg *item);

/* ---- serialization, for BF.SCANDUMP and DUMP ---- */

/* Returns the serialized header, which points into the filter. */
nd_arg bloom_header_bytes(const bloom_header *header);
/* Parses a serialized header. Returns false if it is invalid. */
bool bloom_header_parse(const nd_arg *bytes, bloom_header *header);
/* Appends the blocks from this position on, 0 being the first, until `to` has bytes_max. Returns the position after the last block
 * written, or 0 if none was left. */
uint64_t bloom_blocks_write(bloom *b, uint64_t position, size_t bytes_max, nd_reply *to);
/* Whether the bytes are blocks of a filter with this header, in order. */
bool bloom_blocks_valid(const bloom_header *header, const nd_arg *bytes);
/* Stores valid blocks. */
void bloom_blocks_load(bloom *b, const nd_arg *bytes);
#endif
