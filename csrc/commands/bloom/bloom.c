/* bloom.c: see bloom.h. */
#include "commands/bloom/bloom.h"

#include "base/hash.h"

#define KEY_BYTES 6                 /* a block's key is its position, big-endian */
#define RECORD_HEAD (KEY_BYTES + 2) /* header of a serialized block: its key and its value's length */
#define FINGERPRINT_BYTES 8
#define HEADER_FIXED_BYTES offsetof(bloom_header, layers)
#define GOLDEN 0x9e3779b97f4a7c15ull

/* The header's key sorts before the keys of all blocks. */
static const nd_arg header_key = {(const uint8_t *)"", 1};

/* ---- where an item's bits are ---- */

typedef struct item_hash { /* the two hashes of an item */
    uint64_t place, print;
} item_hash;

typedef struct probe { /* an item's block and fingerprint in one layer */
    uint8_t key[KEY_BYTES];
    uint64_t fingerprint;
} probe;

static item_hash hash_item(const nd_arg *item)
{
    static const nd_sip for_place = {1, 2}, for_print = {3, 4};
    return (item_hash){nd_sip13(&for_place, item->ptr, item->len), nd_sip13(&for_print, item->ptr, item->len)};
}

/* Returns the n-th number of the SplitMix64 sequence that starts at the seed. */
static uint64_t splitmix64(uint64_t seed, uint64_t n)
{
    uint64_t x = seed + (n + 1) * GOLDEN;
    x = (x ^ x >> 30) * 0xbf58476d1ce4e5b9ull;
    x = (x ^ x >> 27) * 0x94d049bb133111ebull;
    return x ^ x >> 31;
}

/* Encodes a block's position: its layer's number times 2^32, plus its index in the layer. */
static void encode_block_key(uint8_t key[KEY_BYTES], uint64_t position)
{
    const uint64_t sorted = __builtin_bswap64(position << 16);
    memcpy(key, &sorted, KEY_BYTES);
}

static uint64_t decode_block_key(const uint8_t key[KEY_BYTES])
{
    uint64_t sorted = 0;
    memcpy(&sorted, key, KEY_BYTES);
    return __builtin_bswap64(sorted) >> 16;
}

static probe locate_in_layer(const bloom *b, item_hash item, uint32_t layer)
{
    probe p = {.fingerprint = splitmix64(item.print, layer)};
    encode_block_key(p.key, (uint64_t)layer << 32 | splitmix64(item.place, layer) % b->header.layers[layer].blocks);
    return p;
}

static uint32_t nth_bit_index(const bloom_layer *layer, uint64_t fingerprint, uint32_t n)
{
    return (uint32_t)((splitmix64(fingerprint, n) >> 32) * (8u * layer->block_bytes) >> 32);
}

/* ---- blocks ---- */

static bool is_bitmap(const bloom_layer *layer, uint32_t bytes) { return bytes >= layer->block_bytes; }

static bool block_has_fingerprint(const bloom_layer *layer, const nd_arg *block, uint64_t fingerprint)
{
    if (!is_bitmap(layer, block->len)) {
        for (uint32_t at = 0; at + FINGERPRINT_BYTES <= block->len; at += FINGERPRINT_BYTES)
            if (nd_load64(block->ptr + at) == fingerprint)
                return true;
        return false;
    }
    for (uint32_t n = 0; n < layer->hashes; n++) {
        const uint32_t bit = nth_bit_index(layer, fingerprint, n);
        if (!(block->ptr[bit / 8] >> bit % 8 & 1))
            return false;
    }
    return true;
}

static void set_bits(const bloom_layer *layer, uint8_t *bitmap, uint64_t fingerprint)
{
    for (uint32_t n = 0; n < layer->hashes; n++) {
        const uint32_t bit = nth_bit_index(layer, fingerprint, n);
        bitmap[bit / 8] |= (uint8_t)(1u << bit % 8);
    }
}

