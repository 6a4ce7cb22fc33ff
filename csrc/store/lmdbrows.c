/* lmdbrows.c: see lmdbio.h. Rows: their keys sort by (slice, hash, key): big-endian numbers, LMDB's default order. */
#include "store/lmdb_impl.h"

#include <sys/mman.h>
#include <unistd.h>

#include "base/crc32c.h"
#include "store/quarantine.h"

#define KLEN_LONG 0xffff
#define TAG_HEADER 0
#define VALUE_EXPIRY 1
#define VALUE_LONG_KEY 2
#define VALUE_SUMS 0xa8 /* several bits, so that no single flip makes a row look like one without checksums */
#define READAHEAD_BYTES 131072
#define LOOP_READAHEAD_BYTES_MIN \
    32768 /* the loop thread mostly reads cached rows, for which the system call is wasted */
#define PAGE_HEADER_BYTES 16
#define TYPE_PLAIN_MAX 2 /* strings and answers of ONCE */
#define TYPE_PAGES_MAX 6 /* collections */
#define TYPE_OWNED_MAX 10
#define TYPE_VECTORS_MAX 12
#define TYPE_GRAPHS_MAX 13
#define TYPE_OWN_MIN 64        /* pages and orphans */
#define COLLECTION_ID_BYTES 12 /* leading bytes of a page's name; its number follows (tree.c) */

typedef struct row_key {
    uint8_t bytes[ND_ROW_KEY_BYTES_MAX];
    uint32_t len;
} row_key;

static bool has_adjacent_pages(uint32_t slice) { return (slice & ND_SLICE_PAGES) && (slice & ND_SLICE_ADJACENT); }

uint64_t nd_lmdb_row_sort_key(const nd_lmdb *io, uint32_t slice, uint64_t hash, const nd_arg *key)
{
    if (!has_adjacent_pages(slice) || key->len != PAGE_NAME_BYTES)
        return hash;
    const uint8_t *number = key->ptr + COLLECTION_ID_BYTES;
    return nd_sip13(&io->sip, key->ptr, COLLECTION_ID_BYTES) << 32 | get_little_endian(&number, 4);
}

static uint8_t *encode_key_prefix(row_key *k, uint32_t slice, uint64_t hash, uint32_t klen)
{
    put_big_endian(k->bytes, slice, 4);
    put_big_endian(k->bytes + 4, hash, 8);
    put_big_endian(k->bytes + 12, klen, 2);
    return k->bytes + 14;
}

static void encode_short_key(row_key *k, const nd_lmdb *io, uint32_t slice, uint64_t hash, const nd_arg *key)
{
    uint8_t *p = encode_key_prefix(k, slice, nd_lmdb_row_sort_key(io, slice, hash, key), key->len);
    memcpy(p, key->ptr, key->len);
    p[key->len] = TAG_HEADER;
    k->len = 14 + key->len + 1;
}

static void encode_long_key(row_key *k, const nd_lmdb *io, uint32_t slice, uint64_t hash, const nd_arg *key,
                            uint8_t chain)
{
    uint8_t *p = encode_key_prefix(k, slice, hash, KLEN_LONG);
    put_big_endian(p, nd_sip13(&io->sip2, key->ptr, key->len), 8);
    p[8] = chain;
    p[9] = TAG_HEADER;
    k->len = 24;
}

/* ---- reading ahead ---- */

/* Returns the key before all rows of this hash. */
static MDB_val encode_position(row_key *k, uint32_t slice, uint64_t hash)
{
    encode_key_prefix(k, slice, hash, 0);
    return (MDB_val){12, k->bytes};
}

void nd_lmdb_request_row(const nd_lmdb *io, nd_table_view *rows, uint32_t slice, uint64_t hash, const nd_arg *key)
{
    row_key rk;
    if (key->len > ND_ROW_KEY_SHORT_MAX)
        encode_long_key(&rk, io, slice, hash, key, 0);
    else
        encode_short_key(&rk, io, slice, hash, key);
    const MDB_val k = {rk.len, rk.bytes};
    nd_request_leaf(rows, &k);
}

