/* evict.h: enforces maxmemory: evicts keys by Redis's policies, and refuses writes when no key may be evicted.
 *
 * Ten times a second, Python sets the memory limit for this worker's rows (workers/shard/eviction.py). Above the limit,
 * the worker samples a few random keys in the groups that it leads, and deletes the policy's best candidates through
 * the log. Access history is kept in memory only, by key hash, so a group's new leader starts without any.
 */
#ifndef ND_EVICT_H
#define ND_EVICT_H
#include "engine/engine.h"

/* cffi:begin */
#define ND_EVICT_NONE 0
#define ND_EVICT_LRU 1
#define ND_EVICT_LFU 2
#define ND_EVICT_RANDOM 3
#define ND_EVICT_TTL 4
#define ND_EVICT_VOLATILE 8 /* only keys that expire */
/* bytes_max: of keys and values here; 0 = no bound. */
void nd_engine_evict(nd_engine *e, uint32_t policy, uint64_t bytes_max);
/* Sets whether the rows of vShards first..last count for that limit. At first all do. */
void nd_engine_evict_counts(nd_engine *e, uint32_t first, uint32_t last, bool counts);
uint64_t nd_engine_evict_counted_bytes(nd_engine *e);
/* cffi:end */

typedef struct evict_candidate {
    uint64_t score; /* the highest goes first */
    uint32_t vshard, bytes, len;
    uint8_t *key;
} evict_candidate;

typedef struct evictor { /* of the engine */
    uint32_t policy;
    uint64_t bytes_max;
    uint32_t *
        uses; /* by hash; 0 = not yet. LRU: when, in ms. LFU: when (24 bits, tenths of a second), how often (8 bits, logarithmic) */
    uint64_t uses_cap;
    uint64_t random;
    uint8_t *last; /* key that was evicted last: more go when it has gone */
    uint32_t last_len, last_vshard;
    uint64_t last_us;
    uint64_t again_us;                           /* none may go: when to look again */
    uint16_t uncounted[ND_VSHARDS], uncounted_n; /* vShards of this worker whose rows do not count, in no order */
} evictor;

void evict_used(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
void evict_look(nd_engine *e); /* at the end of each turn */
void evict_free(nd_engine *e);
#endif
