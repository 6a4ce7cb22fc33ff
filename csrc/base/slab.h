/* slab.h: the allocator of one store's records and segments.
 *
 * Objects of up to ND_SLAB_MEDIUM_MAX bytes come from 64 KiB chunks, one size class per chunk; a chunk that empties serves any class
 * again and, beyond a small reserve, gives its memory back, which malloc does not while anything lives behind it. Classes are
 * multiples of 16 up to ND_SLAB_MAX, and above it what a chunk holds 63, 62 … 4 times. Larger objects come from malloc with a
 * prefix that holds their capacity. The caller names an object's size again when it frees it. Objects from ND_SLAB_HUGE on stand in a ring of
 * their own, so that whoever needs much memory finds them among millions of small ones. Not thread-safe: the loop thread only.
 *
 * Where MALLOC_PERTURB_ has glibc fill fresh and freed memory with junk, a slab does so too, so that tests notice
 * a read of either.
 */
#ifndef ND_SLAB_H
#define ND_SLAB_H
#include "base/nd.h"

#define ND_SLAB_MAX 1024
#define ND_SLAB_MEDIUM_MAX 16384
#define ND_SLAB_SEGMENT 2112 /* the one larger class: a table segment (memtable.h) */
#define ND_SLAB_HUGE 65536
#define ND_SLAB_CLASSES 126 /* 16, 32, … 1024, the segment, and those above; class 0 is unused */

typedef struct nd_chunk {
    struct nd_chunk *next,
        *prev;     /* in its class's list of chunks with room, or (next) in one of the lists of empty ones */
    void *free;    /* freed objects */
    uint32_t bump; /* offset of the first object never used */
    uint32_t size; /* of its objects */
    uint32_t live;
    uint8_t class_no;
    uint8_t listed;   /* is in its class's list */
    uint8_t returned; /* empty and given back to the system */
} __attribute__((aligned(ND_CACHE_LINE))) nd_chunk;

typedef struct nd_large {
    struct nd_large *next, *prev;
    uint64_t capacity;
    uint64_t owner; /* of a huge one, the caller's; 0 = nobody said */
} nd_large;

typedef struct nd_slab {
    nd_chunk *room[ND_SLAB_CLASSES];
    nd_chunk *kept;  /* empty ones with their memory */
    nd_chunk *given; /* and those that gave it back, or never had any */
    uint32_t kept_n;
    uint8_t junk;   /* fills freed objects, and masks the random bytes of fresh ones; 0 = off */
    void *regions;  /* each names the next in its first word */
    nd_large large; /* head of the ring of large objects */
    nd_large huge;  /* and of that of the huge ones, the newest first */
    uint32_t huge_n;
    uint64_t bytes_used;      /* objects handed out, by class size */
    uint64_t bytes_allocated; /* chunks and large objects as taken from the system */
} nd_slab;

void nd_slab_init(nd_slab *s);
void nd_slab_destroy(nd_slab *s); /* frees every object */
/* NULL when memory is out. 16-byte aligned; a segment is 64-byte aligned. */
void *nd_slab_alloc(nd_slab *s, size_t bytes);
void nd_slab_free(nd_slab *s, void *p, size_t bytes);
/* The huge object that was passed longest ago, which is the newest from now on: huge_n calls go round. The object itself is behind
 * its prefix. NULL = there is none. */
nd_large *nd_slab_huge_next(nd_slab *s);

/* Bytes that an object asked for with `bytes` may grow to in place. */
uint64_t nd_slab_capacity(const void *p, size_t bytes);
/* Whether an object asked for with `bytes` can be freed as one of `other`: both are of one class, or large. */
bool nd_slab_alike(size_t bytes, size_t other);
#endif
