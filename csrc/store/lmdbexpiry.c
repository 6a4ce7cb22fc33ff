/* lmdbexpiry.c: see lmdbio.h. The index of expiry times: its keys sort by (slice, time, hash), and a value is the row's key. */
#include "store/lmdb_impl.h"

#define ENTRY_KEY_BYTES 20
#define SIGN ((uint64_t)1 << 63)

static MDB_val entry_key(uint8_t bytes[ENTRY_KEY_BYTES], uint32_t slice, nd_expiry_at at)
{
    put_big_endian(bytes, slice, 4);
    put_big_endian(bytes + 4, (uint64_t)at.ms ^ SIGN, 8);
    put_big_endian(bytes + 12, at.hash, 8);
    return (MDB_val){ENTRY_KEY_BYTES, bytes};
}

static bool is_mapped_key_readable(const MDB_val *bytes)
{
    uint32_t crc = 0;
    return bytes->mv_size <= ND_KEY_BYTES_MAX && nd_mapped_crc(&crc, bytes->mv_data, bytes->mv_size);
}

int nd_lmdb_expiry_move(nd_lmdb *io, nd_wtx *w, uint32_t slice, const nd_disk_row *row, int64_t old_ms)
{
    uint8_t bytes[ENTRY_KEY_BYTES];
    int rc = 0;
    if (old_ms == row->expire_ms)
        return 0;
    if (old_ms != 0) {
        MDB_val k = entry_key(bytes, slice, (nd_expiry_at){old_ms, row->hash});
        rc = nd_mdb_del(w->txn, io->expiry, &k);
        rc = rc == MDB_NOTFOUND ? 0 : rc; /* the slice is not indexed yet */
    }
    if (rc == 0 && row->expire_ms != 0) {
        MDB_val k = entry_key(bytes, slice, (nd_expiry_at){row->expire_ms, row->hash});
        MDB_val v = {row->key.len, (void *)row->key.ptr};
        rc = nd_mdb_put(w->txn, io->expiry, &k, &v, 0);
    }
    return errno_from_lmdb(rc);
}

int nd_lmdb_expiry_has(nd_lmdb *io, MDB_txn *txn, uint32_t slice, const nd_disk_row *row)
{
    uint8_t bytes[ENTRY_KEY_BYTES];
    MDB_val k = entry_key(bytes, slice, (nd_expiry_at){row->expire_ms, row->hash}), v;
    const int rc = nd_mdb_get(txn, io->expiry, &k, &v);
    if (rc != 0)
        return rc == MDB_NOTFOUND ? 0 : errno_from_lmdb(rc);
    if (!is_mapped_key_readable(&v))
        return ND_LMDB_BAD_TREE;
    return nd_bytes_equal(&(nd_arg){v.mv_data, (uint32_t)v.mv_size}, &row->key);
}

/* ---- walks ---- */

/* An entry needs no checksum: it has its key's hash, and a row is deleted only by its own expiry. */
static int decode_walk_entry(nd_expiry_walk *w, int rc, const MDB_val *k, const MDB_val *v)
{
    w->more = false;
    if (rc != 0)
        return rc == MDB_NOTFOUND ? 0 : errno_from_lmdb(rc);
    if (k->mv_size != ENTRY_KEY_BYTES || !is_mapped_key_readable(k) || !is_mapped_key_readable(v))
        return ND_LMDB_BAD_TREE;
    const uint8_t *p = k->mv_data;
    w->more = get_big_endian(p, 4) == w->slice;
    w->at = (nd_expiry_at){(int64_t)(get_big_endian(p + 4, 8) ^ SIGN), get_big_endian(p + 12, 8)};
    w->key = (nd_arg){v->mv_data, (uint32_t)v->mv_size};
    return w->more && nd_sip13(&w->io->sip, w->key.ptr, w->key.len) != w->at.hash ? ND_LMDB_BAD_TREE : 0;
}

int nd_expiry_walk_open(nd_expiry_walk *w, nd_lmdb *io, MDB_txn *txn, uint32_t slice, nd_expiry_at from)
{
    uint8_t bytes[ENTRY_KEY_BYTES];
    MDB_val k = entry_key(bytes, slice, from), v;
    *w = (nd_expiry_walk){.io = io, .slice = slice};
    const int rc = errno_from_lmdb(nd_mdb_cursor_open(txn, io->expiry, &w->cursor));
    return rc < 0 ? rc : decode_walk_entry(w, nd_mdb_cursor_get(w->cursor, &k, &v, MDB_SET_RANGE), &k, &v);
}

int nd_expiry_walk_next(nd_expiry_walk *w)
{
    MDB_val k, v;
    return decode_walk_entry(w, nd_mdb_cursor_get(w->cursor, &k, &v, MDB_NEXT), &k, &v);
}

void nd_expiry_walk_close(nd_expiry_walk *w)
{
    if (w->cursor)
        mdb_cursor_close(w->cursor);
    *w = (nd_expiry_walk){0};
}

/* ---- building the index of a slice ---- */

int nd_lmdb_expiry_delete_batch(nd_lmdb *io, nd_wtx *w, uint32_t slice, nd_quota *quota)
{
    const nd_expiry_at first = {INT64_MIN, 0};
    for (; quota->rows > 0; quota->rows--) {
        nd_expiry_walk walk;
        int rc = nd_expiry_walk_open(&walk, io, w->txn, slice, first);
        const bool found = rc == 0 && walk.more;
        if (found)
            rc = errno_from_lmdb(nd_mdb_cursor_del(walk.cursor));
        nd_expiry_walk_close(&walk);
        if (rc < 0 || !found)
            return rc;
    }
    return 1;
}

/* Returns 1 if rows are left from *hash on, 0 if none is, or -errno. Writes to the index leave the pages of the rows as they are. */
static int index_rows(nd_lmdb *io, nd_wtx *w, uint32_t slice, uint64_t *hash, uint32_t rows_max)
{
    nd_walk walk;
    int rc = nd_walk_open(&walk, io, w->txn, slice, *hash);
    for (uint32_t rows = 0; rc == 0 && walk.more && rows < rows_max; rows++) {
        rc = nd_lmdb_expiry_move(io, w, slice, &walk.row, 0);
        if (rc == 0)
            rc = nd_walk_next(&walk);
    }
    *hash = walk.row.hash;
    rc = rc < 0 ? rc : walk.more;
    nd_walk_close(&walk);
    return rc;
}

int nd_lmdb_expiry_build(nd_lmdb *io, nd_wtx *w, uint32_t rows_max)
{
    uint32_t slice;
    nd_unindexed state;
    int rc = nd_lmdb_unindexed_slice_first(io, w->txn, &slice, &state);
    if (rc <= 0)
        return rc;
    if (!state.cleared) {
        rc = nd_lmdb_expiry_delete_batch(io, w, slice, &(nd_quota){rows_max, UINT64_MAX});
        state.cleared = rc == 0;
    }
    if (state.cleared)
        rc = index_rows(io, w, slice, &state.hash, rows_max);
    if (rc >= 0)
        rc = rc ? nd_lmdb_unindexed_slice_put(io, w, slice, &state) : nd_lmdb_unindexed_slice_del(io, w, slice);
    return rc < 0 ? rc : 1;
}
