/* log_tail.h: an in-memory cache of a replicated group's newest log entries, which feeds replication and apply.
 *
 * A group with members on other nodes is `shared`. Its entries come from this worker's batches (the batch owns the
 * bytes until its commands have their replies) or from another leader (as copies). The tail is a contiguous range of
 * indexes up to the end of the group's log; older entries are read from the log files. Entries are dropped oldest
 * first, and only after they are applied here.
 */
#ifndef ND_LOG_TAIL_H
#define ND_LOG_TAIL_H
#include "engine/group.h"

/* cffi:begin */
#define ND_TAIL_BYTES_MAX 67108864 /* of one worker's tails: above it applied entries are dropped */

/* Sets the service of this replica for clients. leads: it takes commands, until lease_us (CLOCK_BOOTTIME) for reads.
 * leader: the member that does, 0 = nobody is known; it and the term stand in the metrics at once, for whoever routes. */
void nd_engine_serve(nd_engine *e, uint32_t group, uint32_t leads, uint64_t lease_us, uint64_t term, uint32_t leader);
/* 1: the group has members elsewhere, and its entries are kept from now on. 0: it has none, and what was kept goes. */
void nd_engine_share(nd_engine *e, uint32_t group, uint32_t shared);
/* An entry that no batch of this worker stands for; it takes the place of those from its index on. Copied. */
void nd_engine_keep(nd_engine *e, uint32_t group, uint64_t index, uint64_t term, uint32_t kind, const uint8_t *p,
                    uint32_t len);
uint64_t nd_engine_kept_from(nd_engine *e, uint32_t group); /* first index in the tail; 0 = it is empty */
/* Bytes that nd_engine_entries writes for first..last, 0 = not all of them are in the tail. */
uint64_t nd_engine_entries_bytes(nd_engine *e, uint32_t group, uint64_t first, uint64_t last);
/* For each entry u32 bytes, u32 kind, payload: as they stand behind an append's head in a frame between members. */
void nd_engine_entries(nd_engine *e, uint32_t group, uint64_t first, uint64_t last, uint8_t *out);
/* The same of entries that were read from the log; the bytes written, or that would be when out is NULL. */
uint64_t nd_tail_parts(const nd_wal_rec *recs, uint32_t n, uint8_t *out);
/* A snapshot took the place of everything up to index: what was under way there is answered UNKNOWN. */
void nd_engine_installed(nd_engine *e, uint32_t group, uint64_t index, uint64_t term);
/* cffi:end */

typedef struct log_tail_entry {
    uint64_t term;
    uint8_t *p;
    batch *own; /* whose bytes p are; NULL: the tail's */
    uint32_t len;
    uint32_t kind;
} log_tail_entry;

log_tail_entry *log_tail_at(log_tail *t, uint64_t index); /* NULL: not there */
/* The batch was proposed: its entry is the newest of the tail. */
void log_tail_add_own(nd_engine *e, group *g, batch *b);
/* The batch's commands are answered: the tail takes its bytes over if it has the entry still. */
void log_tail_take_over(nd_engine *e, group *g, batch *b);
void log_tail_free(nd_engine *e, group *g);
#endif
