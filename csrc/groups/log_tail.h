/* log_tail.h: an in-memory cache of a replicated group's newest log entries, which feeds replication and apply.
 *
 * A group with members on other nodes is `shared`. Its entries come from this worker's batches of writes (a batch owns
 * the bytes until its commands have their replies) or from another leader (as copies). The tail is a contiguous range
 * of indexes up to the end of the group's log; older entries are read from the log files. Entries are dropped oldest
 * first, once a worker caches twice its gather_bytes_max, and only after they are applied here.
 */
#ifndef ND_LOG_TAIL_H
#define ND_LOG_TAIL_H
#include "engine/group.h"

/* cffi:begin */
/* Sets the replica's role. If `leads` is set, the replica accepts commands, and serves reads until its lease ends at
 * lease_us (CLOCK_BOOTTIME). `leader` is the leading member, or 0 if none is known. The leader and the term are
 * published in the metrics at once, where routing reads them. */
void nd_engine_set_role(nd_engine *e, uint32_t group, uint32_t leads, uint64_t lease_us, uint64_t term,
                        uint32_t leader);
/* Sets whether the group has members on other nodes. If so, its entries are cached from now on; otherwise its cache is
 * freed. */
void nd_engine_set_replicated(nd_engine *e, uint32_t group, uint32_t shared);
/* Copies a log entry that did not come from this worker's batches of writes, such as another leader's entry, into the
 * cache. It replaces all cached entries from its index on. */
void nd_engine_cache_entry(nd_engine *e, uint32_t group, uint64_t index, uint64_t term, uint32_t kind, const uint8_t *p,
                           uint32_t len);
uint64_t nd_engine_first_cached_index(nd_engine *e,
                                      uint32_t group); /* returns the first cached log index, or 0 if none */
/* Returns the number of bytes that nd_engine_copy_cached_entries writes for entries first..last, or 0 if some are not
 * cached. */
uint64_t nd_engine_entries_bytes(nd_engine *e, uint32_t group, uint64_t first, uint64_t last);
/* Copies the cached entries first..last to `out`, each as u32 length, u32 kind, payload. This is the format that
 * follows the header of a Raft AppendEntries message. */
void nd_engine_copy_cached_entries(nd_engine *e, uint32_t group, uint64_t first, uint64_t last, uint8_t *out);
/* Encodes entries that were read from the log files as nd_engine_copy_cached_entries does, and returns the number of
 * bytes. If `out` is NULL, only computes the size. */
uint64_t nd_encode_log_entries(const nd_wal_rec *recs, uint32_t n, uint8_t *out);
/* Records that a snapshot has replaced the log up to `index`. Pending writes that were proposed up to that index get
 * the error UNKNOWN, as they may or may not have been committed. */
void nd_engine_snapshot_installed(nd_engine *e, uint32_t group, uint64_t index, uint64_t term);
/* cffi:end */

typedef struct log_tail_entry {
    uint64_t term;
    uint8_t *p;
    batch *own; /* the batch of writes that owns the buffer p; NULL if the cache owns it */
    uint32_t len;
    uint32_t kind;
    bool is_fetching; /* other threads are reading the rows that it needs (parking.h) */
} log_tail_entry;

log_tail_entry *log_tail_at(log_tail *t, uint64_t index); /* returns NULL if the entry is not cached */
/* Caches the log entry of a batch that this worker has just proposed. The batch still owns the entry's buffer. */
void log_tail_add_proposed(nd_engine *e, group *g, batch *b);
/* Transfers ownership of a finished batch's entry buffer to the cache, if that entry is still cached. */
void log_tail_adopt_buffer(nd_engine *e, group *g, batch *b);
/* Forgets the entries up to `index`, which will never be applied here. Their clients get UNKNOWN. */
void log_tail_discard_up_to(nd_engine *e, group *g, uint64_t index);
void log_tail_free(nd_engine *e, group *g);
#endif
