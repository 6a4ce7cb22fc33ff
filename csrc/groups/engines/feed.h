/* feed.h: the change feed, which sends the current contents of changed rows (search/record.h) to the worker's sidecar
 * processes. The search and SQL sidecars each have their own feed.
 *
 * When a key that an index covers changes, its name is queued once for that index. The queues take turns, so one index
 * does not wait for the backlog of another. A row is read when Python takes the next records, and only declared fields
 * are sent. A new index is filled by a scan of all vShards; a vShard whose rows were dropped or replaced in bulk is
 * scanned again. A query waits until Python has taken its index's earlier changes, and the scan has finished.
 */
#ifndef ND_FEED_H
#define ND_FEED_H
#include "engine/dest.h"
#include "engine/engine.h"
#include "store/page_cache.h"

/* cffi:begin */
#define ND_FEED_INDEXES_MAX 1000
#define ND_FEED_SEARCH 0
#define ND_FEED_SQL 1
#define ND_FEEDS 2
#define ND_FEED_PRINTED 0x80 /* flag on the row type: values of JSON documents are sent as text */
#define ND_FEED_EMPTY 0x40   /* flag: report a row that has no indexed field as an empty document, not as deleted */

/* Declares the index at position `place` (0 to ND_FEED_INDEXES_MAX - 1) of the feed `of`, and schedules the scan that
 * fills it. The declaration is u8 row type, u8 number of fields, u16 number of prefixes, then the fields and the
 * prefixes, each as {u16 length, bytes}. n = 0 removes the index. Returns -EINVAL if a field's JSON path is invalid. */
int nd_engine_feed_open(nd_engine *e, uint32_t of, uint32_t place, const uint8_t *p, uint64_t n);
int nd_feed_is_valid(const uint8_t *p, uint64_t n); /* whether nd_engine_feed_open would accept the declaration */
uint64_t nd_engine_feed_unsent(const nd_engine *e, uint32_t of); /* returns the number of changes in all queues */
/* Queues the hashes that were sent with a field which has expired since. A query calls it first. */
void nd_engine_feed_queue_expired_fields(nd_engine *e, uint32_t of, int64_t now_ms);
/* These return how many changes were ever queued for the index at position `place`, and how many have left its queue. */
uint64_t nd_engine_feed_noted(const nd_engine *e, uint32_t of, uint32_t place);
uint64_t nd_engine_feed_taken(const nd_engine *e, uint32_t of, uint32_t place);
/* Returns in *p and *n the change records for about `rows` more rows, valid until the next call. *n is 0 if there is
 * nothing to send. */
void nd_engine_feed_next_records(nd_engine *e, uint32_t of, uint32_t rows, int64_t now_ms, const uint8_t **p,
                                 uint64_t *n);
/* Compares the first `count` of the keys {u32 length, bytes} with their fingerprints (search/record.h) in the index at
 * position `place`. Returns in *p and *n the current records of those that differ, valid until the next call. The
 * records have the position 0. This worker must have the keys' vShards. */
void nd_engine_feed_changed_records(nd_engine *e, uint32_t of, uint32_t place, const uint8_t *keys,
                                    const double *fingerprints, uint32_t count, const uint8_t **p, uint64_t *n);
/* Returns the set of the indexes whose queues hold more than about a quarter of a second of work. In such a set, an
 * index has the same bit in all workers, which it may share with others. */
uint64_t nd_engine_feed_lagging_indexes(nd_engine *e, uint32_t of, int64_t now_ms);
/* Returns the number of vShards still to be scanned to fill the index at position `place` of the feed `of`. */
uint32_t nd_engine_feed_vshards_left(const nd_engine *e, uint32_t of, uint32_t place);
uint32_t nd_engine_feed_unscanned_count(const nd_engine *e,
                                        uint32_t of); /* vShards still to be scanned for any index */
/* Whether all vShards in the 1024-bit set have been scanned to fill the index at position `place`. */
bool nd_engine_feed_is_backfilled(const nd_engine *e, uint32_t of, uint32_t place, const uint8_t vshards[128]);
/* Sends all rows again that have already been scanned, for a second process that gets the same records from here on.
 * Their vShards still count as scanned. Other scans pause until the copy ends. */
void nd_engine_feed_start_copy(nd_engine *e, uint32_t of);
bool nd_engine_feed_is_copying(const nd_engine *e, uint32_t of);
/* Whether the last call for records has paused its scan until rows arrive from disk. */
bool nd_engine_feed_awaits_disk(const nd_engine *e, uint32_t of);
/* cffi:end */

#define FEED_WAITING_MAX 1048576 /* most changed keys in all queues; beyond that, the key's vShard is rescanned */

typedef struct followed followed;
typedef struct feed_prefix feed_prefix;

typedef struct feed {
    followed *indexes[ND_FEED_INDEXES_MAX];
    uint32_t indexes_n;
    feed_prefix *prefixes; /* the prefixes of all indexes, sorted; NULL after a change, and rebuilt on demand */
    uint32_t prefixes_n;
    uint8_t scans[ND_VSHARDS]; /* pending scan of each vShard: 0 or SCAN_* bits (feed.c) */
    uint32_t unscanned;        /* number of vShards with a pending scan */
    followed *first, *last;    /* the indexes that have queued keys, in the order of their turns */
    uint64_t unsent;
    uint64_t noted[ND_FEED_INDEXES_MAX]; /* by position */
    bytes out;
    uint32_t scanning; /* the vShard being scanned */
    uint32_t uncopied; /* the number of vShards that a copy has left, which are the worker's last */
    uint64_t cursor;
    nd_page_wait wait;
    fetch_progress fetch; /* for the large rows of the scan's next step */
    bool sees_graphs;     /* the feed's indexes may cover the internal keys that store graphs */
} feed;

static inline bool feed_is_active(const nd_engine *e)
{
    for (uint32_t i = 0; i < ND_FEEDS; i++)
        if (e->feed[i].indexes_n)
            return true;
    return false;
}
void feed_on_key_change(nd_engine *e, uint32_t vshard, const nd_arg *key);
void feed_on_vshard_change(nd_engine *e, uint32_t vshard);
/* Whether an index of this set (nd_engine_feed_lagging_indexes) covers the key. */
bool feed_covers_key(feed *d, uint64_t indexes, const nd_arg *key);
void feed_free(nd_engine *e);
#endif
