/* log_tail.h: an in-memory cache of a replicated group's newest log entries, which feeds replication and apply.
 *
 * A group with members on other nodes is `shared`. Its entries come from this worker's batches of writes (a batch owns
 * the bytes until its commands have their replies) or from another leader (as copies). The tail is a contiguous range
 * of indexes up to the end of the group's log; older entries are read from the log files. Entries are dropped oldest
 * first, once a worker's tails take twice its gather_bytes_max, and only after they are applied here. That count includes
 * the rings and malloc's overhead, which are a large share with small entries.
 */
#ifndef ND_LOG_TAIL_H
#define ND_LOG_TAIL_H
#include "engine/group.h"

/* cffi:begin */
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
/* Forgets the entries up to `index`. */
void log_tail_discard_up_to(nd_engine *e, group *g, uint64_t index);
void log_tail_free(nd_engine *e, group *g);
/* Caches an entry in the place of all from its index on. */
void log_tail_append(nd_engine *e, group *g, uint64_t index, log_tail_entry x);
#endif
