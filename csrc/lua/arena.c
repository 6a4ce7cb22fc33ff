/* arena.c: see arena.h. Blocks have sizes in steps of a quarter of a power of two, and a list of free ones for each. */
#include "lua/arena.h"

#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#define CLASSES 128

struct nd_arena {
    size_t used, bytes_max;
    void *free[CLASSES];
};

nd_arena *nd_arena_map(size_t bytes_max)
{
    nd_arena *a = mmap(NULL, bytes_max, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (a == MAP_FAILED)
        return NULL;
    a->bytes_max = bytes_max;
    nd_arena_reset(a);
    return a;
}

void nd_arena_unmap(nd_arena *a) { munmap(a, a->bytes_max); }

void nd_arena_reset(nd_arena *a)
{
    a->used = (sizeof *a + 15) & ~(size_t)15;
    memset(a->free, 0, sizeof a->free);
}

size_t nd_arena_used(const nd_arena *a) { return a->used; }

void nd_arena_trim(nd_arena *a, size_t kept)
{
    const size_t page = (size_t)getpagesize();
    kept = (kept + page - 1) & ~(page - 1);
    if (a->used > kept + (1u << 20))
        madvise((uint8_t *)a + kept, a->used - kept, MADV_DONTNEED);
}

/* Returns the size class, and sets *bytes to its block size. */
static inline uint32_t size_class(size_t size, size_t *bytes)
{
    if (size <= 256) {
        *bytes = (size + 15) & ~(size_t)15;
        return (uint32_t)(*bytes / 16);
    }
    uint32_t top = 63 - (uint32_t)__builtin_clzll(size - 1), shift = top - 2;
    size_t quarter = ((size - 1) >> shift) + 1; /* 5..8 */
    *bytes = quarter << shift;
    return 17 + (top - 8) * 4 + (uint32_t)(quarter - 5);
}

void *nd_arena_alloc(void *arena, void *p, size_t old, size_t size)
{
    nd_arena *a = arena;
    size_t bytes = 0, had = 0;
    uint32_t to = size ? size_class(size, &bytes) : 0, from = p ? size_class(old, &had) : 0;
    if (p && size && bytes == had)
        return p;
    uint8_t *fresh = NULL;
    if (size) {
        if (a->free[to]) {
            fresh = a->free[to];
            a->free[to] = *(void **)fresh;
        } else if (a->bytes_max - a->used >= bytes) {
            fresh = (uint8_t *)a + a->used;
            a->used += bytes;
        } else { /* Lua assumes that shrinking never fails */
            return p && size < old ? p : NULL;
        }
        if (p)
            memcpy(fresh, p, old < size ? old : size);
    }
    if (p) {
        memcpy(p, &a->free[from], sizeof(void *));
        a->free[from] = p;
    }
    return fresh;
}