uint64_t nd_lmdb_request_rows(MDB_txn *txn, uint32_t slice, uint64_t hash, uint64_t rows, uint64_t bytes)
{
    row_key rk;
    const MDB_val from = encode_position(&rk, slice, hash);
    const nd_table_view view = nd_table_view_of(txn, "rows");
    return nd_request_range(&view, &from, rows, bytes, bytes != UINT64_MAX);
}

/* ---- verified reads ---- */

/* The checksum of LMDB's key, the length of LMDB's value, and the first head_len bytes of that. */
static uint32_t header_checksum(const MDB_val *k, const MDB_val *v, size_t head_len)
{
    return nd_crc32c(nd_crc32c((uint32_t)v->mv_size, k->mv_data, k->mv_size), v->mv_data, head_len);
}

/* Verifies a key that has no checksum against the hash and length stored with it. */
static bool key_is_consistent(const nd_lmdb *io, const nd_found *at, const nd_disk_row *row)
{
    row_key expected;
    const uint64_t hash = nd_sip13(&io->sip, row->key.ptr, row->key.len);
    if (row->key.len > ND_ROW_KEY_SHORT_MAX)
        encode_long_key(&expected, io, at->slice, hash, &row->key, ((const uint8_t *)at->k.mv_data)[at->k.mv_size - 2]);
    else
        encode_short_key(&expected, io, at->slice, hash, &row->key);
    return at->k.mv_size == expected.len && memcmp(at->k.mv_data, expected.bytes, expected.len) == 0;
}

/* Decodes at->k and at->v, and returns whether all but the row's value is intact. It may fault. */
static bool row_decode(const nd_lmdb *io, nd_found *at, nd_disk_row *out)
{
    const MDB_val *k = &at->k, *v = &at->v;
    const uint8_t *kp = k->mv_data, *p = v->mv_data;
    if (k->mv_size < 15 || k->mv_size > ND_ROW_KEY_BYTES_MAX || v->mv_size < 2)
        return false;
    const uint8_t flags = p[1], others = flags & ~(VALUE_EXPIRY | VALUE_LONG_KEY);
    const size_t fixed =
        2 + (flags & VALUE_EXPIRY ? 8 : 0) + (flags & VALUE_LONG_KEY ? 4 : 0) + (others ? 2 * SUM_BYTES : 0);
    if ((others && others != VALUE_SUMS) || v->mv_size < fixed)
        return false;
    at->slice = (uint32_t)get_big_endian(kp, 4);
    at->has_sums = others != 0;
    out->hash = get_big_endian(kp + 4, 8);
    out->type = p[0];
    p += 2;
    out->expire_ms = flags & VALUE_EXPIRY ? (int64_t)get_little_endian(&p, 8) : 0;
    out->key = (nd_arg){kp + 14, (uint32_t)k->mv_size - 15};
    out->len = (uint32_t)(v->mv_size - fixed);
    if (flags & VALUE_LONG_KEY) {
        const uint32_t klen = (uint32_t)get_little_endian(&p, 4);
        if (klen > out->len || klen > ND_KEY_BYTES_MAX)
            return false;
        out->key = (nd_arg){p, klen};
        out->len -= klen;
        p += klen;
    }
    const size_t head_len = (size_t)(p - (const uint8_t *)v->mv_data);
    at->head_sum = others ? (uint32_t)get_little_endian(&p, SUM_BYTES) : 0;
    at->value_sum = others ? (uint32_t)get_little_endian(&p, SUM_BYTES) : 0;
    out->val = p;
    return others ? at->head_sum == header_checksum(k, v, head_len) : key_is_consistent(io, at, out);
}

typedef struct row_read {
    const nd_lmdb *io;
    MDB_txn *txn;
    MDB_cursor *cursor; /* NULL to look up the key at->k without a cursor */
    MDB_cursor_op op;
    uint32_t slice;
    nd_found *at;
    nd_disk_row *row;
} row_read;

/* Reads a row, verifies its header, and returns an LMDB code. A neighbouring row may lack checksums, because those of
 * dropped slices never get any. */
