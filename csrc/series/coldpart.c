/* coldpart.c: see coldpart.h. */
#include "series/coldpart.h"

#include <string.h>

#include "base/hash.h"

#define END_BYTES 3
#define END_COUNT UINT16_MAX /* more samples than a block may have */

/* ---- references ---- */

bool cold_is_archive_ref(const uint8_t *p, uint32_t len)
{
    uint16_t count;
    if (len < COLD_HEAD + END_BYTES)
        return false;
    memcpy(&count, p + len - 2, 2);
    return count == END_COUNT && p[len - END_BYTES] == 0;
}

cold_ref cold_ref_decode(const uint8_t *p, uint32_t len)
{
    cold_ref r = {.object = {p + COLD_HEAD, len - COLD_HEAD - END_BYTES}};
    memcpy(&r.last, p, 8);
    memcpy(&r.first_v, p + 8, 8);
    memcpy(&r.last_v, p + 16, 8);
    memcpy(&r.hash, p + 24, 8);
    memcpy(&r.offset, p + 32, 8);
    memcpy(&r.samples, p + 40, 4);
    memcpy(&r.bytes, p + 44, 4);
    memcpy(&r.blocks, p + 48, 2);
    return r;
}

uint32_t cold_ref_write(const cold_ref *r, uint8_t out[COLD_REF_MAX])
{
    const uint16_t count = END_COUNT;
    ND_ASSERT(r->object.len <= COLD_NAME_MAX);
    memcpy(out, &r->last, 8);
    memcpy(out + 8, &r->first_v, 8);
    memcpy(out + 16, &r->last_v, 8);
    memcpy(out + 24, &r->hash, 8);
    memcpy(out + 32, &r->offset, 8);
    memcpy(out + 40, &r->samples, 4);
    memcpy(out + 44, &r->bytes, 4);
    memcpy(out + 48, &r->blocks, 2);
    memcpy(out + COLD_HEAD, r->object.ptr, r->object.len);
    uint8_t *end = out + COLD_HEAD + r->object.len;
    end[0] = 0;
    memcpy(end + 1, &count, 2);
    return COLD_HEAD + r->object.len + END_BYTES;
}

/* ---- parts ---- */

uint32_t cold_part_add(uint8_t part[COLD_PART_MAX], uint32_t at, int64_t begin, const nd_arg *block)
{
    const uint16_t len = (uint16_t)block->len;
    ND_ASSERT(at + COLD_BLOCK_HEAD + block->len <= COLD_PART_MAX);
    memcpy(part + at, &begin, 8);
    memcpy(part + at + 8, &len, 2);
    memcpy(part + at + COLD_BLOCK_HEAD, block->ptr, block->len);
    return at + COLD_BLOCK_HEAD + block->len;
}

uint32_t cold_part_find_block_offsets(const uint8_t *part, uint32_t len, uint32_t at[COLD_BLOCKS_MAX])
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < len; n++) {
        uint16_t size;
        if (n == COLD_BLOCKS_MAX || len - i < COLD_BLOCK_HEAD)
            return 0;
        memcpy(&size, part + i + 8, 2);
        at[n] = i;
        i += COLD_BLOCK_HEAD + size;
        if (i > len)
            return 0;
    }
    return n;
}

nd_arg cold_part_block(const uint8_t *part, uint32_t at, int64_t *begin)
{
    uint16_t len;
    memcpy(begin, part + at, 8);
    memcpy(&len, part + at + 8, 2);
    return (nd_arg){part + at + COLD_BLOCK_HEAD, len};
}

uint64_t cold_part_checksum(const uint8_t *part, uint32_t len)
{
    const nd_sip key = {0, 0};
    return nd_siphash(&key, part, len, 2, 4);
}

/* ---- the cache ---- */

static void lru_unlink(cold_cache *c, cold_part *p)
{
    *(p->newer ? &p->newer->older : &c->newest) = p->older;
    *(p->older ? &p->older->newer : &c->oldest) = p->newer;
}

static void lru_push_newest(cold_cache *c, cold_part *p)
{
    p->newer = NULL;
    p->older = c->newest;
    *(c->newest ? &c->newest->newer : &c->oldest) = p;
    c->newest = p;
}

static cold_part *find_cached(cold_cache *c, uint64_t hash, uint32_t len)
{
    cold_part *p = c->chains[hash % COLD_CHAINS];
    while (p && (p->hash != hash || p->len != len))
        p = p->next;
    if (p && p != c->newest) {
        lru_unlink(c, p);
        lru_push_newest(c, p);
    }
    return p;
}

const uint8_t *cold_cache_find(cold_cache *c, const cold_ref *r)
{
    const cold_part *p = find_cached(c, r->hash, r->bytes);
    return p ? p->bytes : NULL;
}

static void lru_evict_oldest(cold_cache *c)
{
    cold_part *p = c->oldest, **at = &c->chains[p->hash % COLD_CHAINS];
    while (*at != p)
        at = &(*at)->next;
    *at = p->next;
    lru_unlink(c, p);
    c->bytes -= sizeof *p + p->len;
    free(p);
}

void cold_cache_put(cold_cache *c, const uint8_t *part, uint32_t len)
{
    const uint64_t hash = cold_part_checksum(part, len);
    if (find_cached(c, hash, len))
        return;
    cold_part *p = malloc(sizeof *p + len), **chain = &c->chains[hash % COLD_CHAINS];
    ND_ASSERT(p);
    *p = (cold_part){.next = *chain, .hash = hash, .len = len};
    memcpy(p->bytes, part, len);
    *chain = p;
    lru_push_newest(c, p);
    c->bytes += sizeof *p + len;
    while (c->bytes > c->bytes_max && c->oldest != p)
        lru_evict_oldest(c);
}

void cold_cache_free(cold_cache *c)
{
    while (c->oldest)
        lru_evict_oldest(c);
}
