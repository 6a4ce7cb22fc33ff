/* lmdbio.h: the LMDB environment of one store: rows and meta rows as bytes, transactions, growth of the map.
 *
 * The byte tables are in docs/internals/formats/store.md. Two threads use it: the loop thread reads through one renewed read transaction
 * (and writes in installs), the checkpoint thread writes. map_lock is held while the loop reads and while the map is moved;
 * write_lock for the length of a write transaction. Pointers from a read end with nd_lmdb_read_end.
 * Return codes: 0, 1 or -errno. -ENOSPC: the disk is full, the transaction left no trace. -EOVERFLOW: the map was too small, the
 * transaction left no trace and the next one begins by growing it. -ENOTSUP: a newer format. -EUCLEAN: not such an environment, or
 * its meta rows are damaged. Damage elsewhere has the codes ND_LMDB_BAD_*.
 */
#ifndef ND_LMDBIO_H
#define ND_LMDBIO_H
#include <errno.h>
#include <lmdb.h>
#include <pthread.h>

#include "base/database.h"
#include "base/hash.h"
#include "store/readahead.h"
#include "store/rowhash.h"
#include "store/store.h"

#define ND_SMALL_PAGE_BYTES 4096
#define ND_ROW_KEY_SHORT_MAX 400 /* longer keys are stored under a second hash */
#define ND_ROW_KEY_BYTES_MAX 415
#define ND_SLICE_PAGES 0x80000000u    /* flag in a slice number: selects its pages */
#define ND_SLICE_ADJACENT 0x40000000u /* a collection's pages lie next to each other: page_order.h */

#define ND_LMDB_BAD_VALUE (-EBADR)           /* a row's value is damaged; the row can still be replaced or deleted */
#define ND_LMDB_BAD_TREE (-EBADSLT)          /* a page, key or row header is damaged; the transaction must end */
#define ND_LMDB_BAD_WRITE (-ENOTRECOVERABLE) /* LMDB crashed in a write; the process must end */

static inline bool nd_lmdb_is_damage(int rc)
{
    return rc == ND_LMDB_BAD_VALUE || rc == ND_LMDB_BAD_TREE || rc == ND_LMDB_BAD_WRITE;
}

typedef struct nd_lmdb {
    MDB_env *env;
    MDB_dbi rows, meta, expiry;
    MDB_txn *reader; /* the loop thread's transaction, reset between reads */
    pthread_mutex_t map_lock, write_lock;
    pthread_rwlock_t growth_lock; /* shared by the fetch threads while they read; exclusive while the map is moved */
    pthread_mutex_t growth_turn;  /* keeps new readers out while a growth waits for the lock */
    char *path;
    uint64_t map_bytes;
    uint32_t page_bytes;
    bool map_full;       /* the last write transaction wanted a larger map */
    nd_sip sip, sip2;    /* hash seeds: one orders all keys, the other shortens long keys */
    uint32_t slice_next; /* the next unused slice number; raised under write_lock */
    uint32_t version;    /* the environment's format version; at least 2 once it has a collection */
    bool salvaging;      /* the copies of damaged meta rows are read in their place; nobody writes meanwhile */
    /* The first transaction ids in which new rows and metadata, and then all rows, have checksums. SIZE_MAX: not
     * yet. */
    _Atomic size_t sums_from, all_sums_from;
    _Atomic uint64_t commits; /* number of write transactions */
    _Atomic uint32_t marks_n; /* number of damage marks (quarantine.h) */
    _Atomic uint8_t marks[ND_VSHARDS + 1];
    bool verifies_writes; /* write_check.h works with this build of LMDB */
} nd_lmdb;

/* A row as stored: borrowed until the transaction ends or changes the page. */
typedef struct nd_disk_row {
    uint64_t hash;
    nd_arg key;
    const uint8_t *val;
    uint32_t len;
    uint8_t type;
    int64_t expire_ms;
} nd_disk_row;

/* The row's term in its vShard's state hash. */
static inline uint64_t nd_disk_row_hash(const nd_disk_row *row)
{
    return nd_rowhash(nd_rowhash_key(row->key.ptr, row->key.len), row->type, row->expire_ms, row->val, row->len);
}

/* Rows of databases 1 to 15, by number, and how many of them expire. */
typedef struct nd_numbered {
    uint32_t rows[ND_DB_HIDDEN + 1], expiring[ND_DB_HIDDEN + 1];
} nd_numbered;

typedef struct nd_vshard_head {
    uint32_t slice, group;
    uint64_t applied_index, applied_term, count, hash, expiring, answers, pages, orphans;
    nd_numbered numbered;
    uint64_t bytes;        /* of the keys and values; stored in a row of its own, which nd_lmdb_vshard_bytes reads */
    bool lacks_bytes;      /* `bytes` is unknown or estimated, and is not stored */
    nd_table_usage tables; /* likewise in a row of its own */
    bool lacks_tables;
} nd_vshard_head;