static int read_untrapped(void *arg)
{
    const row_read *r = arg;
    nd_found *at = r->at;
    const int rc =
        r->cursor ? mdb_cursor_get(r->cursor, &at->k, &at->v, r->op) : mdb_get(r->txn, r->io->rows, &at->k, &at->v);
    if (rc != 0)
        return rc;
    if (!row_decode(r->io, at, r->row))
        return MDB_CORRUPTED;
    return at->has_sums || at->slice != r->slice || mdb_txn_id(r->txn) < r->io->all_sums_from ? 0 : MDB_CORRUPTED;
}

static int read_row(row_read *r)
{
    const int rc = nd_call_trapping_faults(read_untrapped, r);
    return rc == 0 ? 1 : rc == MDB_NOTFOUND ? 0 : ND_LMDB_BAD_TREE;
}

int nd_lmdb_move_cursor(const nd_lmdb *io, MDB_cursor *c, MDB_cursor_op op, uint32_t slice, nd_found *at,
                        nd_disk_row *row)
{
    row_read r = {.io = io, .txn = mdb_cursor_txn(c), .cursor = c, .op = op, .slice = slice, .at = at, .row = row};
    return read_row(&r);
}

/* Asks the kernel to read a large value ahead, because the map has readahead disabled. Each call of madvise covers at
 * most one readahead window. */
static void read_ahead(const nd_disk_row *row)
{
    const uintptr_t page = (uintptr_t)getpagesize(), end = (uintptr_t)row->val + row->len;
    for (uintptr_t at = (uintptr_t)row->val & ~(page - 1); row->len > 2 * page && at < end; at += READAHEAD_BYTES)
        (void)madvise((void *)at, end - at < READAHEAD_BYTES ? end - at : READAHEAD_BYTES, MADV_WILLNEED);
}

/* A value without a checksum is read too, so that the caller does not fault in it. */
static int verify_value(const nd_found *at, const nd_disk_row *row)
{
    uint32_t crc = at->head_sum;
    if (!nd_mapped_crc(&crc, row->val, row->len))
        return ND_LMDB_BAD_TREE;
    return at->has_sums && crc != at->value_sum ? ND_LMDB_BAD_VALUE : 0;
}

int nd_lmdb_value_verify(const nd_found *at, const nd_disk_row *row)
{
    read_ahead(row);
    return verify_value(at, row);
}

/* Moves to the first row from `wanted` on, and returns 1, 0 if there is none, or -errno. A search that a damaged key misleads ends
 * next to that key, or between rows that do not enclose the wanted one. So both neighbours of an absent key are verified. */
static int seek_row_at_or_after(const nd_lmdb *io, MDB_cursor *c, const MDB_val *wanted, nd_found *at, nd_disk_row *row)
{
    const uint32_t slice = (uint32_t)get_big_endian(wanted->mv_data, 4);
    nd_found before;
    nd_disk_row unused;
    at->k = *wanted;
    const int found = nd_lmdb_move_cursor(io, c, MDB_SET_RANGE, slice, at, row);
    const int order = found == 1 ? key_order(&at->k, wanted) : 1;
    if (found < 0 || order == 0)
        return found;
    if (!found)
        at->k = (MDB_val){0, NULL}; /* marks the end of the tree */
    const int has_before = nd_lmdb_move_cursor(io, c, found ? MDB_PREV : MDB_LAST, slice, &before, &unused);
    if (order < 0 || has_before < 0 || (has_before && key_order(&before.k, wanted) >= 0))
        return ND_LMDB_BAD_TREE;
    return found && nd_mdb_cursor_get(c, &before.k, &before.v, has_before ? MDB_NEXT : MDB_FIRST) ? ND_LMDB_BAD_TREE
                                                                                                  : found;
}

static bool row_has_key(const nd_disk_row *row, const nd_arg *key) { return nd_bytes_equal(&row->key, key); }

/* Returns 1 with the cursor on the key's row, 0 if it has none, or -errno. *rk becomes LMDB's key for the row in either case. Long
 * keys with equal hashes form a chain, in which a new one gets the first free number. */
