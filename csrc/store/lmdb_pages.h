/* lmdb_pages.h: the pages of LMDB 0.9's file format on 64-bit hosts. No offset is followed beyond its page. */
#ifndef ND_LMDB_PAGES_H
#define ND_LMDB_PAGES_H
#include <lmdb.h>
#include <string.h>

#include "base/nd.h"

#define PAGE_BRANCH 1
#define PAGE_LEAF 2
#define PAGE_OVERFLOW 4
#define PAGE_DIRTY 0x10 /* a write transaction's own copy */
#define NODE_OVERFLOW 1 /* the value has pages of its own, and the node holds the first one's number */
#define TREE_DEPTH_MAX 32

typedef struct page_head { /* the offsets of the page's nodes follow */
    uint64_t number;
    uint16_t unused, flags, offsets_end, nodes_begin;
} page_head;

typedef struct node_head { /* the key follows, and in a leaf then the value */
    uint32_t size;         /* of the value; in a branch, the low bits of the child's number */
    uint16_t flags;        /* in a branch, the high bits of the child's number */
    uint16_t key_bytes;
} node_head;

typedef struct overflow_head { /* begins the pages of a large value */
    uint64_t number;
    uint16_t unused, flags;
    uint32_t pages;
} overflow_head;

typedef struct table_record {
    uint32_t unused;
    uint16_t flags, depth;
    uint64_t branch_pages, leaf_pages, overflow_pages, rows, root;
} table_record;

static_assert(sizeof(page_head) == 16 && sizeof(node_head) == 8 && sizeof(table_record) == 48, "LMDB's layout");

typedef struct page_node {
    node_head head;
    MDB_val key;
    uint64_t page; /* the child of a branch's node, or the first page of a large value; 0 = none */
} page_node;

/* Returns the number of the page's nodes, or 0 if it is not of this kind. */
static inline uint32_t page_node_count(const page_head *page, uint32_t page_bytes, uint16_t kind)
{
    const bool fits = (page->flags & kind) && page->offsets_end >= sizeof *page && page->offsets_end <= page_bytes;
    return fits ? (page->offsets_end - sizeof *page) / 2 : 0;
}

static inline uint32_t page_node_offset(const page_head *page, uint32_t index)
{
    return ((const uint16_t *)(page + 1))[index];
}

static inline page_node page_node_at(const page_head *page, uint32_t page_bytes, uint32_t index)
{
    const uint8_t *bytes = (const uint8_t *)page;
    const uint32_t at = page_node_offset(page, index), key_at = at + sizeof(node_head);
    page_node n = {.key = {0, (void *)bytes}};
    if (key_at <= page_bytes)
        memcpy(&n.head, bytes + at, sizeof n.head);
    const uint32_t key_end = key_at + n.head.key_bytes;
    if (key_end > page_bytes)
        return n;
    n.key = (MDB_val){n.head.key_bytes, (void *)(bytes + key_at)};
    if (page->flags & PAGE_BRANCH)
        n.page = (uint64_t)n.head.flags << 32 | n.head.size;
    else if ((n.head.flags & NODE_OVERFLOW) && key_end + sizeof n.page <= page_bytes)
        memcpy(&n.page, bytes + key_end, sizeof n.page);
    return n;
}
#endif