typedef struct nd_wtx {
    MDB_txn *txn;
    MDB_cursor *rows;
    uint64_t bytes;       /* upper bound on the disk space that the transaction needs */
    uint32_t version;     /* the format version that its rows need */
    nd_table_view before; /* the rows as they were when the transaction began */
    bool paced;           /* the commit keeps only one write in flight */
} nd_wtx;

/* A row whose key and head are verified. */
typedef struct nd_found {
    MDB_val k, v; /* the raw key and value in LMDB */
    uint32_t slice;
    bool has_sums;
    uint32_t head_sum, value_sum;
} nd_found;

typedef struct nd_walk {
    const nd_lmdb *io;
    MDB_cursor *cursor;
    uint32_t slice;
    bool more; /* row is valid, but its value only after nd_walk_verify */
    nd_disk_row row;
    nd_found found;
    nd_readahead ahead;
} nd_walk;

/* A position in a slice's index of expiry times. */
typedef struct nd_expiry_at {
    int64_t ms;
    uint64_t hash;
} nd_expiry_at;

typedef struct nd_expiry_walk {
    const nd_lmdb *io;
    MDB_cursor *cursor;
    uint32_t slice;
    bool more; /* at and key are valid */
    nd_expiry_at at;
    nd_arg key;
} nd_expiry_walk;

/* The progress of building a slice's expiry index. */
typedef struct nd_unindexed {
    bool cleared;  /* the slice's old index entries are deleted */
    uint64_t hash; /* the rows with a lower hash are indexed */
} nd_unindexed;

/* The metadata row of a damaged vShard whose rows in LMDB do not match its header (quarantine.h). */
#define ND_ROWS_LOST 1     /* a salvage could not read some rows */
#define ND_ROWS_DOUBTFUL 2 /* some rows may be wrong or outdated */
typedef struct nd_quarantine {
    uint64_t spilled_bytes; /* size of the vShard's `damaged-N` file */
    uint8_t flags;
} nd_quarantine;

/* How much a transaction may still delete. */
typedef struct nd_quota {
    uint64_t rows, bytes;
} nd_quota;

/* cffi:begin */
/* LMDB's message for the last -EIO or -EUCLEAN that it caused in any thread; NULL if there was none since the last
 * call. */
const char *nd_lmdb_failure(void);
/* The version of the library that is loaded, as major << 16 | minor << 8 | patch. */
int nd_lmdb_version(void);
/* cffi:end */

/* -EPROTO: the environment's pages are too large for this version of LMDB. */
int nd_lmdb_open(nd_lmdb *io, const char *path, uint64_t map_bytes);
void nd_lmdb_close(nd_lmdb *io);
/* Opens an environment for reading alone, beside the process that writes it. nd_lmdb_close closes it. -ENOENT: it was never
 * written. -EAGAIN: a process with the same id, in another PID namespace, has it open. */
int nd_lmdb_open_foreign(nd_lmdb *io, const char *path, bool salvaging);
/* Begins a read transaction after nd_lmdb_open_foreign. mdb_txn_abort ends it. */
int nd_lmdb_foreign_read_begin(nd_lmdb *io, MDB_txn **txn);

/* Gives all meta rows checksums, and all rows that are written from now on. */
int nd_lmdb_use_checksums(nd_lmdb *io);
/* Records that all rows of live slices have checksums. From then on a row without them is damaged. */
int nd_lmdb_require_checksums(nd_lmdb *io);

/* The number by which a row sorts within its slice. It is the key's hash, except for adjacent pages. Walks give it out as the
 * row's `hash`; calls that name a row take either. */
uint64_t nd_lmdb_row_sort_key(const nd_lmdb *io, uint32_t slice, uint64_t hash, const nd_arg *key);

/* ---- the loop thread's reads ---- */
int nd_lmdb_read_begin(nd_lmdb *io);
void nd_lmdb_read_end(nd_lmdb *io);
/* Begins a separate read transaction. Reading through it needs map_lock, and mdb_txn_abort ends it. */
int nd_lmdb_snapshot(nd_lmdb *io, MDB_txn **txn);
/* A short read transaction for a fetch thread. The map stays in place until it ends, and the loop thread can read meanwhile. */
int nd_lmdb_shared_read_begin(nd_lmdb *io, MDB_txn **txn);
void nd_lmdb_yield_map_lock(nd_lmdb *io); /* lets the map move now; the transaction must have no cursor */
void nd_lmdb_shared_read_end(nd_lmdb *io, MDB_txn *txn);
/* Reads and verifies a row. If it is absent, verifies the keys on both sides, because a damaged key must not read as
 * absent. */
