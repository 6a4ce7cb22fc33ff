/* access_history.h: the state of eviction (vshard/evict.h), in which every command records its keys.
 *
 * The history is kept in memory only, by key hash, so a group's new leader starts without any.
 */
#ifndef ND_GROUPS_ROWS_ACCESS_HISTORY_H
#define ND_GROUPS_ROWS_ACCESS_HISTORY_H
#include "engine/engine.h"
#include "store/rowhash.h"

/* cffi:begin */
#define ND_EVICT_NONE 0
#define ND_EVICT_LRU 1
#define ND_EVICT_LFU 2
#define ND_EVICT_RANDOM 3
#define ND_EVICT_TTL 4
#define ND_EVICT_VOLATILE 8 /* flag: only keys with an expiry time may be evicted */
/* cffi:end */

#define TENTH_US 100000

typedef struct evictor { /* one per worker */
    uint32_t policy;
    uint64_t bytes_max;
    /* Access history, indexed by key hash; 0 = never accessed. LRU: the time of the last access in ms. LFU: that time
     * in tenths of a second (24 bits) and a logarithmic access count (8 bits). */
    uint32_t *uses;
    uint64_t uses_cap;
    uint64_t random;
    uint64_t sample_seed; /* stays the same while a sample waits for the disk, so that it finds the fetched rows */
    fetch_progress fetch; /* of that sample */
    uint64_t least_bytes; /* this worker's smallest size since the node has exceeded the limit */
    uint8_t *last;        /* the key evicted last; the next eviction pass waits until its delete is applied */
    uint32_t last_len, last_vshard;
    uint64_t last_us;
    uint64_t evicting; /* bytes of the keys whose deletes are under way */
    uint64_t again_us; /* earliest time of the next sample, after one that evicted nothing */
    uint64_t over_us;  /* since when the node is above the limit; 0 = it is not */
    uint64_t woke_us;  /* when this worker last woke the others */
    bool leads_keys;   /* this worker led some keys at the last sample, evictable or not */
    nd_shm *shm;       /* shared memory with the workers' reports; if NULL, only `alone` counts */
    nd_memory_report alone;
    uint16_t uncounted[ND_VSHARDS], uncounted_n; /* vShards exempt from the memory limit, unordered */
} evictor;

/* Record an access to one key, or to the keys of a client's command. Call only while `uses` is not NULL. */
void evict_record_access(nd_engine *e, const nd_arg *key);
void evict_record_command_access(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);

static inline uint64_t evictor_next_random(evictor *x) { return nd_mix64(x->random += 0x9e3779b97f4a7c15u); }

static inline uint32_t policy_without_volatile_flag(uint32_t policy) { return policy & ~(uint32_t)ND_EVICT_VOLATILE; }

/* Scores the key with this hash by the policy LRU or LFU. The highest is evicted first. */
uint64_t access_history_score(const nd_engine *e, uint64_t hash);
/* Grows the access history to about one entry per key. Each doubling duplicates the old table, so that every key still
 * finds its entry. */
void grow_access_history(nd_engine *e);
#endif
