/* wal.h: the write-ahead log's format, pure: encode a turn, check and read a segment's bytes. No IO here (walio.h does it), so
 * that the simulated disk uses the same bytes. Byte tables of segment header, append header and record are at the top of wal.c.
 *
 * One append = the records of all groups of one turn, behind one header {segment id, append sequence, previous append's CRC,
 * length, CRC}. It is valid as a whole or not at all. Buffers belong to the caller; nothing is kept; any thread may call.
 */
#ifndef ND_WAL_H
#define ND_WAL_H
#include "base/nd.h"

/* cffi:begin */
#define ND_WAL_ENTRY 1      /* one entry of a group: term, index, payload */
#define ND_WAL_HARD_STATE 2 /* term and vote (payload: u64 node, u64 replica id) of a group */
#define ND_WAL_TRUNCATE 3   /* the group's log ends before index */
#define ND_WAL_COMPACT 4    /* entries of the group up to index (of that term) are in a synced checkpoint */
#define ND_WAL_CONFIG 5     /* the group's configuration (payload) as of index */
#define ND_WAL_REWRITE \
    6 /* payload = {u8 type, payload of that type}: copied forward from the live WAL index by compaction */
#define ND_WAL_MARK 7       /* clean shutdown: everything before is durable */
#define ND_WAL_PROBE 8      /* disk liveness of an idle worker */
#define ND_WAL_QUARANTINE 9 /* the group may neither vote nor lead: begin (payload 1) or end (payload 0) */
#define ND_WAL_REPLICA \
    10 /* replica `index` of the group is here (payload 1), or was removed (payload 0): a tombstone */
#define ND_WAL_TYPE_MAX 10

/* Kinds of entries: a field of the record, never guessed from the payload. 0 in records that are not entries. */
#define ND_WAL_NOOP 1    /* a leader's first entry; no payload */
#define ND_WAL_DATA 2    /* commands, for the state machine */
#define ND_WAL_MEMBERS 3 /* the group's configuration from this entry on */
#define ND_WAL_KIND_MAX 3

#define ND_WAL_VERSION 1
#define ND_WAL_SEGMENT_HEADER_BYTES 4096
#define ND_WAL_APPEND_HEADER_BYTES 64
#define ND_WAL_RECORD_HEADER_BYTES 32
#define ND_WAL_ALIGN 512 /* appends begin and end at multiples of it, and where the disk's physical sectors end */
#define ND_WAL_SECTOR_MAX 4096
#define ND_WAL_APPEND_BYTES_MAX 33554432
#define ND_WAL_FLAG_AGAIN 1 /* recovery's synced copy of the last append: same sequence, it takes the old one's place */

typedef struct nd_wal_rec {
    uint8_t type;
    uint8_t kind; /* the kind of an entry, even a rewritten one; otherwise 0 */
    uint32_t group;
    uint64_t term;
    uint64_t index;
    const uint8_t *data; /* payload, borrowed for the call (encode) or a view into the scanned bytes (scan) */
    uint32_t len;
} nd_wal_rec;

typedef struct nd_wal_segment {
    uint32_t version;
    uint64_t log_id;     /* random, the same in all segments of one log */
    uint64_t number;     /* rises by one per segment; also in the file's name */
    uint64_t segment_id; /* random per use of a file: stale bytes of an earlier use never validate */
    uint64_t bytes;      /* size of the file */
} nd_wal_segment;

/* An append's position and predecessor: the input of encoding, and the output of checking. */
typedef struct nd_wal_append {
    uint64_t segment_id;
    uint64_t sequence; /* 1 for the first append of a log */
    uint64_t off;      /* offset of the append header in the segment */
    uint64_t bytes;    /* output: header to the end of padding; the next append begins at off + bytes */
    uint32_t prev_crc; /* CRC of the previous append; 0 for the first */
    uint32_t crc;      /* output */
    uint32_t flags;
    uint32_t records; /* output */
    uint32_t sector; /* encode's input: a probe fills the append up to a multiple of it, so that no later write shares a
                         physical sector with it; a power of two up to ND_WAL_SECTOR_MAX, 0 = no filling */
} nd_wal_append;

