/* field_timers.c: see field_timers.h. */
#include "groups/engines/field_timers.h"

#include <string.h>

#include "base/hash.h"

#define CAP_MIN 64u

/* The hash's secret is made of addresses, which clients cannot know. */
static field_timer **bucket_of(const field_timers *t, const uint8_t *key, uint32_t len)
{
    return &t->buckets[nd_sip13(&(nd_sip){(uintptr_t)t, (uintptr_t)&bucket_of}, key, len) & (t->cap - 1)];
}

/* Returns the link that points to the key's timer, or to NULL. */
static field_timer **find_link(const field_timers *t, const uint8_t *key, uint32_t len)
{
    field_timer **link = bucket_of(t, key, len);
    while (*link && ((*link)->len != len || (len && memcmp((*link)->key, key, len) != 0)))
        link = &(*link)->next;
    return link;
}

static void place(field_timers *t, field_timer *one, uint32_t position)
{
    t->heap[position] = one;
    one->position = position;
}

/* Puts the timer where it belongs in the heap, starting from a position that is free or its own. */
static void sift(field_timers *t, field_timer *one, uint32_t at)
{
    for (; at > 0 && one->due_ms < t->heap[(at - 1) / 2]->due_ms; at = (at - 1) / 2)
        place(t, t->heap[(at - 1) / 2], at);
    for (uint32_t child; (child = 2 * at + 1) < t->n; at = child) {
        child += child + 1 < t->n && t->heap[child + 1]->due_ms < t->heap[child]->due_ms;
        if (one->due_ms <= t->heap[child]->due_ms)
            break;
        place(t, t->heap[child], at);
    }
    place(t, one, at);
}

static void add(field_timers *t, field_timer *one)
{
    field_timer **bucket = bucket_of(t, one->key, one->len);
    one->next = *bucket;
    *bucket = one;
    t->by_vshard[one->vshard]++;
    t->n++;
    sift(t, one, t->n - 1);
}

static field_timer *unlink_timer(field_timers *t, field_timer **link)
{
    field_timer *one = *link, *last = t->heap[--t->n];
    *link = one->next;
    t->by_vshard[one->vshard]--;
    if (last != one)
        sift(t, last, one->position);
    return one;
}

/* Moves the timers to new arrays, except those of the vShards in `dropped`, which may be NULL. */
static void rebuild(field_timers *t, uint32_t cap, const uint8_t *dropped)
{
    field_timer **old = t->heap;
    const uint32_t n = t->n;
    free(t->buckets);
    *t = (field_timers){.heap = calloc(cap, sizeof *old), .buckets = calloc(cap, sizeof *old), .cap = cap};
    ND_ASSERT(t->heap && t->buckets);
    for (uint32_t i = 0; i < n; i++)
        if (dropped && dropped[old[i]->vshard])
            free(old[i]);
        else
            add(t, old[i]);
    free(old);
}

void field_timers_set(field_timers *t, uint32_t vshard, const nd_arg *key, int64_t due_ms)
{
    field_timer **link = t->by_vshard[vshard] ? find_link(t, key->ptr, key->len) : NULL;
    field_timer *one = link && *link ? unlink_timer(t, link) : NULL;
    if (!due_ms) {
        free(one);
        return;
    }
    if (!one) {
        one = malloc(sizeof *one + key->len);
        ND_ASSERT(one);
        *one = (field_timer){.vshard = vshard, .len = key->len};
        if (key->len)
            memcpy(one->key, key->ptr, key->len);
    }
    if (t->n == t->cap)
        rebuild(t, t->cap ? 2 * t->cap : CAP_MIN, NULL);
    one->due_ms = due_ms;
    add(t, one);
}

field_timer *field_timers_take_due(field_timers *t, int64_t now_ms)
{
    if (t->n == 0 || t->heap[0]->due_ms > now_ms)
        return NULL;
    return unlink_timer(t, find_link(t, t->heap[0]->key, t->heap[0]->len));
}

void field_timers_drop_vshards(field_timers *t, const uint8_t dropped[ND_VSHARDS])
{
    for (uint32_t v = 0; v < ND_VSHARDS && t->n; v++)
        if (dropped[v] && t->by_vshard[v])
            rebuild(t, t->cap, dropped);
}

void field_timers_free(field_timers *t)
{
    for (uint32_t i = 0; i < t->n; i++)
        free(t->heap[i]);
    free(t->heap);
    free(t->buckets);
}
