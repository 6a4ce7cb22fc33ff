/* lmdbmeta.c: the metadata rows, whose keys are a letter and a number. See lmdbio.h. */
#include "store/lmdb_impl.h"

#include "base/crc32c.h"

#define META_KEY_BYTES 5

static int found_or_errno(int mdb_code)
{
    return mdb_code == 0 ? 1 : mdb_code == MDB_NOTFOUND ? 0 : as_store_corruption(errno_from_lmdb(mdb_code));
}

int nd_lmdb_meta_strip_checksum(const MDB_val *k, MDB_val *v)
{
    const uint32_t residue = 0x48674bc7; /* the CRC-32C of any bytes that are followed by their own */
    uint32_t crc = 0;
    if (v->mv_size < SUM_BYTES || !nd_mapped_crc(&crc, k->mv_data, k->mv_size) ||
        !nd_mapped_crc(&crc, v->mv_data, v->mv_size) || crc != residue)
        return -EUCLEAN;
    v->mv_size -= SUM_BYTES;
    return 1;
}

/* Returns 1 if LMDB found a row and it is intact, 0 if it found none, or -errno. */
static int verify_found_row(const nd_lmdb *io, MDB_txn *txn, int mdb_code, const MDB_val *k, MDB_val *v)
{
    return mdb_code == 0 && writes_checksums(io, txn) ? nd_lmdb_meta_strip_checksum(k, v) : found_or_errno(mdb_code);
}

/* Finds the first metadata row from *k on. Unless its key equals *k, the row before is verified too. */
static int meta_seek(const nd_lmdb *io, MDB_txn *txn, MDB_val *k, MDB_val *v)
{
    const MDB_val wanted = *k;
    MDB_val before_k, before_v;
    MDB_cursor *c;
    int rc = as_store_corruption(errno_from_lmdb(nd_mdb_cursor_open(txn, io->meta, &c)));
    if (rc < 0)
        return rc;
    rc = verify_found_row(io, txn, nd_mdb_cursor_get(c, k, v, MDB_SET_RANGE), k, v);
    if (rc == 0 || (rc == 1 && key_order(k, &wanted) != 0)) {
        const int code = nd_mdb_cursor_get(c, &before_k, &before_v, rc ? MDB_PREV : MDB_LAST);
        const int before = verify_found_row(io, txn, code, &before_k, &before_v);
        if (before < 0 || (before && key_order(&before_k, &wanted) >= 0) || (rc && key_order(k, &wanted) < 0))
            rc = -EUCLEAN;
    }
    mdb_cursor_close(c);
    return rc;
}

static int get_single_copy(const nd_lmdb *io, MDB_txn *txn, MDB_val k, MDB_val *v)
{
    MDB_val found = k;
    const int rc = meta_seek(io, txn, &found, v);
    return rc == 1 ? key_order(&found, &k) == 0 : rc;
}

static int put_single_copy(const nd_lmdb *io, MDB_txn *txn, MDB_val k, MDB_val v)
{
    MDB_val room = {v.mv_size + (writes_checksums(io, txn) ? SUM_BYTES : 0), NULL};
    const int rc = as_store_corruption(errno_from_lmdb(nd_mdb_put(txn, io->meta, &k, &room, MDB_RESERVE)));
    if (rc < 0)
        return rc;
    uint8_t *end = (uint8_t *)memcpy(room.mv_data, v.mv_data, v.mv_size) + v.mv_size;
    if (writes_checksums(io, txn))
        put_little_endian(&end, nd_crc32c(nd_crc32c(0, k.mv_data, k.mv_size), v.mv_data, v.mv_size), SUM_BYTES);
    return 0;
}

static MDB_val backup_copy_key(MDB_val k, uint8_t bytes[META_KEY_BYTES])
{
    k.mv_data = memcpy(bytes, k.mv_data, k.mv_size);
    bytes[0] |= META_COPY;
    return k;
}

int nd_lmdb_meta_get(const nd_lmdb *io, MDB_txn *txn, MDB_val k, MDB_val *v)
{
    uint8_t bytes[META_KEY_BYTES];
    const int rc = get_single_copy(io, txn, k, v);
    if (rc == 1 || !io->salvaging || !writes_checksums(io, txn))
        return rc;
    const int copy = renew_read_txn(txn) < 0 ? -EUCLEAN : get_single_copy(io, txn, backup_copy_key(k, bytes), v);
    return copy >= 0 || renew_read_txn(txn) < 0 ? copy : rc;
}

