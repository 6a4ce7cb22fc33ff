/* slab.c: see slab.h.
 *
 * A region is 4 MiB aligned to 4 MiB: 64 chunks, of which number 0 holds the region's link and the headers of the others. Headers
 * lie side by side, because headers at the start of each chunk would all share one set of the cache.
 */
#include "base/slab.h"

#include <string.h>
#include <sys/mman.h>

/* Annotations for memory checkers: what is free (POISON), what the slab may touch (UNPOISON), and what is new and
 * unwritten (FRESH). */
#if defined(__SANITIZE_ADDRESS__)
#include <sanitizer/asan_interface.h>
#define POISON(p, n) __asan_poison_memory_region(p, n)
#define UNPOISON(p, n) __asan_unpoison_memory_region(p, n)
#define FRESH(p, n) ((void)(p), (void)(n))
#elif defined(ND_MEMCHECK)
#include <valgrind/memcheck.h>
#define POISON(p, n) ((void)VALGRIND_MAKE_MEM_NOACCESS(p, n))
#define UNPOISON(p, n) ((void)VALGRIND_MAKE_MEM_DEFINED(p, n))
#define FRESH(p, n) ((void)VALGRIND_MAKE_MEM_UNDEFINED(p, n))
#else
#define POISON(p, n) ((void)(p), (void)(n))
#define UNPOISON(p, n) ((void)(p), (void)(n))
#define FRESH(p, n) ((void)(p), (void)(n))
#endif

#define REGION_BYTES ((size_t)4 << 20)
#define CHUNK_BYTES ((size_t)64 << 10)
#define CHUNKS (REGION_BYTES / CHUNK_BYTES)
#define KEPT_MAX 8
#define SEGMENT_CLASS (ND_SLAB_MAX / 16 + 1)

static_assert(SEGMENT_CLASS + 64 - CHUNK_BYTES / ND_SLAB_MEDIUM_MAX < ND_SLAB_CLASSES, "every class has a place");
static_assert(sizeof(nd_chunk) == ND_CACHE_LINE, "a chunk header is one cache line");
static_assert(sizeof(nd_large) % 16 == 0, "a large object stays 16-byte aligned");

static nd_chunk *chunk_of(const void *p)
{
    uintptr_t region = (uintptr_t)p & ~(REGION_BYTES - 1);
    return (nd_chunk *)region + ((uintptr_t)p - region) / CHUNK_BYTES;
}

static uint8_t *chunk_base(const nd_chunk *c)
{
    uintptr_t region = (uintptr_t)c & ~(REGION_BYTES - 1);
    return (uint8_t *)region + (c - (nd_chunk *)region) * CHUNK_BYTES;
}

/* Returns the size class, or 0 for a large object. *size is the space that the object takes. */
static inline unsigned size_class(size_t bytes, size_t *size)
{
    *size = (bytes + 15) & ~(size_t)15;
    if (__builtin_expect(bytes <= ND_SLAB_MAX, 1))
        return (unsigned)(*size / 16);
    if (bytes == ND_SLAB_SEGMENT)
        return SEGMENT_CLASS;
    if (bytes > ND_SLAB_MEDIUM_MAX)
        return 0;
    unsigned objects = (unsigned)(CHUNK_BYTES / *size);
    *size = CHUNK_BYTES / objects & ~(size_t)15;
    return SEGMENT_CLASS + 64 - objects;
}

uint64_t nd_slab_capacity(const void *p, size_t bytes)
{
    size_t size;
    return size_class(bytes, &size) ? size : ((const nd_large *)p)[-1].capacity;
}

bool nd_slab_same_class(size_t bytes, size_t other)
{
    size_t unused;
    return size_class(bytes, &unused) == size_class(other, &unused);
}

void nd_slab_init(nd_slab *s)
{
    const char *junk = getenv("MALLOC_PERTURB_");
    memset(s, 0, sizeof *s);
    s->kept_max = KEPT_MAX;
    s->junk = junk ? (uint8_t)strtoul(junk, NULL, 0) : 0;
    s->large.next = s->large.prev = &s->large;
    s->huge.next = s->huge.prev = &s->huge;
}

static void large_object_list_free(nd_large *ring)
{
    for (nd_large *l = ring->next, *next; l != ring; l = next) {
        next = l->next;
        free(l);
    }
}