static void layer_add(bloom *b, item_hash item, uint32_t number)
{
    const bloom_layer *layer = &b->header.layers[number];
    const probe p = locate_in_layer(b, item, number);
    const nd_arg key = {p.key, KEY_BYTES}, fingerprint = {(const uint8_t *)&p.fingerprint, FINGERPRINT_BYTES};
    uint8_t bitmap[BLOOM_BLOCK_BYTES_MAX] = {0};
    nd_place place;
    if (!nd_coll_find(&b->h, ND_TREE_MAIN, &key, &place)) {
        nd_coll_put(&b->h, &place, &key, &fingerprint);
        return;
    }
    const nd_arg block = place.elem.val;
    if (is_bitmap(layer, block.len)) {
        memcpy(bitmap, block.ptr, layer->block_bytes);
        set_bits(layer, bitmap, p.fingerprint);
        nd_coll_overwrite_value_prefix(&b->h, &place, bitmap, layer->block_bytes);
    } else if (is_bitmap(layer, block.len + FINGERPRINT_BYTES)) {
        for (uint32_t at = 0; at + FINGERPRINT_BYTES <= block.len; at += FINGERPRINT_BYTES)
            set_bits(layer, bitmap, nd_load64(block.ptr + at));
        set_bits(layer, bitmap, p.fingerprint);
        nd_coll_put(&b->h, &place, &key, &(nd_arg){bitmap, layer->block_bytes});
    } else {
        nd_coll_replace_value_suffix(&b->h, &place, 0, fingerprint.ptr, fingerprint.len);
    }
}

/* ---- the filter ---- */

bool bloom_open(nd_cmd *c, uint32_t i, bloom *b)
{
    nd_place p;
    cmd_open_coll(c, i, ND_TYPE_BLOOM, &b->h);
    if (cmd_stopped(c) || !b->h.exists)
        return false;
    if (!nd_coll_find(&b->h, ND_TREE_MAIN, &header_key, &p) || !bloom_header_parse(&p.elem.val, &b->header))
        cmd_refuse(c, "ERR this Bloom filter is damaged");
    return !cmd_stopped(c);
}

static bool add_layer(bloom_header *header, uint64_t capacity)
{
    const uint32_t number = header->layers_n;
    if (number == BLOOM_LAYERS_MAX ||
        !bloom_layer_size(capacity, bloom_layer_error(header->error, number), &header->layers[number]))
        return false;
    header->layers_n++;
    return true;
}

bool bloom_init(bloom *b, double error, uint64_t capacity, uint32_t expansion)
{
    b->header.error = error;
    b->header.items = 0;
    b->header.expansion = expansion;
    b->header.layers_n = 0;
    return add_layer(&b->header, capacity);
}

void bloom_save(bloom *b)
{
    const nd_arg bytes = bloom_header_bytes(&b->header);
    nd_place p;
    if (nd_coll_find(&b->h, ND_TREE_MAIN, &header_key, &p) && p.elem.val.len == bytes.len)
        nd_coll_overwrite_value_prefix(&b->h, &p, bytes.ptr, HEADER_FIXED_BYTES);
    else
        nd_coll_put(&b->h, &p, &header_key, &bytes);
}

static uint64_t total_capacity(const bloom_header *header)
{
    uint64_t capacity = 0;
    for (uint32_t i = 0; i < header->layers_n; i++)
        capacity += header->layers[i].capacity;
    return capacity;
}

uint64_t bloom_capacity(const bloom *b) { return total_capacity(&b->header); }

/* Checks the last layer first, because it has the most items. */
static bool any_layer_contains(bloom *b, item_hash item)
{
    nd_place place;
    for (uint32_t layer = b->header.layers_n; layer-- > 0;) {
        const probe p = locate_in_layer(b, item, layer);
        if (nd_coll_find(&b->h, ND_TREE_MAIN, &(nd_arg){p.key, KEY_BYTES}, &place) &&
            block_has_fingerprint(&b->header.layers[layer], &place.elem.val, p.fingerprint))
            return true;
    }
    return false;
}

bool bloom_has(bloom *b, const nd_arg *item) { return any_layer_contains(b, hash_item(item)); }

bloom_added bloom_add(bloom *b, const nd_arg *item)
{
    bloom_header *header = &b->header;
    const item_hash hashes = hash_item(item);
    if (any_layer_contains(b, hashes))
        return BLOOM_PRESENT;
    if (header->items >= total_capacity(header)) {
        const uint64_t next = header->layers[header->layers_n - 1].capacity * header->expansion;
        if (next == 0 || !add_layer(header, next < BLOOM_CAPACITY_MAX ? next : BLOOM_CAPACITY_MAX))
            return BLOOM_FULL;
    }
    layer_add(b, hashes, header->layers_n - 1);
    header->items++;
    return BLOOM_ADDED;
}

