/* watch.c: see watch.h. Open addressing by the key's hash; the table is at most half full. */
#include "groups/txn/watch.h"

#include "store/rowhash.h"

#include <string.h>

#define CAP_MIN 256
#define CAP_MAX 131072

void watch_init(watch_table *t, uint64_t first)
{
    *t = (watch_table){.last = first};
    for (uint32_t v = 0; v < ND_VSHARDS; v++)
        t->voided[v] = first;
}

void watch_free(watch_table *t) { free(t->entries); }

static uint64_t hash_of(const nd_arg *key)
{
    uint64_t hash = nd_rowhash_key(key->ptr, key->len);
    return hash ? hash : 1;
}

/* The key's entry, or the free one where it would stand. */
static watch_entry *find(const watch_table *t, uint64_t hash)
{
    for (uint32_t i = (uint32_t)hash & (t->cap - 1);; i = (i + 1) & (t->cap - 1)) {
        watch_entry *e = &t->entries[i];
        if (e->key == hash || e->key == 0)
            return e;
    }
}

static void grow(watch_table *t)
{
    watch_table bigger = {.cap = t->cap ? t->cap * 2 : CAP_MIN};
    bigger.entries = calloc(bigger.cap, sizeof *bigger.entries);
    ND_ASSERT(bigger.entries);
    for (uint32_t i = 0; i < t->cap; i++)
        if (t->entries[i].key)
            *find(&bigger, t->entries[i].key) = t->entries[i];
    free(t->entries);
    t->entries = bigger.entries;
    t->cap = bigger.cap;
}

/* Numbers are never given twice. */
static void forget_all(watch_table *t)
{
    if (t->n)
        memset(t->entries, 0, t->cap * sizeof *t->entries);
    t->n = 0;
}

void watch_void(watch_table *t, uint32_t vshard) { t->voided[vshard] = t->last; }

/* Numbers begin at random and may wrap around, so they are compared by their difference. */
static bool is_void(const watch_table *t, uint32_t vshard, uint64_t mark)
{
    return vshard >= ND_VSHARDS || (int64_t)(mark - t->voided[vshard]) <= 0;
}

uint64_t watch_mark(watch_table *t, uint32_t vshard, const nd_arg *key)
{
    if (2 * t->n >= CAP_MAX)
        forget_all(t);
    if (2 * t->n >= t->cap)
        grow(t);
    watch_entry *e = find(t, hash_of(key));
    if (e->key == 0) {
        *e = (watch_entry){hash_of(key), ++t->last};
        t->n++;
    } else if (is_void(t, vshard, e->mark)) {
        e->mark = ++t->last;
    }
    return e->mark;
}

bool watch_holds(const watch_table *t, uint32_t vshard, const nd_arg *key, uint64_t mark)
{
    return t->n && find(t, hash_of(key))->mark == mark && !is_void(t, vshard, mark);
}

void watch_changed(watch_table *t, const nd_arg *key)
{
    watch_entry *e = find(t, hash_of(key));
    if (e->key)
        e->mark = ++t->last;
}
