/* key_sets.c: see key_sets.h. */
#include "groups/rows/key_sets.h"

#include <stdlib.h>
#include <string.h>

#include "base/database.h"
#include "engine/entry.h"
#include "groups/rows/watch.h"

bool vshards_intersect(const vshard_bits *a, const vshard_bits *b)
{
    uint64_t both = 0;
    for (uint32_t i = 0; i < ND_VSHARDS / 64; i++)
        both |= a->bits[i] & b->bits[i];
    return both != 0;
}

void vshards_join(vshard_bits *to, const vshard_bits *from)
{
    for (uint32_t i = 0; i < ND_VSHARDS / 64; i++)
        to->bits[i] |= from->bits[i];
}

uint32_t vshards_count(const vshard_bits *set)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < ND_VSHARDS / 64; i++)
        n += (uint32_t)__builtin_popcountll(set->bits[i]);
    return n;
}

bool touches_only_named_keys(const nd_cmdrow *row)
{
    const uint32_t reach_further =
        ND_CMD_INTERNAL | ND_CMD_GROUP_ALL | ND_CMD_ONCE | ND_CMD_TO_DB | ND_CMD_PATTERNS | ND_CMD_SCRIPT;
    /* Compaction rules link time series, and renaming one updates its partners. */
    const bool follows_rules = row->traits & (ND_TRAIT_SERIES | ND_TRAIT_RENAMES);
    return !(row->flags & reach_further) && nd_cmdrow_has_keys(row) && !follows_rules;
}

bool watch_is_prefix(const nd_arg *key)
{
    return key->len > ND_OWN_PREFIX_BYTES && nd_key_is_reserved(key->ptr, key->len) &&
           key->ptr[ND_OWN_PREFIX_BYTES] == WATCH_PREFIX_MARK;
}

void write_set_add_vshard(write_set *w, uint32_t vshard)
{
    bit_set(w->vshards.bits, vshard);
    bit_set(w->whole.bits, vshard);
}

void write_set_add_key(write_set *w, uint32_t vshard, const nd_arg *key)
{
    bit_set(w->vshards.bits, vshard);
    bit_set(w->keys, key_hash(key));
}

void write_set_add(write_set *w, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    bit_set(w->vshards.bits, vshard);
    if (!touches_only_named_keys(row)) {
        bit_set(w->whole.bits, vshard);
        return;
    }
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++)
        bit_set(w->keys, key_hash(&argv[k]));
}

bool write_set_has(const write_set *w, uint32_t vshard, const nd_arg *key)
{
    return bit_is_set(w->vshards.bits, vshard) &&
           (bit_is_set(w->whole.bits, vshard) || watch_is_prefix(key) || bit_is_set(w->keys, key_hash(key)));
}

void key_filter_join(key_filter *to, const key_filter *from)
{
    for (uint32_t i = 0; i < FILTER_BITS / 64; i++)
        to->bits[i] |= from->bits[i];
}

static void lock_keys_add_hash(lock_keys *k, uint32_t hash, bool writes)
{
    key_filter_add(&k->used, hash);
    if (writes)
        key_filter_add(&k->written, hash);
}

void lock_keys_add_all(lock_keys *k, bool writes)
{
    memset(&k->used, 0xFF, sizeof k->used);
    if (writes)
        k->written = k->used;
}

bool lock_keys_conflict(const lock_keys *k, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    const key_filter *f = row->flags & ND_CMD_WRITE ? &k->used : &k->written;
    bool meets = !touches_only_named_keys(row);
    for (uint32_t n = 0, i; !meets && (i = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++)
        meets = key_filter_has(f, key_hash(&argv[i]));
    return meets;
}

void requested_keys_add_hash(requested_keys *k, uint32_t hash, bool writes)
{
    const uint16_t term = (uint16_t)(hash % FILTER_BITS | (writes ? 0 : TERMS_ONLY_READ));
    for (uint32_t i = 0; i < k->n; i++)
        if (k->listed[i] == term)
            return;
    if (k->n < LISTED_KEYS_MAX) {
        k->listed[k->n++] = term;
        return;
    }
    k->further = k->further ? k->further : calloc(1, sizeof *k->further);
    ND_ASSERT(k->further);
    lock_keys_add_hash(k->further, hash, writes);
}

void requested_keys_add_all(requested_keys *k, bool writes) { k->flags |= writes ? TERMS_WRITES_ALL : TERMS_USES_ALL; }

void requested_keys_add(requested_keys *k, const nd_arg *key, bool writes)
{
    if (watch_is_prefix(key))
        requested_keys_add_all(k, writes);
    else
        requested_keys_add_hash(k, key_hash(key), writes);
}

void requested_keys_add_command(requested_keys *k, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    const bool writes = (row->flags & ND_CMD_WRITE) != 0;
    if (!touches_only_named_keys(row)) {
        requested_keys_add_all(k, writes);
        return;
    }
    for (uint32_t n = 0, i; (i = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++)
        requested_keys_add(k, &argv[i], writes);
}

static uint8_t *encode_filter_bits(const lock_keys *k, uint8_t *out)
{
    for (uint32_t word = 0; word < FILTER_BITS / 64; word++)
        for (uint64_t left = k->used.bits[word]; left; left &= left - 1, out += 2) {
            const uint32_t bit = 64 * word + (uint32_t)__builtin_ctzll(left);
            put16(out, (uint16_t)(key_filter_has(&k->written, bit) ? bit : bit | TERMS_ONLY_READ));
        }
    return out;
}

uint32_t lock_terms_encode(const requested_keys *k, uint8_t flags, const nd_tx *unfinished, uint32_t n,
                           uint8_t out[TERMS_BYTES_MAX])
{
    uint8_t *end = out + 2;
    out[0] = flags | k->flags;
    out[1] = (uint8_t)n;
    for (uint32_t i = 0; i < n; i++, end += ND_TX_BYTES)
        memcpy(end, &unfinished[i], ND_TX_BYTES);
    if (k->flags & TERMS_WRITES_ALL)
        return (uint32_t)(end - out);
    memcpy(end, k->listed, sizeof k->listed);
    end += k->n * sizeof *k->listed;
    return (uint32_t)((k->further ? encode_filter_bits(k->further, end) : end) - out);
}

uint8_t lock_request_flags(const nd_arg *terms) { return terms->len < 2 ? TERMS_WRITES_ALL : terms->ptr[0]; }

void lock_keys_add_bits(lock_keys *k, const nd_arg *bits)
{
    for (uint32_t at = 0; at + 2 <= bits->len; at += 2)
        lock_keys_add_hash(k, get16(bits->ptr + at), !(get16(bits->ptr + at) & TERMS_ONLY_READ));
}

void lock_keys_add_terms(lock_keys *k, const nd_arg *terms)
{
    const uint8_t flags = lock_request_flags(terms);
    if (flags & (TERMS_WRITES_ALL | TERMS_USES_ALL))
        lock_keys_add_all(k, flags & TERMS_WRITES_ALL);
    const uint32_t at = 2 + nd_lock_request_unfinished_txns(terms).len;
    if (at < terms->len)
        lock_keys_add_bits(k, &(nd_arg){terms->ptr + at, terms->len - at});
}