int nd_lmdb_meta_put(const nd_lmdb *io, MDB_txn *txn, MDB_val k, MDB_val v)
{
    uint8_t bytes[META_KEY_BYTES];
    const int rc = put_single_copy(io, txn, k, v);
    return rc < 0 || !writes_checksums(io, txn) ? rc : put_single_copy(io, txn, backup_copy_key(k, bytes), v);
}

int nd_lmdb_meta_verify(const nd_lmdb *io, MDB_txn *txn)
{
    MDB_cursor *c;
    MDB_stat stat;
    MDB_val k, v, last = {0};
    size_t rows = 0;
    int rc = as_store_corruption(errno_from_lmdb(nd_mdb_cursor_open(txn, io->meta, &c)));
    if (rc < 0)
        return rc;
    for (; (rc = verify_found_row(io, txn, nd_mdb_cursor_get(c, &k, &v, MDB_NEXT), &k, &v)) == 1; last = k, rows++)
        if (k.mv_size > META_KEY_BYTES || (rows && key_order(&last, &k) >= 0) || nd_lmdb_meta_get(io, txn, k, &v) != 1)
            break;
    mdb_cursor_close(c);
    return rc < 0 ? rc : rc || mdb_stat(txn, io->meta, &stat) != 0 || stat.ms_entries != rows ? -EUCLEAN : 0;
}

int nd_lmdb_meta_add_sums(const nd_lmdb *io, MDB_txn *txn)
{
    uint8_t key[META_KEY_BYTES + 1] = {0};
    MDB_val k = {1, key}, v;
    MDB_cursor *c;
    int rc = as_store_corruption(errno_from_lmdb(nd_mdb_cursor_open(txn, io->meta, &c)));
    while (rc == 0 && (rc = found_or_errno(nd_mdb_cursor_get(c, &k, &v, MDB_SET_RANGE))) == 1) {
        if (k.mv_size > META_KEY_BYTES)
            return -EUCLEAN;
        if (*(const uint8_t *)k.mv_data & META_COPY)
            return 0;
        void *copy = malloc(v.mv_size + 1);
        if (!copy)
            return -ENOMEM;
        k.mv_data = memmove(key, k.mv_data, k.mv_size);
        v.mv_data = memcpy(copy, v.mv_data, v.mv_size);
        rc = nd_lmdb_meta_put(io, txn, k, v);
        free(copy);
        key[k.mv_size++] = 0; /* the next possible key */
    }
    return rc; /* the cursor ends with its write transaction */
}

static int meta_put(nd_lmdb *io, nd_wtx *w, uint8_t name, uint32_t number, const uint8_t *bytes, size_t len)
{
    uint8_t key[META_KEY_BYTES] = {name};
    put_big_endian(key + 1, number, 4);
    const MDB_val k = {sizeof key, key}, v = {len, (void *)bytes};
    return nd_lmdb_meta_put(io, w->txn, k, v);
}

static int meta_get(nd_lmdb *io, MDB_txn *txn, uint8_t name, uint32_t number, MDB_val *v)
{
    uint8_t key[META_KEY_BYTES] = {name};
    put_big_endian(key + 1, number, 4);
    const MDB_val k = {sizeof key, key};
    return nd_lmdb_meta_get(io, txn, k, v);
}

#define VSHARD_BYTES 48 /* size of a header without page counts, which earlier versions can read */
#define VSHARD_BYTES_PAGES 64
#define NUMBERED_BYTES 12 /* per database: u32 number, u32 rows, u32 of them with an expiry */
#define VSHARD_BYTES_MAX (VSHARD_BYTES_PAGES + ND_DATABASES * NUMBERED_BYTES)

