/* wal_index.h: what a log holds of each group: hard state, configurations, and term, kind, size and place of every live
 * entry.
 *
 * Recovery and normal operation share one set of rules. At start the caller reads segment files, oldest first, and
 * hands each one's bytes over twice: nd_wal_index_segment indexes them, then nd_wal_index_entries gives the live
 * entries out in log order, thousands per call. While the log is written, nd_wal_index_add_append indexes each append as it
 * is submitted. So the WAL index of a running log is the WAL index that its restart will find. Pure: one thread; no
 * buffer is kept. 24 bytes per live entry. Entries that compaction wrote again stand out of order in the file
 * (`reordered`): those groups are read by position instead (nd_wal_index_entry).
 */
#ifndef ND_WAL_INDEX_H
#define ND_WAL_INDEX_H
#include "base/nd.h"
#include "wal/wal.h"

/* cffi:begin */
#define ND_WAL_INDEX_CONFIG_BYTES_MAX 4096

typedef struct nd_wal_index nd_wal_index;

typedef struct nd_wal_index_group {
    uint64_t first, last; /* live entries; last = first - 1: none */
    uint64_t last_term;   /* term of entry `last`, or of the compaction mark if there is none */
    uint64_t compact_index, compact_term;
    uint64_t hard_term, hard_vote[2]; /* node, replica id */
    uint64_t replica;                 /* id of the newest replica that was here */
    uint32_t configs;                 /* number of known configurations; see nd_wal_index_config */
    uint8_t has_hard, has_replica, removed, quarantined, reordered;
} nd_wal_index_group;

/* A configuration: the base (as of the compaction mark, or the founders') and one per live entry that carries one, rising. */
typedef struct nd_wal_index_config_row {
    uint64_t index, term;
    uint32_t len;
    uint8_t *bytes; /* borrowed until the next segment or append is indexed */
} nd_wal_index_config_row;

typedef struct nd_wal_index_entry_row {
    uint64_t at; /* segment << 32 | offset of the record header */
    uint64_t term;
    uint32_t len; /* payload length */
    uint32_t kind;
} nd_wal_index_entry_row;

typedef struct nd_wal_index_run {
    uint64_t first, last, term;
} nd_wal_index_run;

/* How far the chain of appends reached, and where it stopped. */
typedef struct nd_wal_index_end {
    uint64_t sequence;            /* sequence of the last valid append; 0 = none yet */
    uint64_t segment, off, bytes; /* position and size of the last valid append */
    uint32_t crc, prev_crc;
    uint32_t clean;     /* 1 if the last append marks a clean shutdown */
    uint32_t type;      /* -ENOTSUP: the unknown record type */
    uint64_t stop_off;  /* in the segment just read: where valid appends end, or the bad one */
    uint64_t later_off; /* -EBADMSG: a valid append after it, 0 = the chain itself is broken at stop_off */
    uint64_t appends;   /* number of valid appends in the segment just read */
    uint32_t torn;      /* 1 = an append of this segment begins at stop_off but is cut */
} nd_wal_index_end;

nd_wal_index *nd_wal_index_new(void);
void nd_wal_index_free(nd_wal_index *b);
/* Indexes the next segment; last[group] (of ND_GROUPS_MAX) is raised to the highest entry index the segment holds,
 * whatever happened to the entry later. 0, or: -EBADMSG = damaged (end->stop_off, later_off), -ENOTSUP = record type of
 * a later version, -ENOENT = an entry without its predecessor (end->stop_off), -ENOMEM. After a failure the WAL index
 * may only be freed. */
int nd_wal_index_segment(nd_wal_index *b, const nd_wal_segment *seg, const uint8_t *bytes, uint64_t len, uint64_t *last,
                         nd_wal_index_end *end);
/* Indexes an append that is being written at `off` of the segment; last[] as above. 0, or -errno as above. */
int nd_wal_index_add_append(nd_wal_index *b, const nd_wal_rec *recs, uint32_t n, uint64_t segment, uint64_t off,
                            uint64_t *last);
const nd_wal_index_group *nd_wal_index_group_get(const nd_wal_index *b, uint32_t group);
/* Returns configuration i of a group: 0 is the base. */
const nd_wal_index_config_row *nd_wal_index_config(const nd_wal_index *b, uint32_t group, uint32_t i);
/* Returns a live entry; later ones follow it in memory. Valid until the next segment or append is indexed. */
const nd_wal_index_entry_row *nd_wal_index_entry(const nd_wal_index *b, uint32_t group, uint64_t index);
/* Reads up to cap of the live entries first..last from `bytes`, the segment's contents from `off` on. Returns their
 * number, 0 if the first is incomplete there, or -EIO if other data is in an entry's place. */
int64_t nd_wal_index_read(const nd_wal_index *b, uint32_t group, uint64_t first, uint64_t last, uint64_t segment,
                          uint64_t off, const uint8_t *bytes, uint64_t len, nd_wal_rec *recs, uint32_t cap);
/* Lists the runs of live entries with equal terms. Returns their number; fills at most cap. */
uint32_t nd_wal_index_term_runs(const nd_wal_index *b, uint32_t group, nd_wal_index_run *out, uint32_t cap);
/* Reads the live entries of the segment in log order, those with index > after[group] only, groups that are reordered
 * left out. Fills at most cap records (views into bytes). *off (0 = first append) is where to begin and is moved to
 * where to go on: at `stop` (the stop_off of the first reading) the segment is done. Checks the bytes again: -EIO when
 * they are not what they were. */
int64_t nd_wal_index_entries(const nd_wal_index *b, const nd_wal_segment *seg, const uint8_t *bytes, uint64_t stop,
                             const uint64_t *after, uint64_t *off, nd_wal_rec *recs, uint32_t cap);
uint32_t nd_wal_index_records_max(const nd_wal_index *b); /* most records in one append: the minimum for cap */
/* cffi:end */
#endif
