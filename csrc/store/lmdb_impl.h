/* lmdb_impl.h: what the files behind lmdbio.h share: formats, numbers as bytes, LMDB's return codes as ours. */
#ifndef ND_LMDB_IMPL_H
#define ND_LMDB_IMPL_H
#include "store/lmdbio.h"
#include "store/trap.h"

/* 0.9.90 is the prerelease of 1.0. nodedb_node/native/store.py checks the library that is loaded. */
#if MDB_VERSION_MAJOR > 0 || MDB_VERSION_PATCH >= 90
#error "nodedb-node needs LMDB 0.9, because later versions have another file format"
#endif

#define FORMAT_VERSION 10
#define FORMAT_ALL_SUMS 10 /* every row has checksums */
#define FORMAT_SUMS 9      /* meta rows and new rows have checksums */
#define FORMAT_BLOOM 8     /* with Bloom filters: rows of type 14 */
#define FORMAT_ADJACENT 7  /* with adjacent pages */
#define FORMAT_GRAPHS 6    /* with graphs: rows of type 13, or of the hidden database */
#define FORMAT_VECTORS 5   /* with rows of the types 11 and 12 */
#define FORMAT_OWNED 4     /* with rows of the types from 7 to 10 */
#define FORMAT_NUMBERED 3  /* with rows of databases 1 to 15 */
#define FORMAT_PAGES 2     /* with collections */
#define FORMAT_PLAIN 1     /* without collections, so earlier versions can read it */

/* Saves LMDB's error code for nd_lmdb_failure, and returns `code`. */
int nd_lmdb_record_error(int mdb_code, int code);
int nd_lmdb_copy_hash_seeds(nd_lmdb *io, nd_wtx *w,
                            const nd_lmdb *from); /* copies the hash seeds into an empty environment */
int nd_lmdb_sync_directory(const char *path);     /* syncs the directory */
/* lmdbrows.c: moves the cursor as mdb_cursor_get does with at->k, and verifies the head of the row there. Returns 1, 0 if there is
 * none, or -errno. The row may belong to another slice than the one that the caller reads. */
int nd_lmdb_move_cursor(const nd_lmdb *io, MDB_cursor *c, MDB_cursor_op op, uint32_t slice, nd_found *at,
                        nd_disk_row *row);
int nd_lmdb_value_verify(const nd_found *at, const nd_disk_row *row);
/* lmdbexpiry.c: updates the row's index entry. old_ms is its previous expiry, or 0 if it had none or is new. */
int nd_lmdb_expiry_move(nd_lmdb *io, nd_wtx *w, uint32_t slice, const nd_disk_row *row, int64_t old_ms);
int nd_lmdb_expiry_delete_batch(nd_lmdb *io, nd_wtx *w, uint32_t slice,
                                nd_quota *quota); /* as nd_lmdb_slice_delete_batch */
/* lmdbmeta.c: marks the slices of all vShards that have rows with an expiry. */
int nd_lmdb_mark_all_unindexed(nd_lmdb *io, MDB_txn *txn);
/* Read or write a metadata row, verifying or adding its checksum. get returns 1, 0 if it is absent, or -errno. */
int nd_lmdb_meta_get(const nd_lmdb *io, MDB_txn *txn, MDB_val k, MDB_val *v);
int nd_lmdb_meta_put(const nd_lmdb *io, MDB_txn *txn, MDB_val k, MDB_val v);
/* Verifies and removes the checksum at the end of *v. Returns 1 or -EUCLEAN. */
int nd_lmdb_meta_strip_checksum(const MDB_val *k, MDB_val *v);
int nd_lmdb_meta_verify(const nd_lmdb *io, MDB_txn *txn); /* verifies all metadata rows, their order and their count */
int nd_lmdb_meta_add_sums(const nd_lmdb *io, MDB_txn *txn);
int nd_lmdb_drop_pending_installs(nd_lmdb *io,
                                  MDB_txn *txn); /* schedules the slices of unfinished installs for deletion */

#define SUM_BYTES 4
#define META_COPY 0x20 /* in the first byte of a meta row's key: its second copy, which lies on another page */

static inline bool writes_checksums(const nd_lmdb *io, MDB_txn *txn) { return mdb_txn_id(txn) >= io->sums_from; }

/* Compares keys as LMDB does. */
static inline int key_order(const MDB_val *a, const MDB_val *b)
{
    const int order = memcmp(a->mv_data, b->mv_data, a->mv_size < b->mv_size ? a->mv_size : b->mv_size);
    return order ? order : (a->mv_size > b->mv_size) - (a->mv_size < b->mv_size);
}

static inline void put_big_endian(uint8_t *p, uint64_t x, unsigned bytes)
{
    for (unsigned i = 0; i < bytes; i++)
        p[i] = (uint8_t)(x >> (8 * (bytes - 1 - i)));
}

static inline uint64_t get_big_endian(const uint8_t *p, unsigned bytes)
{
    uint64_t x = 0;
    for (unsigned i = 0; i < bytes; i++)
        x = x << 8 | p[i];
    return x;
}

static inline void put_little_endian(uint8_t **p, uint64_t x, unsigned bytes)
{
    for (unsigned i = 0; i < bytes; i++)
        *(*p)++ = (uint8_t)(x >> (8 * i));
}

static inline uint64_t get_little_endian(const uint8_t **p, unsigned bytes)
{
    uint64_t x = nd_load_partial_word(*p, bytes < 8 ? bytes : 7);
    if (bytes == 8)
        x |= (uint64_t)(*p)[7] << 56;
    *p += bytes;
    return x;
}

static inline int errno_from_lmdb(int rc)
{
    switch (rc) {
    case 0:
        return 0;
    case ENOSPC:
    case EDQUOT:
    case EFBIG:
        return -ENOSPC;
    case MDB_MAP_FULL:
        return -EOVERFLOW;
    case MDB_READERS_FULL:
        return -EMFILE;
    case MDB_KEYEXIST:
        return -EEXIST;
    case MDB_VERSION_MISMATCH: /* of the data or the lock file */
        return -EMEDIUMTYPE;
    case MDB_INVALID:
        return nd_lmdb_record_error(rc, -EUCLEAN);
    case MDB_CORRUPTED:
    case MDB_PAGE_NOTFOUND:
    case MDB_CURSOR_FULL:
    case MDB_INCOMPATIBLE:
    case MDB_BAD_TXN: /* an earlier call has failed */
    case MDB_BAD_DBI:
    case ND_MDB_FAULT:
        return ND_LMDB_BAD_TREE;
    case MDB_PAGE_FULL: /* a page's sizes did not add up while its nodes were being moved */
    case ND_MDB_WRITE_FAULT:
        return ND_LMDB_BAD_WRITE;
    default:
        return rc > 0 ? -rc : nd_lmdb_record_error(rc, -EIO);
    }
}

/* LMDB refuses a read transaction after a failure, until it is renewed. */
static inline int renew_read_txn(MDB_txn *txn)
{
    mdb_txn_reset(txn);
    return errno_from_lmdb(mdb_txn_renew(txn));
}

/* Turns a damage code into -EUCLEAN, for damage outside the rows and their index, which belongs to no vShard. */
static inline int as_store_corruption(int rc) { return nd_lmdb_is_damage(rc) ? -EUCLEAN : rc; }
#endif