static int decode_vshard_header(const uint8_t *p, size_t len, nd_vshard_head *out)
{
    if (len != VSHARD_BYTES && (len < VSHARD_BYTES_PAGES || (len - VSHARD_BYTES_PAGES) % NUMBERED_BYTES))
        return -EUCLEAN;
    *out = (nd_vshard_head){.lacks_bytes = true, .lacks_tables = true};
    out->slice = (uint32_t)get_little_endian(&p, 4);
    out->group = (uint32_t)get_little_endian(&p, 4);
    out->applied_index = get_little_endian(&p, 8);
    out->applied_term = get_little_endian(&p, 8);
    out->count = get_little_endian(&p, 8);
    out->hash = get_little_endian(&p, 8);
    out->expiring = get_little_endian(&p, 4);
    out->answers = get_little_endian(&p, 4);
    out->pages = len == VSHARD_BYTES ? 0 : get_little_endian(&p, 8);
    out->orphans = len == VSHARD_BYTES ? 0 : get_little_endian(&p, 8);
    for (size_t at = VSHARD_BYTES_PAGES; at < len; at += NUMBERED_BYTES) {
        uint32_t db = (uint32_t)get_little_endian(&p, 4);
        if (db == 0 || db > ND_DB_HIDDEN)
            return -EUCLEAN;
        out->numbered.rows[db] = (uint32_t)get_little_endian(&p, 4);
        out->numbered.expiring[db] = (uint32_t)get_little_endian(&p, 4);
    }
    return 1;
}

static bool uses_other_databases(const nd_vshard_head *head)
{
    uint32_t rows = 0;
    for (uint32_t db = 1; db <= ND_DB_HIDDEN; db++)
        rows |= head->numbered.rows[db];
    return rows != 0;
}

/* Raises the store's format to what this header needs. */
static void require_format_for_header(nd_wtx *w, const nd_vshard_head *head)
{
    const uint32_t needs = head->numbered.rows[ND_DB_HIDDEN] ? FORMAT_GRAPHS
                           : uses_other_databases(head)      ? FORMAT_NUMBERED
                                                             : 0;
    w->version = w->version > needs ? w->version : needs;
}

/* Encodes a vShard's header, and returns its length. */
static size_t encode_vshard_header(uint8_t *p, const nd_vshard_head *head)
{
    put_little_endian(&p, head->slice, 4);
    put_little_endian(&p, head->group, 4);
    put_little_endian(&p, head->applied_index, 8);
    put_little_endian(&p, head->applied_term, 8);
    put_little_endian(&p, head->count, 8);
    put_little_endian(&p, head->hash, 8);
    put_little_endian(&p, head->expiring, 4);
    put_little_endian(&p, head->answers, 4);
    if (head->pages == 0 && !uses_other_databases(head))
        return VSHARD_BYTES;
    put_little_endian(&p, head->pages, 8);
    put_little_endian(&p, head->orphans, 8);
    size_t bytes = VSHARD_BYTES_PAGES;
    for (uint32_t db = 1; db <= ND_DB_HIDDEN; db++) {
        if (head->numbered.rows[db] == 0)
            continue;
        put_little_endian(&p, db, 4);
        put_little_endian(&p, head->numbered.rows[db], 4);
        put_little_endian(&p, head->numbered.expiring[db], 4);
        bytes += NUMBERED_BYTES;
    }
    return bytes;
}

static uint64_t mean_row_bytes(nd_lmdb *io, MDB_txn *txn)
{
    MDB_stat stat;
    if (mdb_stat(txn, io->rows, &stat) != 0 || stat.ms_entries == 0)
        return 0;
    const uint64_t pages = stat.ms_leaf_pages * 3 / 4 + stat.ms_overflow_pages; /* leaves are about 3/4 full */
    return pages * stat.ms_psize / stat.ms_entries;
}

#define COUNTS_MAX 2

/* Older versions change a vShard without updating its sizes, so a row of counts names the state hash that it belongs
 * to. It has no second copy, as a rebuild counts the rows again. */
static int put_counts(nd_lmdb *io, nd_wtx *w, uint8_t name, uint32_t vshard, uint64_t hash, const uint64_t *counts,
                      size_t n)
{
    uint8_t key[META_KEY_BYTES] = {name}, b[8 + 8 * COUNTS_MAX], *p = b;
    put_big_endian(key + 1, vshard, 4);
    put_little_endian(&p, hash, 8);
    for (size_t i = 0; i < n; i++)
        put_little_endian(&p, counts[i], 8);
    return put_single_copy(io, w->txn, (MDB_val){sizeof key, key}, (MDB_val){8 + 8 * n, b});
}

