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
 */
#ifndef ND_EVICT_H
#define ND_EVICT_H
#include "engine/engine.h"

/* cffi:begin */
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

void evict_enforce_limit(
    nd_engine *e); /* evicts keys or refuses writes if over the limit; called before and after each turn */
void evict_free(nd_engine *e);
#endif