int nd_lmdb_row_get(nd_lmdb *io, MDB_txn *txn, uint32_t slice, uint64_t hash, const nd_arg *key, nd_disk_row *out);
/* Requests the row's leaf from the kernel (readahead.h). */
void nd_lmdb_request_row(const nd_lmdb *io, nd_table_view *rows, uint32_t slice, uint64_t hash, const nd_arg *key);
/* Calls nd_request_range for a walk from `hash` on. Large values are requested whole if `bytes` limits the range. */
uint64_t nd_lmdb_request_rows(MDB_txn *txn, uint32_t slice, uint64_t hash, uint64_t rows, uint64_t bytes);
/* Walk the rows of a slice in order of their hash, from `hash` on. */
int nd_walk_open(nd_walk *w, nd_lmdb *io, MDB_txn *txn, uint32_t slice, uint64_t hash);
/* Like nd_walk_open, for a long walk in a read transaction: it requests the pages ahead, with large values if `values`. */
int nd_walk_open_ahead(nd_walk *w, nd_lmdb *io, MDB_txn *txn, uint32_t slice, uint64_t hash, bool values);
int nd_walk_next(nd_walk *w);
int nd_walk_verify(const nd_walk *w); /* reads the row's whole value */
/* Move to the row after `key` (of this hash), or to the first row of a higher hash when it is gone. */
int nd_walk_seek_after(nd_walk *w, uint64_t hash, const nd_arg *key);
void nd_walk_close(nd_walk *w);
/* Calls fn with the hashes of up to *rows keys of a slice from *hash on, and updates both. Returns 1 if more are left,
 * 0, or -errno. It reads no values, and does not block the loop thread's reads. */
int nd_lmdb_scan_key_hashes(nd_lmdb *io, uint32_t slice, uint64_t *hash, uint64_t *rows, void (*fn)(void *, uint64_t),
                            void *ctx);

/* ---- write transactions ---- */
int nd_lmdb_write_begin(nd_lmdb *io, uint64_t bytes, nd_wtx *w);
/* Defers the syncs of transactions if `late`. Otherwise syncs now, and each later transaction. Returns 0 or -errno. */
int nd_lmdb_defer_syncs(nd_lmdb *io, bool late);
/* Commit and sync when rc is 0, else abort; returns the outcome. */
int nd_lmdb_write_end(nd_lmdb *io, nd_wtx *w, int rc);
/* Runs fn in a write transaction, and again if the map was too small. */
int nd_lmdb_write(nd_lmdb *io, uint64_t bytes, int (*fn)(nd_lmdb *, nd_wtx *, void *), void *ctx);
uint64_t nd_lmdb_disk_bytes(const nd_lmdb *io); /* free disk space, or UINT64_MAX if unknown */
/* If less than 2 × floor_bytes of the disk is free, punches holes for free pages until 4 × is. */
int nd_lmdb_release_free_pages(nd_lmdb *io, uint64_t floor_bytes);
/* Punches holes for the free pages from *page on, which is 0 at first and at the end, for a bounded time. 1 = call again. */
int nd_lmdb_punch_step(nd_lmdb *io, uint64_t *page);
/* Tells the bytes of the tables' pages, and those that the file takes on disk. Returns false if they are unknown. */
bool nd_lmdb_file_usage(nd_lmdb *io, uint64_t *used, uint64_t *allocated);
bool nd_lmdb_has_old_reader(nd_lmdb *io); /* whether a reader keeps freed pages from being reused */
/* Put and delete also update the expiry index. With `fresh`, put returns -EEXIST if the key exists. */
int nd_lmdb_row_put(nd_lmdb *io, nd_wtx *w, uint32_t slice, const nd_disk_row *row, bool fresh);
int nd_lmdb_row_del(nd_lmdb *io, nd_wtx *w, uint32_t slice, uint64_t hash, const nd_arg *key);
/* Puts a row into a stage, which has no index. */
int nd_lmdb_row_stage(nd_lmdb *io, nd_wtx *w, uint32_t stage, const nd_disk_row *row);
/* Deletes rows, pages and index entries of a slice. Returns 1 if some may be left, 0 if none is, or -errno. */
int nd_lmdb_slice_delete_batch(nd_lmdb *io, nd_wtx *w, uint32_t slice, nd_quota *quota);

