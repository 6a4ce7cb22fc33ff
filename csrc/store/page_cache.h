/* page_cache.h: lets the loop thread's long reads find their pages in the page cache. All calls are hints (readahead.h). */
#ifndef ND_PAGE_CACHE_H
#define ND_PAGE_CACHE_H
#include "store/store.h"

/* cffi:begin */
/* Whether the cut's next chunk of this size can be read without waiting for the disk. If not, some of its pages have been
 * requested, and the caller asks again soon. A page that does not arrive is given up on. */
bool nd_vshard_export_is_cached(nd_vshard_export *c, uint64_t bytes);
/* Reads a part of a file into the page cache, in turns with other background work. Any thread but the loop's may call it. */
void nd_page_cache_load(int fd, uint64_t at, uint64_t end);
/* Lets walks go on as soon as they have requested their pages: for a file system that reads them into its own cache. */
void nd_store_disable_page_waits(nd_store *s);
/* cffi:end */

/* A walk's wait for its next pages. Zeros are the initial state. */
typedef struct nd_page_wait {
    uint64_t page; /* the page that is awaited; 0 = none */
    uint64_t since_ns;
} nd_page_wait;

/* Like nd_vshard_export_is_cached, for nd_store_scan. */
bool nd_store_scan_is_cached(nd_store *s, uint32_t vshard, uint64_t cursor, uint32_t rows, nd_page_wait *wait);
/* Returns whether the walk should go on, given the first page that it lacks, or 0. */
bool nd_page_wait_is_over(nd_store *s, nd_page_wait *wait, uint64_t missing);

/* ---- with the deferred reads of fetch.h ---- */

/* Whether the store fetches, and the loop thread has read from disk since the last call. */
bool nd_store_has_read_disk(nd_store *s);
/* Ends deferring, and requests the noted rows from the kernel instead of from the fetch threads. */
void nd_store_request_deferred_reads(nd_store *s);
void nd_store_defer_scan(nd_store *s, uint32_t vshard, uint64_t cursor, uint32_t rows); /* only notes the range */
#endif
