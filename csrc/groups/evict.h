/* evict.h: enforces maxmemory: evicts keys by Redis's policies, and refuses writes when no key may be evicted.
 *
 * The limit is the node's. Each worker reports the size of its rows in shared memory, and adds up all reports in each
 * turn. Above the limit it samples keys of the groups that it leads, and scores them by the policy. The best quarter
 * are its candidates, and it reports the lowest of their scores as its cutoff. It deletes, through the log, only the
 * candidates that reach the cutoffs of all other workers. So the node's idlest keys go first, wherever they are. If that
 * frees too little, it wakes the others.
 *
 * A sample's rows are fetched from disk while the worker serves. Only if writes outrun that does the worker read them by
 * itself, which slows the writes down.
 *
 * Access history is kept in memory only, by key hash, so a group's new leader starts without any.
 */
#ifndef ND_EVICT_H
#define ND_EVICT_H
#include "engine/dest.h"
#include "engine/engine.h"

/* cffi:begin */
#define ND_EVICT_NONE 0
#define ND_EVICT_LRU 1
#define ND_EVICT_LFU 2
#define ND_EVICT_RANDOM 3
#define ND_EVICT_TTL 4
#define ND_EVICT_VOLATILE 8 /* flag: only keys with an expiry time may be evicted */
/* Sets the eviction policy, and the limit for the bytes of the node's keys and values; 0 means no limit.
 * Call it regularly: it also grows the access history. */
void nd_engine_set_eviction(nd_engine *e, uint32_t policy, uint64_t bytes_max);
/* Includes the node's other workers in the memory limit. Until then this worker acts as if it were alone. `shm` is
 * borrowed. */
void nd_engine_evict_attach_shm(nd_engine *e, nd_shm *shm);
/* Sets whether the rows of vShards first..last count towards the memory limit. Initially all do. */
void nd_engine_evict_set_counted_vshards(nd_engine *e, uint32_t first, uint32_t last, bool counts);
uint64_t nd_engine_evict_counted_bytes(nd_engine *e);
/* cffi:end */

typedef struct evict_candidate {
    uint64_t score; /* the highest is evicted first; comparable between workers and over time */
    uint64_t hash;
    uint32_t vshard, bytes, len;
    bool has_pages; /* the key has pages, which `bytes` does not include */
    uint8_t *key;
} evict_candidate;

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
void evict_enforce_limit(
    nd_engine *e); /* evicts keys or refuses writes if over the limit; called before and after each turn */
void evict_free(nd_engine *e);
#endif
