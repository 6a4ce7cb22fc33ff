/* slab.h: the allocator of one store's records and segments, and of a coordinator's waiting transactions.
 *
 * Objects of up to ND_SLAB_MEDIUM_MAX bytes come from 64 KiB chunks, one size class per chunk; a chunk that empties
 * serves any class again and, beyond a small reserve, gives its memory back, which malloc does not while anything lives
 * behind it. Classes are multiples of 16 up to ND_SLAB_MAX, and above it what a chunk holds 63, 62 … 4 times. Larger
 * objects come from malloc with a prefix that holds their capacity. The caller names an object's size again when it
 * frees it. Objects of ND_SLAB_HUGE or more have their own circular list, so that eviction finds them among millions of
 * small ones. Not thread-safe: the loop thread only.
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
#define ND_SLAB_CLASSES 126 /* 16, 32, … 1024, the segment, and those above; class 0 has no objects */

typedef struct nd_chunk {
    struct nd_chunk *next,
        *prev;     /* in its class's list of chunks with room, or (next) in one of the lists of empty ones */
    void *free;    /* freed objects */
    uint32_t bump; /* offset of the first object never used */
    uint32_t size; /* size of its objects */
    uint32_t live;
    uint8_t class_no;
    uint8_t draining; /* nothing is allocated from it; it is in the list of class 0 */
    uint8_t listed;   /* is in its class's list */
    uint8_t returned; /* empty and given back to the system */
} __attribute__((aligned(ND_CACHE_LINE))) nd_chunk;

typedef struct nd_large {
    struct nd_large *next, *prev;
    uint64_t capacity;
    uint64_t owner; /* the caller's tag for a huge object; 0 = not set */
    uint64_t hash;  /* the caller's hash of the object; 0 = not set */
    uint64_t padding;
} nd_large;

typedef struct nd_slab {
    nd_chunk *room[ND_SLAB_CLASSES];
    nd_chunk *kept;  /* empty chunks that still have their memory */
    nd_chunk *given; /* empty chunks whose memory was released or never touched */
    uint32_t kept_n, kept_max;
    uint8_t junk;   /* fills freed objects, and masks the random bytes of fresh ones; 0 = off */
    void *regions;  /* linked through their first word */
    nd_large large; /* head of the ring of large objects */
    nd_large huge;  /* head of the ring of huge objects, newest first */
    uint32_t huge_n;
    uint64_t bytes_used;      /* objects handed out, by class size */
    uint64_t bytes_allocated; /* chunks and large objects as taken from the system */
} nd_slab;

void nd_slab_init(nd_slab *s);
void nd_slab_destroy(nd_slab *s); /* frees every object */
/* Allocates an object aligned to 16 bytes, or a segment aligned to 64. Returns NULL if memory is out. */
void *nd_slab_alloc(nd_slab *s, size_t bytes);
void nd_slab_free(nd_slab *s, void *p, size_t bytes);
/* Returns the prefix of the least recently visited huge object, and makes it the most recent, so huge_n calls visit
 * all. The object follows its prefix. Returns NULL if there is none. */
nd_large *nd_slab_next_huge_object(nd_slab *s);

/* Returns the size to which an object allocated with `bytes` may grow in place. */
uint64_t nd_slab_capacity(const void *p, size_t bytes);
/* Whether an object allocated with `bytes` can be freed with size `other`: both are in one class, or both are large. */
bool nd_slab_same_class(size_t bytes, size_t other);

/* Stops allocating from as many chunks as the others have room to replace. The caller moves the objects for which
 * nd_slab_is_draining holds, and these chunks become empty. */
void nd_slab_begin_drain(nd_slab *s);
bool nd_slab_is_draining(const void *p, size_t bytes);
void nd_slab_end_drain(nd_slab *s); /* the chunks that are not empty serve again */
#endif