/* Returns 1 with the counts, 0 if none are stored for this state hash, or -errno. */
static int get_counts(nd_lmdb *io, MDB_txn *txn, uint8_t name, uint32_t vshard, uint64_t hash, uint64_t *counts,
                      size_t n)
{
    MDB_val v;
    const int rc = meta_get(io, txn, name, vshard, &v);
    if (rc <= 0)
        return rc;
    const uint8_t *p = v.mv_data;
    if (v.mv_size != 8 + 8 * n || get_little_endian(&p, 8) != hash)
        return 0;
    for (size_t i = 0; i < n; i++)
        counts[i] = get_little_endian(&p, 8);
    return 1;
}

static int put_vshard_bytes(nd_lmdb *io, nd_wtx *w, uint32_t vshard, const nd_vshard_head *head)
{
    const uint64_t tables[] = {head->tables.keys, head->tables.bytes};
    const int rc = head->lacks_bytes ? 0 : put_counts(io, w, 'B', vshard, head->hash, &head->bytes, 1);
    return rc < 0 || head->lacks_tables ? rc : put_counts(io, w, 'T', vshard, head->hash, tables, 2);
}

int nd_lmdb_vshard_bytes(nd_lmdb *io, MDB_txn *txn, uint32_t vshard, nd_vshard_head *head)
{
    const uint64_t rows = head->count + head->pages;
    uint64_t tables[2] = {0};
    const int has_bytes = get_counts(io, txn, 'B', vshard, head->hash, &head->bytes, 1);
    const int has_tables = has_bytes == 1 ? get_counts(io, txn, 'T', vshard, head->hash, tables, 2) : has_bytes;
    if (has_tables < 0)
        return has_tables;
    if (!has_bytes)
        head->bytes = rows * mean_row_bytes(io, txn);
    head->tables = (nd_table_usage){tables[0], tables[1]};
    head->lacks_bytes = !has_bytes && rows > 0;
    head->lacks_tables = !has_tables && rows > 0;
    return 0;
}

int nd_lmdb_vshard_get(nd_lmdb *io, MDB_txn *txn, uint32_t vshard, nd_vshard_head *out)
{
    MDB_val v;
    int rc = meta_get(io, txn, 'V', vshard, &v);
    return rc <= 0 ? rc : decode_vshard_header(v.mv_data, v.mv_size, out);
}

int nd_lmdb_vshard_put(nd_lmdb *io, nd_wtx *w, uint32_t vshard, const nd_vshard_head *head)
{
    uint8_t b[VSHARD_BYTES_MAX];
    require_format_for_header(w, head);
    const int rc = meta_put(io, w, 'V', vshard, b, encode_vshard_header(b, head));
    return rc < 0 ? rc : put_vshard_bytes(io, w, vshard, head);
}

int nd_lmdb_group_get(nd_lmdb *io, MDB_txn *txn, uint32_t group, uint64_t *index, uint64_t *term, nd_arg *state)
{
    MDB_val v;
    int rc = meta_get(io, txn, 'G', group, &v);
    if (rc <= 0)
        return rc;
    if (v.mv_size < 16)
        return -EUCLEAN;
    const uint8_t *p = v.mv_data;
    *index = get_little_endian(&p, 8);
    *term = get_little_endian(&p, 8);
    *state = (nd_arg){p, (uint32_t)v.mv_size - 16};
    return 1;
}

int nd_lmdb_group_put(nd_lmdb *io, nd_wtx *w, uint32_t group, uint64_t index, uint64_t term, const nd_arg *state)
{
    uint8_t *b = malloc(16 + (size_t)state->len), *p = b;
    if (!b)
        return -ENOMEM;
    put_little_endian(&p, index, 8);
    put_little_endian(&p, term, 8);
    if (state->len)
        memcpy(p, state->ptr, state->len);
    int rc = meta_put(io, w, 'G', group, b, 16 + (size_t)state->len);
    free(b);
    return rc;
}

static int meta_del(nd_lmdb *io, nd_wtx *w, uint8_t name, uint32_t number)
{
    uint8_t key[5] = {name};
    put_big_endian(key + 1, number, 4);
    MDB_val k = {sizeof key, key};
    int rc = nd_mdb_del(w->txn, io->meta, &k);
    key[0] |= META_COPY;
    if (rc == 0)
        rc = nd_mdb_del(w->txn, io->meta, &k);
    return rc == MDB_NOTFOUND ? 0 : as_store_corruption(errno_from_lmdb(rc));
}