static int row_seek(const nd_lmdb *io, MDB_cursor *c, uint32_t slice, const nd_disk_row *wanted, row_key *rk,
                    nd_found *at, nd_disk_row *out)
{
    const bool is_long = wanted->key.len > ND_ROW_KEY_SHORT_MAX;
    if (is_long)
        encode_long_key(rk, io, slice, wanted->hash, &wanted->key, 0);
    else
        encode_short_key(rk, io, slice, wanted->hash, &wanted->key);
    const MDB_val k = {rk->len, rk->bytes};
    int rc = seek_row_at_or_after(io, c, &k, at, out);
    if (!is_long)
        return rc == 1 ? key_order(&at->k, &k) == 0 : rc;
    uint8_t *chain = &rk->bytes[22];
    while (rc == 1 && at->k.mv_size == rk->len && memcmp(at->k.mv_data, rk->bytes, 22) == 0) {
        const uint8_t used = ((const uint8_t *)at->k.mv_data)[22];
        if (row_has_key(out, &wanted->key)) {
            *chain = used;
            return 1;
        }
        if (used == *chain && ++*chain == 255)
            return -EIO;
        rc = nd_lmdb_move_cursor(io, c, MDB_NEXT, slice, at, out);
    }
    return rc < 0 ? rc : 0;
}

int nd_lmdb_row_get(nd_lmdb *io, MDB_txn *txn, uint32_t slice, uint64_t hash, const nd_arg *key, nd_disk_row *out)
{
    const nd_disk_row wanted = {.hash = hash, .key = *key};
    row_key rk;
    nd_found at;
    MDB_cursor *c;
    int rc = 0;
    if (key->len <= ND_ROW_KEY_SHORT_MAX) { /* most reads find their row, and need no cursor */
        encode_short_key(&rk, io, slice, hash, key);
        at.k = (MDB_val){rk.len, rk.bytes};
        row_read r = {.io = io, .txn = txn, .slice = slice, .at = &at, .row = out};
        rc = read_row(&r);
    }
    if (rc == 0 && (rc = errno_from_lmdb(nd_mdb_cursor_open(txn, io->rows, &c))) == 0) {
        rc = row_seek(io, c, slice, &wanted, &rk, &at, out);
        mdb_cursor_close(c);
    }
    if (rc <= 0) {
        *out = wanted;
        return rc;
    }
    out->key = wanted.key;
    out->hash = hash;
    if (txn != io->reader || out->len >= LOOP_READAHEAD_BYTES_MIN)
        read_ahead(out);
    rc = verify_value(&at, out);
    return rc < 0 ? rc : 1;
}

/* ---- writes: each begins with a verified search, so that no row is put in a wrong place ---- */

static void row_encode(const MDB_val *k, const MDB_val *v, const nd_disk_row *row, uint8_t flags)
{
    uint8_t *p = v->mv_data;
    *p++ = row->type;
    *p++ = flags;
    if (flags & VALUE_EXPIRY)
        put_little_endian(&p, (uint64_t)row->expire_ms, 8);
    if (flags & VALUE_LONG_KEY) {
        put_little_endian(&p, row->key.len, 4);
        memcpy(p, row->key.ptr, row->key.len);
        p += row->key.len;
    }
    if (flags & VALUE_SUMS) {
        const uint32_t sum = header_checksum(k, v, (size_t)(p - (uint8_t *)v->mv_data));
        put_little_endian(&p, sum, SUM_BYTES);
        put_little_endian(&p, nd_crc32c(sum, row->val, row->len), SUM_BYTES);
    }
    if (row->len)
        memcpy(p, row->val, row->len);
}

/* Clears the rest of the pages of the large value at the cursor. LMDB reuses its buffers, so deleted rows would stay
 * there, and get into backups. A value in a leaf directly follows its key. */
static int clear_overflow_tail(const nd_lmdb *io, MDB_cursor *c, const MDB_val *v)
{
    MDB_val k, found;
    const int rc = errno_from_lmdb(nd_mdb_cursor_get(c, &k, &found, MDB_GET_CURRENT));
    const size_t used = (PAGE_HEADER_BYTES + v->mv_size) % io->page_bytes;
    if (rc == 0 && used && v->mv_data != (uint8_t *)k.mv_data + k.mv_size)
        memset((uint8_t *)v->mv_data + v->mv_size, 0, io->page_bytes - used);
    return rc;
}