/* ---- the index of expiry times: an entry for each row with an expiry, unless its slice is marked as unindexed ---- */
/* Walks a slice's entries in order of time. The walk must be closed, also after a failure. */
int nd_expiry_walk_open(nd_expiry_walk *w, nd_lmdb *io, MDB_txn *txn, uint32_t slice, nd_expiry_at from);
int nd_expiry_walk_next(nd_expiry_walk *w);
void nd_expiry_walk_close(nd_expiry_walk *w);
int nd_lmdb_expiry_has(nd_lmdb *io, MDB_txn *txn, uint32_t slice, const nd_disk_row *row);
/* Takes the next step in indexing the first unindexed slice. Returns 1, 0 if there is none, or -errno. */
int nd_lmdb_expiry_build(nd_lmdb *io, nd_wtx *w, uint32_t rows_max);

/* ---- meta rows: get 1 = found, 0 = none ---- */
/* Completes a header with the size of its rows. If that was never stored, it estimates the size from the pages in use,
 * and leaves `lacks_bytes` set. Returns 0 or -errno. */
int nd_lmdb_vshard_bytes(nd_lmdb *io, MDB_txn *txn, uint32_t vshard, nd_vshard_head *head);
int nd_lmdb_vshard_get(nd_lmdb *io, MDB_txn *txn, uint32_t vshard, nd_vshard_head *out);
int nd_lmdb_vshard_put(nd_lmdb *io, nd_wtx *w, uint32_t vshard, const nd_vshard_head *head);
/* state and state_len are borrowed. */
int nd_lmdb_group_get(nd_lmdb *io, MDB_txn *txn, uint32_t group, uint64_t *index, uint64_t *term, nd_arg *state);
int nd_lmdb_group_put(nd_lmdb *io, nd_wtx *w, uint32_t group, uint64_t index, uint64_t term, const nd_arg *state);
/* Slices whose rows are to be deleted, by number; drop_first returns one of them. */
int nd_lmdb_dropped_slice_put(nd_lmdb *io, nd_wtx *w, uint32_t slice);
int nd_lmdb_dropped_slice_first(nd_lmdb *io, MDB_txn *txn, uint32_t *slice);
int nd_lmdb_dropped_slice_del(nd_lmdb *io, nd_wtx *w, uint32_t slice);
/* The list of slices that installs are filling. Any that remain when the store is opened are deleted. */
int nd_lmdb_pending_install_put(nd_lmdb *io, nd_wtx *w, uint32_t slice);
int nd_lmdb_pending_install_first(nd_lmdb *io, MDB_txn *txn, uint32_t *slice);
int nd_lmdb_pending_install_del(nd_lmdb *io, nd_wtx *w, uint32_t slice);
/* A vShard too large for one transaction: its changed rows are all in a stage, and are merged from there into its slice
 * until its header becomes `head`. A staged row of type 0 is a deletion. first: 1 = found one, 0 = none; has: 1, 0. */
int nd_lmdb_pending_merge_put(nd_lmdb *io, nd_wtx *w, uint32_t vshard, uint32_t stage, const nd_vshard_head *head);
int nd_lmdb_pending_merge_first(nd_lmdb *io, MDB_txn *txn, uint32_t *vshard, uint32_t *stage, nd_vshard_head *head);
int nd_lmdb_pending_merge_get(nd_lmdb *io, MDB_txn *txn, uint32_t vshard, uint32_t *stage, nd_vshard_head *head);
int nd_lmdb_pending_merge_has(nd_lmdb *io, MDB_txn *txn, uint32_t vshard);
int nd_lmdb_pending_merge_del(nd_lmdb *io, nd_wtx *w, uint32_t vshard);
int nd_lmdb_quarantine_get(nd_lmdb *io, MDB_txn *txn, uint32_t vshard,
                           nd_quarantine *out); /* zeroes if there is none */
int nd_lmdb_quarantine_put(nd_lmdb *io, nd_wtx *w, uint32_t vshard, const nd_quarantine *state);
int nd_lmdb_quarantine_del(nd_lmdb *io, nd_wtx *w, uint32_t vshard);
/* Slices whose index of expiry times is incomplete. */
int nd_lmdb_unindexed_slice_put(nd_lmdb *io, nd_wtx *w, uint32_t slice, const nd_unindexed *state);
int nd_lmdb_unindexed_slice_first(nd_lmdb *io, MDB_txn *txn, uint32_t *slice, nd_unindexed *state);
int nd_lmdb_unindexed_slice_has(nd_lmdb *io, MDB_txn *txn, uint32_t slice);
int nd_lmdb_unindexed_slice_del(nd_lmdb *io, nd_wtx *w, uint32_t slice);
/* Stores the next unused slice number. Never lowers it, because an install may have raised it since a checkpoint
 * began. */
int nd_lmdb_save_next_slice_number(nd_lmdb *io, nd_wtx *w, uint32_t slice_next);
#endif