int nd_lmdb_dropped_slice_put(nd_lmdb *io, nd_wtx *w, uint32_t slice)
{
    return meta_put(io, w, 'D', slice, (const uint8_t *)"", 0);
}

int nd_lmdb_pending_install_put(nd_lmdb *io, nd_wtx *w, uint32_t slice)
{
    return meta_put(io, w, 'I', slice, (const uint8_t *)"", 0);
}

int nd_lmdb_pending_install_del(nd_lmdb *io, nd_wtx *w, uint32_t slice) { return meta_del(io, w, 'I', slice); }

/* The first meta row of this name: 1 = found. The value is borrowed until the transaction ends or changes the page. */
static int meta_first(nd_lmdb *io, MDB_txn *txn, uint8_t name, uint32_t *number, MDB_val *v)
{
    MDB_val k = {1, &name};
    const int rc = meta_seek(io, txn, &k, v);
    if (rc <= 0 || k.mv_size != META_KEY_BYTES || *(const uint8_t *)k.mv_data != name)
        return rc < 0 ? rc : 0;
    *number = (uint32_t)get_big_endian((const uint8_t *)k.mv_data + 1, 4);
    return 1;
}

int nd_lmdb_pending_install_first(nd_lmdb *io, MDB_txn *txn, uint32_t *slice)
{
    MDB_val v;
    return meta_first(io, txn, 'I', slice, &v);
}

int nd_lmdb_drop_pending_installs(nd_lmdb *io, MDB_txn *txn)
{
    nd_wtx w = {.txn = txn};
    uint32_t slice;
    int rc;
    while ((rc = nd_lmdb_pending_install_first(io, txn, &slice)) == 1)
        if ((rc = nd_lmdb_pending_install_del(io, &w, slice)) < 0 ||
            (rc = nd_lmdb_dropped_slice_put(io, &w, slice)) < 0)
            break;
    return rc;
}

int nd_lmdb_dropped_slice_first(nd_lmdb *io, MDB_txn *txn, uint32_t *slice)
{
    MDB_val v;
    return meta_first(io, txn, 'D', slice, &v);
}

int nd_lmdb_pending_merge_put(nd_lmdb *io, nd_wtx *w, uint32_t vshard, uint32_t stage, const nd_vshard_head *head)
{
    uint8_t b[4 + VSHARD_BYTES_MAX], *p = b;
    require_format_for_header(w, head);
    put_little_endian(&p, stage, 4);
    const int rc = meta_put(io, w, 'M', vshard, b, 4 + encode_vshard_header(p, head));
    return rc < 0 ? rc : put_vshard_bytes(io, w, vshard, head);
}

static int decode_merge_record(const MDB_val *v, uint32_t *stage, nd_vshard_head *head)
{
    if (v->mv_size < 4)
        return -EUCLEAN;
    const uint8_t *p = v->mv_data;
    *stage = (uint32_t)get_little_endian(&p, 4);
    return decode_vshard_header(p, v->mv_size - 4, head);
}

int nd_lmdb_pending_merge_first(nd_lmdb *io, MDB_txn *txn, uint32_t *vshard, uint32_t *stage, nd_vshard_head *head)
{
    MDB_val v;
    const int rc = meta_first(io, txn, 'M', vshard, &v);
    return rc <= 0 ? rc : decode_merge_record(&v, stage, head);
}

int nd_lmdb_pending_merge_get(nd_lmdb *io, MDB_txn *txn, uint32_t vshard, uint32_t *stage, nd_vshard_head *head)
{
    MDB_val v;
    const int rc = meta_get(io, txn, 'M', vshard, &v);
    return rc <= 0 ? rc : decode_merge_record(&v, stage, head);
}

int nd_lmdb_pending_merge_has(nd_lmdb *io, MDB_txn *txn, uint32_t vshard)
{
    MDB_val v;
    return meta_get(io, txn, 'M', vshard, &v);
}

int nd_lmdb_pending_merge_del(nd_lmdb *io, nd_wtx *w, uint32_t vshard) { return meta_del(io, w, 'M', vshard); }

int nd_lmdb_dropped_slice_del(nd_lmdb *io, nd_wtx *w, uint32_t slice) { return meta_del(io, w, 'D', slice); }

