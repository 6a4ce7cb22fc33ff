/* bag.c: see bag.h. */
#define _GNU_SOURCE /* qsort_r */
#include "commands/bag.h"

#include "base/long_work.h"
#include "commands/score.h"
#include "store/rowhash.h"

static void *realloc_or_abort(void *p, size_t bytes)
{
    p = realloc(p, bytes);
    ND_ASSERT(p);
    return p;
}

static uint32_t *index_find(const bag *b, const nd_arg *member)
{
    uint64_t at = nd_rowhash_key(member->ptr, member->len);
    nd_long_work_report_progress();
    for (;; at++) {
        uint32_t *slot = &b->index[at % b->index_size];
        if (*slot == 0)
            return slot;
        nd_arg there = bag_member(b, &b->v[*slot - 1]);
        if (there.len == member->len && (there.len == 0 || memcmp(there.ptr, member->ptr, there.len) == 0))
            return slot;
    }
}

static void index_grow(bag *b)
{
    b->index_size = b->index_size ? 2 * b->index_size : 64;
    free(b->index);
    b->index = calloc(b->index_size, sizeof *b->index);
    ND_ASSERT(b->index);
    for (uint32_t i = 0; i < b->n; i++) {
        nd_arg member = bag_member(b, &b->v[i]);
        *index_find(b, &member) = i + 1;
    }
}

bag_item *bag_add(bag *b, const nd_arg *member, bool *added)
{
    if (2 * (b->n + 1) > b->index_size)
        index_grow(b);
    uint32_t *slot = index_find(b, member);
    *added = *slot == 0;
    if (!*added)
        return &b->v[*slot - 1];
    if (b->n == b->cap) {
        b->cap = b->cap ? 2 * b->cap : 32;
        b->v = realloc_or_abort(b->v, b->cap * sizeof *b->v);
    }
    if (b->bytes_cap - b->len < member->len) {
        b->bytes_cap = 2 * b->bytes_cap + member->len + 512;
        b->bytes = realloc_or_abort(b->bytes, b->bytes_cap);
    }
    if (member->len)
        memcpy(b->bytes + b->len, member->ptr, member->len);
    b->v[b->n] = (bag_item){b->len, member->len, 0};
    b->len += member->len;
    *slot = ++b->n;
    return &b->v[b->n - 1];
}

void bag_free(bag *b)
{
    free(b->v);
    free(b->bytes);
    free(b->index);
    *b = (bag){0};
}

static int item_cmp(const void *a, const void *b, void *ctx)
{
    const bag_item *x = a, *y = b;
    const bag *all = ctx;
    nd_long_work_report_progress();
    if (x->score != y->score)
        return x->score < y->score ? -1 : 1;
    uint32_t len = x->len < y->len ? x->len : y->len;
    int c = len ? memcmp(all->bytes + x->at, all->bytes + y->at, len) : 0;
    return c != 0 ? c : (x->len > y->len) - (x->len < y->len);
}

void bag_sort(bag *b)
{
    if (b->n > 1)
        qsort_r(b->v, b->n, sizeof *b->v, item_cmp, b);
    free(b->index); /* sorting has invalidated the index */
    b->index = NULL;
    b->index_size = 0;
}

void bag_store_at_key(const bag *b, nd_coll *to)
{
    size_t scores = to->type == ND_TYPE_ZSET ? SCORE_BYTES * (size_t)b->n : 0;
    nd_elem *elems = malloc((b->n + 1) * sizeof *elems);
    uint8_t *keys = malloc(b->len + scores + 1), *p = keys;
    ND_ASSERT(elems && keys);
    for (uint32_t i = 0; i < b->n; i++) {
        nd_arg member = bag_member(b, &b->v[i]);
        elems[i] = (nd_elem){.key = {p, member.len + (scores ? SCORE_BYTES : 0)}};
        if (scores)
            score_encode(p, b->v[i].score);
        if (member.len)
            memcpy(p + elems[i].key.len - member.len, member.ptr, member.len);
        p += elems[i].key.len;
        nd_long_work_report_progress();
    }
    nd_coll_build(to, elems, b->n);
    free(elems);
    free(keys);
}
