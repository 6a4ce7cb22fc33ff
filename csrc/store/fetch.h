/* fetch.h: reads rows of LMDB on other threads, so that the loop thread does not wait for the disk.
 *
 * A fetch is only a hint. Its thread brings a row's pages into the page cache, and hands nothing back. The loop thread
 * then reads the row in the ordinary way, from its own transaction. So a checkpoint, flush or install that happens in
 * between can waste a fetch, but cannot make a row wrong.
 *
 * Between nd_store_begin_deferring_reads and nd_store_fetch_deferred_reads, a call that would read from disk notes what it needs, and
 * returns ND_STORE_DEFERRED. What was noted becomes one request. The threads serve all requests in turn, one row at a
 * time, so a large request does not delay small ones.
 *
 * Handing a row to a thread costs more than reading it from the page cache. While all recent reads were that fast,
 * nothing is deferred. The first slow read ends this.
 */
#ifndef ND_FETCH_H
#define ND_FETCH_H
#include "store/store.h"

/* cffi:begin */
#define ND_FETCH_THREADS_MAX 64
typedef struct nd_fetch_stats {
    uint64_t fetches;        /* rows and ranges that the threads have read */
    uint64_t outstanding;    /* requested, and not yet taken by the loop thread */
    uint64_t blocking_reads; /* reads of the loop thread that no fetch had prepared */
} nd_fetch_stats;

/* Allows fetches on up to `threads` threads, which start when they are needed. Call it once, before an engine uses the
 * store. `delay_us` simulates a slow disk: each fetch takes between half and one and a half times as long. Returns 0
 * or -errno. */
int nd_store_fetch_start(nd_store *s, uint32_t threads, uint32_t delay_us);
void nd_store_fetch_stats(const nd_store *s, nd_fetch_stats *out);
/* For the simulator: after the first call, fetches run only in the second, on the caller's thread. */
void nd_store_fetch_without_threads(nd_store *s);
void nd_store_run_fetches(nd_store *s, uint32_t count);
/* cffi:end */

#define ND_STORE_DEFERRED (-EINPROGRESS)

/* Returns a descriptor that is readable while nd_store_next_completed_fetch has work, or -1 if the store does not
 * fetch. */
int nd_store_fetch_fd(const nd_store *s);
/* Whether the store fetches, and some vShard has rows that are only on disk. Looks at every vShard. */
bool nd_store_has_cold_rows(const nd_store *s);
/* Whether the vShard is owned, and has keys or pages that are only on disk. */
bool nd_store_vshard_has_cold_data(const nd_store *s, uint32_t vshard);
bool nd_store_has_cold_pages(const nd_store *s, uint32_t vshard);
/* Counts the pages of the vShard that were read from LMDB. The count wraps around. */
uint16_t nd_store_pages_read(const nd_store *s, uint32_t vshard);

enum nd_residence {
    ND_ROW_WHOLE, /* the row is in memory and owns no pages, or does not exist */
    ND_ROW_PAGED, /* the row is in memory, but its pages may not be */
    ND_ROW_COLD   /* the row may be on disk */
};
/* Says where a key's row is, without reading from disk. `place` is what nd_store_prefetch returned for the key. */
enum nd_residence nd_store_locate_row(nd_store *s, uint32_t vshard, const nd_arg *key, uint64_t place);

/* Starts deferring disk reads. Returns false, and defers nothing, if the store has no fetch threads, is held or has a
 * savepoint, or while the page cache answers all reads. */
bool nd_store_begin_deferring_reads(nd_store *s);
/* Pauses or resumes deferring between begin and end. The reads already deferred are kept. */
void nd_store_set_defer_reads(nd_store *s, bool on);
/* Returns how many rows and ranges were noted since nd_store_begin_deferring_reads. */
uint32_t nd_store_deferred_read_count(const nd_store *s);
/* Starts to fetch the deferred reads for `owner`. Returns false if there is nothing to wait for. Otherwise
 * nd_store_next_completed_fetch will return the owner, unless that is NULL. */
bool nd_store_fetch_deferred_reads(nd_store *s, void *owner);
/* Loads the rows of finished requests into memory, at most *rows_left, which it lowers. Returns the owner of a request
 * that is complete now, or NULL if there is none for the moment. */
void *nd_store_next_completed_fetch(nd_store *s, uint32_t *rows_left);
/* Counts the rows and ranges that the threads have begun to read. It stands still while the disk hangs. */
uint64_t nd_store_fetches_begun(const nd_store *s);
/* Detaches all requests from their owners. */
void nd_store_detach_fetch_requests(nd_store *s);

/* Notes the missing pages among those that the next calls of nd_coll_free_orphan will delete (coll.c). */
void nd_coll_read_ahead_orphan(nd_store *s, uint32_t vshard, uint32_t leaves);

/* ---- for the store's own files ---- */

typedef struct nd_fetch_read { /* a read from LMDB that the loop thread is about to do */
    uint32_t vshard, slice;
    uint64_t place;
    const nd_arg *key; /* NULL: a range, which begins at `place` */
    uint32_t rows;     /* length of a range */
    uint64_t began_ns; /* set by nd_fetch_try_defer_read; 0 if the read is not timed */
} nd_fetch_read;

/* Returns true if the read is deferred. Otherwise the caller reads, and then calls nd_fetch_read_ended. */
bool nd_fetch_try_defer_read(nd_store *s, nd_fetch_read *read);
/* The same for a scan. No read transaction may be open. */
bool nd_fetch_try_defer_scan(nd_store *s, nd_fetch_read *scan);
void nd_fetch_read_ended(nd_store *s, const nd_fetch_read *read, uint32_t bytes);
/* Waits for the reads in progress, and drops all requests. */
void nd_fetch_stop(nd_store *s);
#endif