/* *old_ms becomes the expiry of the row that is replaced, if there is one. */
static int row_store(nd_lmdb *io, nd_wtx *w, uint32_t slice, const nd_disk_row *row, bool fresh, int64_t *old_ms)
{
    row_key rk;
    uint32_t needs = row->type <= TYPE_PLAIN_MAX                                ? FORMAT_PLAIN
                     : row->type <= TYPE_PAGES_MAX || row->type >= TYPE_OWN_MIN ? FORMAT_PAGES
                     : row->type <= TYPE_OWNED_MAX                              ? FORMAT_OWNED
                     : row->type <= TYPE_VECTORS_MAX                            ? FORMAT_VECTORS
                     : row->type <= TYPE_GRAPHS_MAX                             ? FORMAT_GRAPHS
                                                                                : FORMAT_BLOOM;
    needs = has_adjacent_pages(slice) && needs < FORMAT_ADJACENT ? FORMAT_ADJACENT : needs;
    w->version = w->version > needs ? w->version : needs;
    nd_found at;
    nd_disk_row old;
    const int found = row_seek(io, w->rows, slice, row, &rk, &at, &old);
    if (found < 0 || (found && fresh))
        return found < 0 ? found : -EEXIST;
    if (found)
        *old_ms = old.expire_ms;
    const bool is_long = row->key.len > ND_ROW_KEY_SHORT_MAX, sums = writes_checksums(io, w->txn);
    const size_t head =
        2 + (row->expire_ms ? 8 : 0) + (is_long ? 4 + (size_t)row->key.len : 0) + (sums ? 2 * SUM_BYTES : 0);
    MDB_val k = {rk.len, rk.bytes}, v = {head + row->len, NULL};
    /* Fresh rows come in key order. Appending fills each page, but is possible only at the end of the whole tree. */
    const unsigned append = fresh && !at.k.mv_data && !is_long ? MDB_APPEND : 0;
    int rc = errno_from_lmdb(nd_mdb_cursor_put(w->rows, &k, &v, MDB_RESERVE | append));
    if (rc == 0 && v.mv_size > io->page_bytes / 4)
        rc = clear_overflow_tail(io, w->rows, &v);
    if (rc == 0)
        row_encode(&k, &v, row,
                   (row->expire_ms ? VALUE_EXPIRY : 0) | (is_long ? VALUE_LONG_KEY : 0) | (sums ? VALUE_SUMS : 0));
    return rc;
}

int nd_lmdb_row_put(nd_lmdb *io, nd_wtx *w, uint32_t slice, const nd_disk_row *row, bool fresh)
{
    int64_t old_ms = 0;
    const int rc = row_store(io, w, slice, row, fresh, &old_ms);
    return rc < 0 ? rc : nd_lmdb_expiry_move(io, w, slice, row, old_ms);
}

int nd_lmdb_row_stage(nd_lmdb *io, nd_wtx *w, uint32_t stage, const nd_disk_row *row)
{
    return row_store(io, w, stage, row, false, &(int64_t){0});
}

int nd_lmdb_row_del(nd_lmdb *io, nd_wtx *w, uint32_t slice, uint64_t hash, const nd_arg *key)
{
    const nd_disk_row gone = {.hash = hash, .key = *key};
    nd_disk_row old;
    nd_found at;
    row_key rk;
    int rc = row_seek(io, w->rows, slice, &gone, &rk, &at, &old);
    if (rc <= 0)
        return rc;
    rc = errno_from_lmdb(nd_mdb_cursor_del(w->rows));
    return rc < 0 ? rc : nd_lmdb_expiry_move(io, w, slice, &gone, old.expire_ms);
}

/* ---- walks ---- */

static int update_walk_state(nd_walk *w, int found)
{
    w->more = found == 1 && w->found.slice == w->slice;
    if (w->more && w->ahead.view.map)
        nd_readahead_advance(&w->ahead, &w->found.k, &w->found.v);
    return found < 0 ? found : 0;
}

