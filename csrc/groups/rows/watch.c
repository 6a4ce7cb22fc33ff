/* watch.c: see watch.h. Open addressing by the key's hash; each set is at most half full. */
#include "groups/rows/watch.h"

#include "base/database.h"
#include "store/rowhash.h"

#include <string.h>

#define CAP_MIN 256

void watch_init(watch_table *t, uint64_t first)
{
    *t = (watch_table){.last = first};
    for (uint32_t v = 0; v < ND_VSHARDS; v++)
        t->voided[v] = t->flushed[v] = first;
}

void watch_free(watch_table *t)
{
    free(t->recent.entries);
    free(t->older.entries);
}

static uint64_t nonzero_key_hash(const nd_arg *key)
{
    uint64_t hash = nd_rowhash_key(key->ptr, key->len);
    return hash ? hash : 1;
}

static uint64_t hash_of_prefix(uint32_t vshard, const uint8_t *prefix, uint32_t len)
{
    uint64_t hash = nd_rowhash_key(prefix, len) + (vshard + 1) * 0x9E3779B97F4A7C15ull;
    return hash ? hash : 1;
}

/* The key or prefix that an argument of WATCH names. */
typedef struct watched {
    uint64_t hash;
    uint64_t length_bit; /* 1 << length for a prefix; 0 for a key */
} watched;

static watched parse_watch_target(uint32_t vshard, const nd_arg *name)
{
    const bool is_prefix = nd_key_is_reserved(name->ptr, name->len) && name->len > ND_OWN_PREFIX_BYTES &&
                           name->ptr[ND_OWN_PREFIX_BYTES] == WATCH_PREFIX_MARK;
    const uint8_t *tag_end = is_prefix ? memchr(name->ptr, '}', name->len) : NULL;
    if (!tag_end)
        return (watched){nonzero_key_hash(name), 0};
    uint32_t len = (uint32_t)(name->ptr + name->len - tag_end - 1);
    len = len < WATCH_PREFIX_BYTES ? len : WATCH_PREFIX_BYTES;
    return (watched){hash_of_prefix(vshard, tag_end + 1, len), 1ull << len};
}

/* Returns the entry with this hash, or the free entry where it would be inserted. The set must have room. */
static watch_entry *find_slot(const watch_set *s, uint64_t hash)
{
    for (uint32_t i = (uint32_t)hash & (s->cap - 1);; i = (i + 1) & (s->cap - 1)) {
        watch_entry *e = &s->entries[i];
        if (e->key == hash || e->key == 0)
            return e;
    }
}

static watch_entry *find_entry(const watch_set *s, uint64_t hash)
{
    watch_entry *e = s->n ? find_slot(s, hash) : NULL;
    return e && e->key ? e : NULL;
}

static void grow_set(watch_set *s)
{
    watch_set bigger = {.n = s->n, .cap = s->cap ? s->cap * 2 : CAP_MIN};
    bigger.entries = calloc(bigger.cap, sizeof *bigger.entries);
    ND_ASSERT(bigger.entries);
    for (uint32_t i = 0; i < s->cap; i++)
        if (s->entries[i].key)
            *find_slot(&bigger, s->entries[i].key) = s->entries[i];
    free(s->entries);
    *s = bigger;
}

/* Removes an entry, and moves later ones of its run into the gap, so that they can still be found. */
static void remove_entry(watch_table *t, watch_set *s, const watch_entry *e)
{
    const uint32_t mask = s->cap - 1;
    uint32_t gap = (uint32_t)(e - s->entries);
    for (uint32_t i = (gap + 1) & mask; s->entries[i].key; i = (i + 1) & mask) {
        if (((i - (uint32_t)s->entries[i].key) & mask) >= ((i - gap) & mask)) {
            s->entries[gap] = s->entries[i];
            gap = i;
        }
    }
    s->entries[gap] = (watch_entry){0};
    s->n--;
    t->n--;
}