#define QUARANTINE_BYTES 9

int nd_lmdb_quarantine_get(nd_lmdb *io, MDB_txn *txn, uint32_t vshard, nd_quarantine *out)
{
    MDB_val v;
    const int rc = meta_get(io, txn, 'Q', vshard, &v);
    *out = (nd_quarantine){0};
    if (rc <= 0 || v.mv_size != QUARANTINE_BYTES)
        return rc <= 0 ? rc : -EUCLEAN;
    const uint8_t *p = v.mv_data;
    out->spilled_bytes = get_little_endian(&p, 8);
    out->flags = *p;
    return 1;
}

int nd_lmdb_quarantine_put(nd_lmdb *io, nd_wtx *w, uint32_t vshard, const nd_quarantine *state)
{
    uint8_t b[QUARANTINE_BYTES], *p = b;
    put_little_endian(&p, state->spilled_bytes, 8);
    *p = state->flags;
    return meta_put(io, w, 'Q', vshard, b, sizeof b);
}

int nd_lmdb_quarantine_del(nd_lmdb *io, nd_wtx *w, uint32_t vshard) { return meta_del(io, w, 'Q', vshard); }

#define UNINDEXED_BYTES 9

int nd_lmdb_unindexed_slice_put(nd_lmdb *io, nd_wtx *w, uint32_t slice, const nd_unindexed *state)
{
    uint8_t b[UNINDEXED_BYTES], *p = b;
    put_little_endian(&p, state->cleared, 1);
    put_little_endian(&p, state->hash, 8);
    return meta_put(io, w, 'X', slice, b, sizeof b);
}

int nd_lmdb_unindexed_slice_first(nd_lmdb *io, MDB_txn *txn, uint32_t *slice, nd_unindexed *state)
{
    MDB_val v;
    int rc = meta_first(io, txn, 'X', slice, &v);
    if (rc <= 0)
        return rc;
    if (v.mv_size != UNINDEXED_BYTES)
        return -EUCLEAN;
    const uint8_t *p = v.mv_data;
    state->cleared = *p++;
    state->hash = get_little_endian(&p, 8);
    return 1;
}

int nd_lmdb_unindexed_slice_has(nd_lmdb *io, MDB_txn *txn, uint32_t slice)
{
    MDB_val v;
    return meta_get(io, txn, 'X', slice, &v);
}

int nd_lmdb_unindexed_slice_del(nd_lmdb *io, nd_wtx *w, uint32_t slice) { return meta_del(io, w, 'X', slice); }

/* Marks a slice as unindexed if it has expiring rows. Its header is `skip` bytes into the metadata row `name`. */
static int mark_unindexed(nd_lmdb *io, nd_wtx *w, uint8_t name, uint32_t vshard, size_t skip)
{
    MDB_val v;
    nd_vshard_head head = {0};
    int rc = meta_get(io, w->txn, name, vshard, &v);
    if (rc == 1)
        rc = v.mv_size < skip ? -EUCLEAN
                              : decode_vshard_header((const uint8_t *)v.mv_data + skip, v.mv_size - skip, &head);
    if (rc <= 0)
        return rc;
    const nd_unindexed start = {0};
    return head.expiring ? nd_lmdb_unindexed_slice_put(io, w, head.slice, &start) : 0;
}

int nd_lmdb_mark_all_unindexed(nd_lmdb *io, MDB_txn *txn)
{
    nd_wtx w = {.txn = txn};
    int rc = 0;
    for (uint32_t vshard = 0; rc == 0 && vshard < ND_VSHARDS; vshard++) {
        rc = mark_unindexed(io, &w, 'V', vshard, 0);
        if (rc == 0)
            rc = mark_unindexed(io, &w, 'M', vshard, 4);
    }
    return rc;
}

int nd_lmdb_save_next_slice_number(nd_lmdb *io, nd_wtx *w, uint32_t slice_next)
{
    uint8_t b[4], *p = b, name = 'N';
    if (slice_next > io->slice_next)
        io->slice_next = slice_next;
    put_little_endian(&p, io->slice_next, 4);
    MDB_val k = {1, &name}, v = {sizeof b, b};
    return nd_lmdb_meta_put(io, w->txn, k, v);
}