/* ---- segment header: exactly ND_WAL_SEGMENT_HEADER_BYTES ---- */
void nd_wal_segment_encode(uint8_t *buf, const nd_wal_segment *seg);
/* Parses a segment header. Returns 0, -EBADMSG if it is invalid, or -ENOTSUP for another format version (only
 * seg->version is set). */
int nd_wal_segment_read(const uint8_t *buf, uint64_t len, nd_wal_segment *seg);

/* ---- encode ---- */
/* Returns an append's encoded size with all padding, which depends on at->flags and at->sector. */
uint64_t nd_wal_append_bytes(const nd_wal_append *at, const nd_wal_rec *recs, uint32_t n);
/* Returns how many records from the first on fit in one append of at most bytes_max, a multiple of the sector. */
uint32_t nd_wal_count_fitting_records(const nd_wal_rec *recs, uint32_t n, uint64_t bytes_max);
uint64_t nd_wal_record_bytes(uint32_t payload); /* encoded size of one record, with padding */
/* Encodes an append, and sets bytes, crc and records in *at. Returns the bytes written, or -ENOBUFS, with nothing
 * written, if cap is too small. */
int64_t nd_wal_append_encode(uint8_t *buf, uint64_t cap, nd_wal_append *at, const nd_wal_rec *recs, uint32_t n);

/* ---- check and read; seg points at the segment's first byte, len bytes of it are there ---- */
/* Returns 1 if a valid append begins at off, 0 if none with this segment id does, or -EBADMSG if it is torn or
 * damaged. */
int nd_wal_append_check(const uint8_t *seg, uint64_t len, uint64_t off, uint64_t segment_id, nd_wal_append *out);
/* Finds the first valid append at or after off. Returns 1, or 0 if there is none. */
int nd_wal_append_find(const uint8_t *seg, uint64_t len, uint64_t off, uint64_t segment_id, nd_wal_append *out);
/* Unwraps a rewritten record, and sets *rewritten to 1 if it was one. Returns 0; -ENOTSUP if rec->type is from a later
 * version; or -EBADMSG for an empty rewrite, an entry without a kind, or another record with one. Any kind of entry is
 * accepted: one above ND_WAL_KIND_MAX stops its group, not the log. */
int nd_wal_record_open(nd_wal_rec *rec, int *rewritten);
/* Reads and unwraps the next record of a checked append; *pos starts at 0. Returns 1, 0 at the end, or
 * nd_wal_record_open's error. */
int nd_wal_record_next(const uint8_t *seg, const nd_wal_append *at, uint64_t *pos, nd_wal_rec *rec, int *rewritten);

/* Gets the records of a checked append without unwrapping rewritten ones. Returns their number; fills at most cap. */
uint32_t nd_wal_append_raw(const uint8_t *seg, const nd_wal_append *at, nd_wal_rec *recs, uint32_t cap);

/* Reads the record at off in a checked segment, without unwrapping it. Returns 0, or -EBADMSG if it is invalid. */
int nd_wal_record_at(const uint8_t *seg, uint64_t len, uint64_t off, nd_wal_rec *rec);

/* ---- indexes and commits of groups with a single member ---- */
typedef struct nd_commit {
    uint32_t group;
    uint64_t first, last; /* indexes, inclusive */
} nd_commit;
/* Make each record the next entry of its group: last[group] is raised, term[group] is given; groups must be < n_groups. */
void nd_wal_assign_indexes(nd_wal_rec *recs, uint32_t n, uint32_t n_groups, const uint64_t *term, uint64_t *last);
/* Fills out (room for n) with the index ranges of n assigned records, merging neighbours. Returns their number. */
uint32_t nd_wal_commit_ranges(const nd_wal_rec *recs, uint32_t n, nd_commit *out);
/* cffi:end */
#endif