void nd_slab_destroy(nd_slab *s)
{
    large_object_list_free(&s->large);
    large_object_list_free(&s->huge);
    while (s->regions) {
        void *region = s->regions;
        s->regions = *(void **)region;
        UNPOISON(region, REGION_BYTES);
        munmap(region, REGION_BYTES);
    }
    nd_slab_init(s);
}

/* Adds a region of empty chunks. mmap aligns only to pages, so map twice the size and unmap the excess. */
static int region_add(nd_slab *s)
{
    uint8_t *raw =
        mmap(NULL, 2 * REGION_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (raw == MAP_FAILED)
        return -1;
    uint8_t *region = (uint8_t *)(((uintptr_t)raw + REGION_BYTES - 1) & ~(REGION_BYTES - 1));
    if (region > raw)
        munmap(raw, (size_t)(region - raw));
    munmap(region + REGION_BYTES, (size_t)(raw + REGION_BYTES - region));
    /* Huge pages where the system allows them: they halve the time of a random get at a million rows. */
    madvise(region, REGION_BYTES, MADV_HUGEPAGE);
    *(void **)region = s->regions;
    s->regions = region;
    for (size_t i = CHUNKS - 1; i > 0; i--) {
        nd_chunk *c = (nd_chunk *)region + i;
        c->returned = 1;
        c->next = s->given;
        s->given = c;
    }
    return 0;
}

/* Takes an empty chunk, preferably one that still has its memory, because the kernel must zero each new page. */
static nd_chunk *chunk_acquire(nd_slab *s, unsigned class_no, size_t size)
{
    if (!s->kept && !s->given && region_add(s) < 0)
        return NULL;
    nd_chunk **from = s->kept ? &s->kept : &s->given, *c = *from;
    *from = c->next;
    if (c->returned)
        s->bytes_allocated += CHUNK_BYTES;
    else
        s->kept_n--;
    *c = (nd_chunk){.class_no = (uint8_t)class_no, .size = (uint32_t)size, .listed = 1, .next = s->room[class_no]};
    if (c->next)
        c->next->prev = c;
    s->room[class_no] = c;
    POISON(chunk_base(c), CHUNK_BYTES);
    return c;
}

static nd_chunk **list_of(nd_slab *s, const nd_chunk *c) { return &s->room[c->draining ? 0 : c->class_no]; }

static void link_to_available_chunks(nd_slab *s, nd_chunk *c)
{
    c->listed = 1;
    c->prev = NULL;
    c->next = *list_of(s, c);
    if (c->next)
        c->next->prev = c;
    *list_of(s, c) = c;
}

static void unlink_from_available_chunks(nd_slab *s, nd_chunk *c)
{
    if (c->prev)
        c->prev->next = c->next;
    else
        *list_of(s, c) = c->next;
    if (c->next)
        c->next->prev = c->prev;
    c->next = c->prev = NULL;
    c->listed = 0;
}

static void chunk_release(nd_slab *s, nd_chunk *c)
{
    nd_chunk **to = &s->kept;
    unlink_from_available_chunks(s, c);
    if (s->kept_n < s->kept_max) {
        s->kept_n++;
    } else {
        UNPOISON(chunk_base(c), CHUNK_BYTES);
        madvise(chunk_base(c), CHUNK_BYTES, MADV_DONTNEED);
        c->returned = 1;
        s->bytes_allocated -= CHUNK_BYTES;
        to = &s->given;
    }
    c->next = *to;
    *to = c;
}

static void large_object_list_add(nd_large *ring, nd_large *l)
{
    l->next = ring->next;
    l->prev = ring;
    l->next->prev = ring->next = l;
}

nd_large *nd_slab_next_huge_object(nd_slab *s)
{
    nd_large *l = s->huge.prev;
    if (l == &s->huge)
        return NULL;
    l->prev->next = l->next;
    l->next->prev = l->prev;
    large_object_list_add(&s->huge, l);
    return l;
}

static void *large_alloc(nd_slab *s, size_t bytes)
{
    nd_large *l = malloc(sizeof *l + bytes);
    if (!l)
        return NULL;
    *l = (nd_large){.capacity = bytes};
    large_object_list_add(bytes < ND_SLAB_HUGE ? &s->large : &s->huge, l);
    s->huge_n += bytes >= ND_SLAB_HUGE;
    s->bytes_used += bytes;
    s->bytes_allocated += bytes + sizeof *l;
    return l + 1;
}

static void large_free(nd_slab *s, void *p)
{
    nd_large *l = (nd_large *)p - 1;
    l->prev->next = l->next;
    l->next->prev = l->prev;
    s->huge_n -= l->capacity >= ND_SLAB_HUGE;
    s->bytes_used -= l->capacity;
    s->bytes_allocated -= l->capacity + sizeof *l;
    free(l);
}

/* Fills a fresh object with junk. Each byte gets some of the junk byte's bits. A uniform filling could not pass for a
 * header, and so would hide a read of one. */
static __attribute__((noinline, cold)) void *fill_fresh(const nd_slab *s, void *p, size_t size)
{
    uint64_t state = (uintptr_t)p + s->bytes_used;
    for (size_t at = 0; at < size; at += 8) {
        state = (state ^ state >> 29) * 0x9e3779b97f4a7c15u + 1;
        const uint64_t word = state & 0x0101010101010101u * s->junk;
        memcpy((uint8_t *)p + at, &word, 8);
    }
    return p;
}

void *nd_slab_alloc(nd_slab *s, size_t bytes)
{
    size_t size;
    unsigned class_no = size_class(bytes, &size);
    if (!class_no)
        return large_alloc(s, bytes);
    nd_chunk *c = s->room[class_no];
    if (!c) {
        c = chunk_acquire(s, class_no, size);
        if (!c)
            return NULL;
    }
    void *p = c->free;
    if (p) {
        UNPOISON(p, size);
        c->free = *(void **)p;
    } else {
        p = chunk_base(c) + c->bump;
        c->bump += (uint32_t)size;
        UNPOISON(p, size);
    }
    c->live++;
    s->bytes_used += size;
    if (!c->free && c->bump + size > CHUNK_BYTES)
        unlink_from_available_chunks(s, c);
    ND_ASSERT((uintptr_t)p >> 47 == 0);
    FRESH(p, size);
    return __builtin_expect(s->junk, 0) ? fill_fresh(s, p, size) : p;
}

void nd_slab_free(nd_slab *s, void *p, size_t bytes)
{
    size_t size;
    if (!size_class(bytes, &size)) {
        large_free(s, p);
        return;
    }
    nd_chunk *c = chunk_of(p);
    ND_ASSERT(c->size == size && c->live > 0);
    if (__builtin_expect(s->junk, 0))
        memset(p, s->junk, size);
    *(void **)p = c->free;
    c->free = p;
    POISON(p, c->size);
    c->live--;
    s->bytes_used -= c->size;
    if (!c->listed)
        link_to_available_chunks(s, c);
    if (c->live == 0)
        chunk_release(s, c);
}

static void set_draining(nd_slab *s, nd_chunk *c, bool draining)
{
    unlink_from_available_chunks(s, c);
    c->draining = draining;
    link_to_available_chunks(s, c);
}

void nd_slab_begin_drain(nd_slab *s)
{
    for (unsigned class_no = 1; class_no < ND_SLAB_CLASSES; class_no++) {
        if (class_no == SEGMENT_CLASS || !s->room[class_no]) /* segments cannot move */
            continue;
        const uint64_t per_chunk = CHUNK_BYTES / s->room[class_no]->size;
        uint64_t holes = 0;
        nd_chunk *last = NULL;
        for (nd_chunk *c = s->room[class_no]; c; last = c, c = c->next)
            holes += per_chunk - c->live;
        /* From the end, because the newest objects, which may be unable to move yet, are at the front. */
        for (nd_chunk *before; last && holes >= per_chunk; holes -= per_chunk, last = before) {
            before = last->prev;
            set_draining(s, last, true);
        }
    }
}

bool nd_slab_is_draining(const void *p, size_t bytes) { return bytes <= ND_SLAB_MEDIUM_MAX && chunk_of(p)->draining; }

void nd_slab_end_drain(nd_slab *s)
{
    while (s->room[0])
        set_draining(s, s->room[0], false);
}
