/* buffers.c: see buffers.h. */
#include "engine/buffers.h"

#include <string.h>

#include "base/ring.h"

void list_push(list *l, uint32_t v)
{
    if (l->n == l->cap) {
        l->cap = l->cap ? l->cap * 2 : 64;
        l->v = realloc(l->v, l->cap * sizeof *l->v);
        ND_ASSERT(l->v);
    }
    l->v[l->n++] = v;
}

void list_remove_value(list *l, uint32_t v)
{
    for (uint32_t i = 0; i < l->n; i++)
        if (l->v[i] == v) {
            l->v[i] = l->v[--l->n];
            return;
        }
}

/* Reserves `more` bytes after b->len, and returns their address. */
uint8_t *bytes_reserve(bytes *b, size_t more)
{
    if (b->cap - b->len < more) {
        size_t cap = nd_grown_capacity(b->cap, b->len + more);
        b->p = realloc(b->p, cap);
        ND_ASSERT(b->p);
        b->cap = cap;
    }
    return b->p + b->len;
}

void bytes_add(bytes *b, const void *p, size_t n)
{
    uint8_t *to = bytes_reserve(b, n + 1);
    if (n)
        memcpy(to, p, n);
    b->len += n;
}