/* Adds an entry to the recent set. If that is full, it replaces the older set, whose marks end. */
static watch_entry *add_entry(watch_table *t, watch_entry entry)
{
    if (t->recent.n == WATCH_KEYS_KEPT) {
        t->n -= t->older.n;
        free(t->older.entries);
        t->older = t->recent;
        t->recent = (watch_set){0};
    }
    if (2 * t->recent.n >= t->recent.cap)
        grow_set(&t->recent);
    watch_entry *e = find_slot(&t->recent, entry.key);
    *e = entry;
    t->recent.n++;
    t->n++;
    return e;
}

/* Returns the hash's entry in the recent set, where it is moved or created if necessary. */
static watch_entry *make_recent(watch_table *t, uint64_t hash)
{
    watch_entry *e = find_entry(&t->recent, hash);
    if (e)
        return e;
    e = find_entry(&t->older, hash);
    if (!e)
        return add_entry(t, (watch_entry){hash, ++t->last});
    const watch_entry moved = *e;
    remove_entry(t, &t->older, e);
    return add_entry(t, moved);
}

void watch_on_vshard_flush(watch_table *t, uint32_t vshard) { t->flushed[vshard] = t->last; }

void watch_invalidate_vshard(watch_table *t, uint32_t vshard) { t->voided[vshard] = t->flushed[vshard] = t->last; }

/* Whether the WATCH version `mark` predates the last invalidation of all watches in its vShard (key partition).
 * Versions start at a random value and may wrap around, so they are compared by their difference. */
static bool is_invalidated(const watch_table *t, uint32_t vshard, const watched *w, uint64_t mark)
{
    return vshard >= ND_VSHARDS || (int64_t)(mark - (w->length_bit ? t->flushed : t->voided)[vshard]) <= 0;
}

uint64_t watch_current_version(watch_table *t, uint32_t vshard, const nd_arg *key)
{
    const watched w = parse_watch_target(vshard, key);
    watch_entry *e = make_recent(t, w.hash);
    t->prefix_lengths |= w.length_bit;
    if (is_invalidated(t, vshard, &w, e->mark))
        e->mark = ++t->last;
    return e->mark;
}

bool watch_is_unchanged(const watch_table *t, uint32_t vshard, const nd_arg *key, uint64_t mark)
{
    const watched w = parse_watch_target(vshard, key);
    const watch_entry *e = find_entry(&t->recent, w.hash);
    if (!e)
        e = find_entry(&t->older, w.hash);
    return e && e->mark == mark && !is_invalidated(t, vshard, &w, mark);
}

/* Marks are never reused, so an entry whose mark has ended is of no further use. */
static void end_mark(watch_table *t, uint64_t hash)
{
    const watch_entry *e;
    if ((e = find_entry(&t->recent, hash)))
        remove_entry(t, &t->recent, e);
    else if ((e = find_entry(&t->older, hash)))
        remove_entry(t, &t->older, e);
    if (!t->n)
        t->prefix_lengths = 0;
}

void watch_on_key_change(watch_table *t, const nd_arg *key) { end_mark(t, nonzero_key_hash(key)); }

void watch_prefixes_changed(watch_table *t, uint32_t vshard, const nd_arg *key)
{
    if (nd_key_is_reserved(key->ptr, key->len))
        return;
    for (uint64_t lengths = t->prefix_lengths; lengths; lengths &= lengths - 1) {
        const uint32_t len = (uint32_t)__builtin_ctzll(lengths);
        if (len <= key->len)
            end_mark(t, hash_of_prefix(vshard, key->ptr, len));
    }
}

/* Writes that WATCH ignores, such as XREADGROUP, have a version of their own, under a name made of the key's hash. */
static nd_arg unwatched_version_key(const nd_arg *key, uint64_t *hash)
{
    *hash = nd_rowhash_key(key->ptr, key->len);
    return (nd_arg){(const uint8_t *)hash, sizeof *hash};
}

uint64_t changes_key_version(nd_engine *e, uint32_t vshard, const nd_arg *key)
{
    const nd_arg second = unwatched_version_key(key, &(uint64_t){0});
    return watch_current_version(e->watched, vshard, key) + watch_current_version(e->watched, vshard, &second);
}

void record_unreported_write(nd_engine *e, const nd_arg *key)
{
    const nd_arg second = unwatched_version_key(key, &(uint64_t){0});
    watch_on_key_change(e->watched, &second);
}