/* ---- serialization ---- */

nd_arg bloom_header_bytes(const bloom_header *header)
{
    return (nd_arg){(const uint8_t *)header, (uint32_t)(HEADER_FIXED_BYTES + header->layers_n * sizeof(bloom_layer))};
}

static bool layer_is_valid(const bloom_layer *layer)
{
    return layer->capacity >= 1 && layer->capacity <= BLOOM_CAPACITY_MAX && layer->blocks >= 1 && layer->hashes >= 1 &&
           layer->hashes <= BLOOM_HASHES_MAX && layer->block_bytes >= BLOOM_BLOCK_BYTES_MIN &&
           layer->block_bytes <= BLOOM_BLOCK_BYTES_MAX && layer->block_bytes % FINGERPRINT_BYTES == 0;
}

bool bloom_header_parse(const nd_arg *bytes, bloom_header *header)
{
    if (bytes->len <= HEADER_FIXED_BYTES || bytes->len > sizeof *header)
        return false;
    memcpy(header, bytes->ptr, bytes->len);
    if (header->layers_n > BLOOM_LAYERS_MAX || bloom_header_bytes(header).len != bytes->len)
        return false;
    for (uint32_t i = 0; i < header->layers_n; i++)
        if (!layer_is_valid(&header->layers[i]))
            return false;
    return header->error >= BLOOM_ERROR_MIN && header->error < 1 && header->expansion <= BLOOM_EXPANSION_MAX &&
           header->items <= total_capacity(header);
}

uint64_t bloom_blocks_write(bloom *b, uint64_t position, size_t bytes_max, nd_reply *to)
{
    uint8_t key[KEY_BYTES];
    uint64_t next = 0;
    nd_place first;
    nd_walker w;
    nd_elem e;
    if (position >> 32 >= b->header.layers_n)
        return 0;
    const uint64_t elements = nd_coll_count(&b->h);
    encode_block_key(key, position);
    nd_coll_find(&b->h, ND_TREE_MAIN, &(nd_arg){key, KEY_BYTES}, &first);
    nd_walker_begin(&w, &b->h, ND_TREE_MAIN, first.rank, first.rank < elements ? elements - first.rank : 0, false);
    while (to->len < bytes_max && nd_walker_next(&w, &e)) {
        if (e.key.len != KEY_BYTES)
            continue;
        const uint16_t len = (uint16_t)e.val.len;
        nd_reply_raw(to, e.key.ptr, KEY_BYTES);
        nd_reply_raw(to, &len, sizeof len);
        nd_reply_raw(to, e.val.ptr, e.val.len);
        next = decode_block_key(e.key.ptr) + 1;
    }
    nd_walker_end(&w);
    return next;
}

/* Reads the serialized block at *at. Returns false at the end of the input, or if the block is truncated. */
static bool next_record(const nd_arg *bytes, uint32_t *at, nd_elem *e)
{
    uint16_t len;
    if (bytes->len - *at < RECORD_HEAD)
        return false;
    const uint8_t *record = bytes->ptr + *at;
    memcpy(&len, record + KEY_BYTES, sizeof len);
    if (bytes->len - *at - RECORD_HEAD < len)
        return false;
    *e = (nd_elem){.key = {record, KEY_BYTES}, .val = {record + RECORD_HEAD, len}};
    *at += RECORD_HEAD + len;
    return true;
}

bool bloom_blocks_valid(const bloom_header *header, const nd_arg *bytes)
{
    uint64_t least = 0;
    uint32_t at = 0;
    nd_elem e;
    while (next_record(bytes, &at, &e)) {
        const uint64_t position = decode_block_key(e.key.ptr);
        if (position < least || position >> 32 >= header->layers_n)
            return false;
        const bloom_layer *layer = &header->layers[position >> 32];
        if ((uint32_t)position >= layer->blocks || e.val.len == 0 || e.val.len > layer->block_bytes ||
            e.val.len % FINGERPRINT_BYTES)
            return false;
        least = position + 1;
    }
    return at == bytes->len;
}

void bloom_blocks_load(bloom *b, const nd_arg *bytes)
{
    nd_place place;
    nd_elem e;
    for (uint32_t at = 0; next_record(bytes, &at, &e);) {
        nd_coll_find(&b->h, ND_TREE_MAIN, &e.key, &place);
        nd_coll_put(&b->h, &place, &e.key, &e.val);
    }
}
