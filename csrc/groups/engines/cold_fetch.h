/* cold_fetch.h: suspends commands that need time series samples from object storage (commands/series/cold.h) until
 * Python has fetched them, and then retries them.
 *
 * A command that lacked samples has changed nothing. Commands in transactions and scripts do not wait: they get an
 * error, and find the samples when the client retries.
 */
#ifndef ND_COLD_FETCH_H
#define ND_COLD_FETCH_H
#include "commands/series/cold.h"
#include "groups/queues/deferred.h"

/* cffi:begin */
/* Sets the size of the cache of parts (runs of time series samples) fetched from object storage. `used` is 1 if series
 * on this worker may have parts in object storage. */
void nd_engine_cold_set_cache_size(nd_engine *e, uint64_t bytes_max, uint32_t used);
/* Returns in *p and *n the parts (runs of samples) that commands have needed from object storage since the last call
 * (see request_archived_part in commands/series/cold.c), valid until the next call. The result is a request number for
 * nd_engine_cold_resume, or 0 if no part is needed. */
uint64_t nd_engine_cold_fetch_requests(nd_engine *e, const uint8_t **p, uint64_t *n);
/* Caches a run of samples fetched from object storage and returns 1, or returns 0 if it does not match the hash. */
int nd_engine_cold_fetched(nd_engine *e, const uint8_t *part, uint32_t n, uint64_t hash);
/* Retries the commands that wait for the fetch request `number`, or fails them with `error` if that is not empty. */
void nd_engine_cold_resume(nd_engine *e, uint64_t number, const char *error);
/* Scans some rows from *cursor on for parts (runs of time series samples) that are due to move to object storage, and
 * returns them in *p and *n, valid until the next call. *cursor is 0 again at the end of the vShard. Finds nothing
 * unless this worker leads the vShard. Returns 1 if the output was full: scan the same rows again after moving these
 * parts. */
int nd_engine_cold_parts_to_archive(nd_engine *e, uint32_t vshard, uint64_t *cursor, int64_t after_ms,
                                    const uint8_t **p, uint64_t *n);
/* Scans like nd_engine_cold_parts_to_archive, but for the names of the storage objects that the vShard's time series refer to
 * (series_list_objects). Returns -EAGAIN unless this worker leads the vShard. */
int nd_engine_cold_list_objects(nd_engine *e, uint32_t vshard, uint64_t *cursor, const uint8_t **p, uint64_t *n);
/* cffi:end */

typedef struct colds { /* one per worker */
    struct nd_cold cold;
    deferred_cmd *first, *last; /* commands that wait for object storage, oldest first */
    uint64_t number;            /* id of the next fetch request to object storage (nd_engine_cold_fetch_requests) */
    bool used;                  /* series on this worker may have samples in object storage */
    nd_reply given, found;
} colds;

void cold_fetch_init(nd_engine *e);
void cold_fetch_free(nd_engine *e);
/* Queues a command that needs series samples from object storage, until they are fetched. */
void cold_fetch_enqueue(nd_engine *e, const vshard_request *req);
/* Returns true if the write's key is a time series with samples in object storage, which the write may need. */
static inline bool cold_fetch_may_be_needed(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv)
{
    nd_row found;
    return e->colds->used && (row->traits & ND_TRAIT_SERIES) &&
           nd_store_get(e->store, vshard, &argv[1], (int64_t)(e->stamp >> 16), false, &found) == 1 &&
           found.type == ND_TYPE_COLD;
}
#endif
