/* Memory that a class gave up serves the next one before the system is asked: it would have to be zeroed and mapped again. */
#include "base/slab.h"

#include <string.h>

#define OBJECTS 20000 /* of 1 KB: some 300 chunks, far more than are kept */

static void *object[OBJECTS];

/* Sizes of all kinds: none is smaller than asked for, and what is freed is given back whatever is allocated next. */
static void serve_all_sizes(void)
{
    nd_slab s;
    nd_slab_init(&s);
    for (size_t bytes = 1; bytes < 70000; bytes += bytes < 20000 ? 7 : 1999) {
        uint8_t *p = nd_slab_alloc(&s, bytes);
        uint64_t capacity = nd_slab_capacity(p, bytes);
        ND_ASSERT(p && capacity >= bytes && capacity <= bytes + 16 + bytes / 4);
        memset(p, 1, capacity);
        ND_ASSERT(nd_slab_same_class(bytes, capacity == ND_SLAB_SEGMENT ? bytes : capacity));
        nd_slab_free(&s, p, bytes);
    }
    for (int i = 0; i < OBJECTS / 8; i++)
        ND_ASSERT((object[i] = nd_slab_alloc(&s, 8000)));
    nd_slab_alloc(&s, 700);
    for (int i = 0; i < OBJECTS / 8; i++)
        nd_slab_free(&s, object[i], 8000);
    ND_ASSERT(s.bytes_allocated < 2000000);
    nd_slab_destroy(&s);
}

static void fill_with_junk(void)
{
    nd_slab s;
    setenv("MALLOC_PERTURB_", "90", 1);
    nd_slab_init(&s);
    unsetenv("MALLOC_PERTURB_");
    for (int again = 0; again < 2; again++) {
        uint8_t *p = nd_slab_alloc(&s, 40);
        for (int i = 0; i < 48; i++)
            ND_ASSERT((p[i] & ~90) == 0);
        ND_ASSERT(memcmp(p, p + 1, 47) != 0);
        memset(p, 1, 48);
        nd_slab_free(&s, p, 40);
    }
    nd_slab_destroy(&s);
}

int main(void)
{
    serve_all_sizes();
    fill_with_junk();
    nd_slab s;
    nd_slab_init(&s);
    for (int i = 0; i < OBJECTS; i++)
        ND_ASSERT((object[i] = nd_slab_alloc(&s, 1024)));
    for (int i = 0; i < OBJECTS; i++)
        nd_slab_free(&s, object[i], 1024);
    ND_ASSERT(s.bytes_used == 0 && s.kept_n > 0);
    const uint64_t kept = s.bytes_allocated;
    for (uint32_t n = s.kept_n; n > 0; n--) {
        nd_slab_alloc(&s, 16 * n); /* a class of its own: it takes a whole chunk */
        ND_ASSERT(s.bytes_allocated == kept && s.kept_n == n - 1);
    }
    nd_slab_alloc(&s, 512);
    ND_ASSERT(s.bytes_allocated > kept);
    nd_slab_destroy(&s);
    return 0;
}