int nd_walk_open(nd_walk *w, nd_lmdb *io, MDB_txn *txn, uint32_t slice, uint64_t hash)
{
    row_key from;
    *w = (nd_walk){.io = io, .slice = slice};
    int rc = errno_from_lmdb(nd_mdb_cursor_open(txn, io->rows, &w->cursor));
    if (rc < 0)
        return rc;
    const MDB_val k = encode_position(&from, slice, hash);
    rc = update_walk_state(w, seek_row_at_or_after(io, w->cursor, &k, &w->found, &w->row));
    if (rc < 0)
        nd_walk_close(w);
    return rc;
}

int nd_walk_open_ahead(nd_walk *w, nd_lmdb *io, MDB_txn *txn, uint32_t slice, uint64_t hash, bool values)
{
    row_key rk;
    const MDB_val from = encode_position(&rk, slice, hash);
    nd_table_view view = nd_table_view_of(txn, "rows");
    nd_request_leaf(&view, &from);
    const int rc = nd_walk_open(w, io, txn, slice, hash);
    w->ahead = (nd_readahead){.view = view, .values = values};
    return rc;
}

int nd_walk_next(nd_walk *w)
{
    const MDB_val before = w->found.k;
    const int found = nd_lmdb_move_cursor(w->io, w->cursor, MDB_NEXT, w->slice, &w->found, &w->row);
    return update_walk_state(w, found == 1 && key_order(&before, &w->found.k) >= 0 ? ND_LMDB_BAD_TREE : found);
}

int nd_walk_verify(const nd_walk *w) { return nd_lmdb_value_verify(&w->found, &w->row); }

int nd_walk_seek_after(nd_walk *w, uint64_t hash, const nd_arg *key)
{
    int rc = 0;
    while (rc == 0 && w->more && w->row.hash == hash) {
        bool here = row_has_key(&w->row, key);
        rc = nd_walk_next(w);
        if (here)
            break;
    }
    return rc;
}

void nd_walk_close(nd_walk *w)
{
    if (w->cursor)
        mdb_cursor_close(w->cursor);
    w->cursor = NULL;
    w->more = false;
}

int nd_lmdb_scan_key_hashes(nd_lmdb *io, uint32_t slice, uint64_t *hash, uint64_t *rows, void (*fn)(void *, uint64_t),
                            void *ctx)
{
    MDB_txn *txn;
    nd_walk w;
    int rc = nd_lmdb_shared_read_begin(io, &txn);
    if (rc < 0)
        return rc;
    for (rc = nd_walk_open_ahead(&w, io, txn, slice, *hash, false); rc == 0 && w.more && *rows; rc = nd_walk_next(&w)) {
        fn(ctx, w.row.hash);
        --*rows;
    }
    *hash = w.row.hash;
    rc = rc < 0 ? rc : w.more;
    nd_walk_close(&w);
    nd_lmdb_shared_read_end(io, txn);
    return rc;
}

/* ---- deleting slices ---- */

/* Returns 1 if the quota is used up, 0 if no row is left, or -errno. */
static int delete_slice_rows(const nd_lmdb *io, MDB_cursor *c, uint32_t slice, nd_quota *quota)
{
    uint8_t from[4];
    put_big_endian(from, slice, 4);
    for (; quota->rows > 0 && quota->bytes > 0; quota->rows--) {
        nd_found at = {.k = {sizeof from, from}};
        nd_disk_row row;
        int rc = nd_lmdb_move_cursor(io, c, MDB_SET_RANGE, 0, &at, &row);
        if (rc <= 0 || at.slice != slice)
            return rc < 0 ? rc : 0;
        if ((rc = errno_from_lmdb(nd_mdb_cursor_del(c))) < 0)
            return rc;
        quota->bytes -= at.v.mv_size < quota->bytes ? at.v.mv_size : quota->bytes;
    }
    return 1;
}

int nd_lmdb_slice_delete_batch(nd_lmdb *io, nd_wtx *w, uint32_t slice, nd_quota *quota)
{
    int rc = delete_slice_rows(io, w->rows, slice, quota);
    if (rc == 0)
        rc = delete_slice_rows(io, w->rows, slice | ND_SLICE_PAGES, quota);
    return rc == 0 ? nd_lmdb_expiry_delete_batch(io, w, slice, quota) : rc;
}
