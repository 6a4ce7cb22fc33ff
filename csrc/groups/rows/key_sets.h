/* key_sets.h: approximate sets of keys, by which transactions detect conflicts. A set holds hashes, so it may report a
 * key that was never added, but it never misses one. A false match only makes a command wait or repeat.
 */
#ifndef ND_GROUPS_TXN_KEY_SETS_H
#define ND_GROUPS_TXN_KEY_SETS_H
#include "commands/cmd.h"
#include "commands/txn_records.h"
#include "store/rowhash.h"

#define KEY_HASHES 65536

/* Lock requests carry this hash to other nodes, so it must not change. */
static inline uint16_t key_hash(const nd_arg *key) { return (uint16_t)nd_rowhash_key(key->ptr, key->len); }

static inline void bit_set(uint64_t *bits, uint32_t i) { bits[i / 64] |= 1ull << i % 64; }
static inline bool bit_is_set(const uint64_t *bits, uint32_t i) { return bits[i / 64] >> i % 64 & 1; }

typedef struct vshard_bits {
    uint64_t bits[ND_VSHARDS / 64];
} vshard_bits;

bool vshards_intersect(const vshard_bits *a, const vshard_bits *b);
void vshards_join(vshard_bits *to, const vshard_bits *from);
uint32_t vshards_count(const vshard_bits *set);

/* Advances *vshard to the set's first vShard from there on. Returns false if there is none. */
static inline bool vshards_find_next(const vshard_bits *set, uint32_t *vshard)
{
    for (; *vshard < ND_VSHARDS; *vshard = (*vshard | 63) + 1) {
        const uint64_t rest = set->bits[*vshard / 64] >> *vshard % 64;
        if (rest) {
            *vshard += (uint32_t)__builtin_ctzll(rest);
            return true;
        }
    }
    return false;
}

/* Whether the command reads and writes only the keys that its arguments name. Any other command may touch every key of
 * its vShard. */
bool touches_only_named_keys(const nd_cmdrow *row);
/* Whether a watched key stands for many keys, as the prefixes that SQL watches do (groups/rows/watch.h). */
bool watch_is_prefix(const nd_arg *key);

typedef struct write_set { /* the keys that some commands may write */
    uint64_t keys[KEY_HASHES / 64];
    vshard_bits vshards; /* the vShards of all these commands */
    vshard_bits whole;   /* the vShards of the commands that may write unnamed keys */
} write_set;

/* Adds a write on one vShard. */
void write_set_add(write_set *w, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc);
void write_set_add_vshard(write_set *w, uint32_t vshard); /* adds all its keys */
void write_set_add_key(write_set *w, uint32_t vshard, const nd_arg *key);
/* Whether the writes may change this key, or a key with this watched prefix. */
bool write_set_has(const write_set *w, uint32_t vshard, const nd_arg *key);

#define FILTER_BITS 512

typedef struct key_filter { /* some keys of one vShard */
    uint64_t bits[FILTER_BITS / 64];
} key_filter;

static inline void key_filter_add(key_filter *f, uint32_t hash) { bit_set(f->bits, hash % FILTER_BITS); }
static inline bool key_filter_has(const key_filter *f, uint32_t hash)
{
    return bit_is_set(f->bits, hash % FILTER_BITS);
}
void key_filter_join(key_filter *to, const key_filter *from);

typedef struct lock_keys { /* the keys that a transaction locks in one vShard */
    key_filter used;       /* keys read, watched or written: nobody else may write them */
    key_filter written;    /* keys that may be written: nobody else may read them */
} lock_keys;

void lock_keys_add_all(lock_keys *k, bool writes);
/* Whether another client's command must wait for the lock. */
bool lock_keys_conflict(const lock_keys *k, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);

/* The terms of a lock request are a u8 with these flags, a u8 count and as many unfinished transactions
 * (nd_lock_request_unfinished_txns), and then the numbers of the filters' bits as u16 values, with TERMS_ONLY_READ
 * added to those that `written` lacks. Empty terms lock all keys. An odd last byte is not part of them. */
#define TERMS_WRITES_ALL 1
#define TERMS_USES_ALL 2
#define TERMS_EACH_WATCH 4 /* the reply must report on each watched key, for a batch */
#define TERMS_VOID ND_TERMS_VOID
#define TERMS_CONDITIONAL 16 /* the leader must add TERMS_VOID unless the watches hold (txn/conditional_locks.h) */
#define TERMS_ONLY_READ 0x8000
#define TERMS_BYTES_MAX (2 + ND_UNFINISHED_MAX * ND_TX_BYTES + 2 * (LISTED_KEYS_MAX + FILTER_BITS))
#define LISTED_KEYS_MAX 7

/* The keys of a lock request, at the coordinator. Most requests have few, and filters for them would fill its cache. */
typedef struct requested_keys {
    uint8_t flags, n;                 /* TERMS_WRITES_ALL and TERMS_USES_ALL; the length of `listed` */
    uint16_t listed[LISTED_KEYS_MAX]; /* as in the terms */
    lock_keys *further;               /* NULL until the list is full; the owner frees it */
} requested_keys;

void requested_keys_add(requested_keys *k, const nd_arg *key, bool writes); /* `key` may be a watched prefix */
void requested_keys_add_hash(requested_keys *k, uint32_t hash, bool writes);
void requested_keys_add_all(requested_keys *k, bool writes);
void requested_keys_add_command(requested_keys *k, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* Encodes the terms of a lock request, and returns their size. */
uint32_t lock_terms_encode(const requested_keys *k, uint8_t flags, const nd_tx *unfinished, uint32_t n,
                           uint8_t out[TERMS_BYTES_MAX]);
uint8_t lock_request_flags(const nd_arg *terms);
void lock_keys_add_bits(lock_keys *k, const nd_arg *bits); /* the u16 values that end the terms */
void lock_keys_add_terms(lock_keys *k, const nd_arg *terms);
#endif
