/* audit.c: see audit.h. While a vShard is being merged, its rows are those of the stage laid over those of the slice. */
#include "store/audit.h"

#include <unistd.h>

#include "store/store_impl.h"
#include "store/trap.h"

#define BATCH_ROWS 1000 /* rows between two chances for the map to grow, or per write transaction */
#define BATCH_BYTES (4u << 20)
#define TURN_US 1000 /* pause between write transactions, so that a checkpoint gets the lock */

struct nd_audit {
    nd_lmdb io;
};

typedef struct tally {
    nd_lmdb *io;
    MDB_txn *txn;
    uint64_t rows, hash, bytes;
    uint64_t data_bytes; /* `bytes` without the rows that a stage replaces or deletes */
    nd_table_usage tables;
    nd_store *scrubbed; /* the store being scrubbed; NULL in an audit from another process */
    uint32_t slice;
} tally;

int nd_audit_open(const char *path, nd_audit **out)
{
    nd_audit *a = malloc(sizeof *a);
    if (!a)
        return -ENOMEM;
    const int rc = nd_lmdb_open_foreign(&a->io, path, false);
    if (rc < 0)
        free(a);
    else
        *out = a;
    return rc;
}

void nd_audit_close(nd_audit *a)
{
    nd_lmdb_close(&a->io);
    free(a);
}

/* Adds the row to the tally, unless it is a staged deletion or the slice `over` has a newer one. Also verifies that a
 * search for the row's key finds it. */
static int tally_row(tally *t, uint32_t slice, uint32_t over, const nd_disk_row *row)
{
    nd_disk_row found;
    const uint64_t place = nd_sip13(&t->io->sip, row->key.ptr, row->key.len);
    int rc = nd_lmdb_row_get(t->io, t->txn, slice, place, &row->key, &found);
    if (rc != 1 || found.val != row->val)
        return rc < 0 ? rc : ND_LMDB_BAD_TREE;
    t->bytes += (uint64_t)row->key.len + row->len;
    rc = over ? nd_lmdb_row_get(t->io, t->txn, over, place, &row->key, &found) : 0;
    if (rc != 0 || row->type == 0)
        return rc < 0 ? rc : 0;
    t->rows++;
    t->data_bytes += (uint64_t)row->key.len + row->len;
    nd_count_table_row(&t->tables, row);
    t->hash += nd_disk_row_hash(row);
    return 0;
}

/* Lets the store's writer resize the memory map. No cursor may be open. */
static int allow_map_resize(const tally *t)
{
    if (!t->scrubbed)
        return 0;
    nd_lmdb_yield_map_lock(t->io);
    return t->scrubbed->scrub_cancelled ? -ECANCELED : 0;
}

/* Tallies a batch of rows from *hash on, never stopping between rows of equal hash. Returns 1 if more are left, 0, or
 * -errno. */
static int tally_batch(tally *t, uint32_t slice, uint32_t over, uint64_t *hash)
{
    const uint64_t bytes_max = t->bytes + BATCH_BYTES;
    const uint32_t turn = nd_background_begin_turn();
    nd_walk w;
    int rc = nd_walk_open_ahead(&w, t->io, t->txn, slice, *hash, true);
    for (uint32_t n = 0; rc == 0 && w.more && ((n < BATCH_ROWS && t->bytes < bytes_max) || w.row.hash == *hash); n++) {
        *hash = w.row.hash;
        rc = tally_row(t, slice, over, &w.row);
        if (rc == 0)
            rc = nd_walk_next(&w);
    }
    *hash = w.row.hash;
    rc = rc < 0 ? rc : w.more;
    nd_walk_close(&w);
    nd_background_end_turn(turn);
    return rc;
}

static int tally_slice(tally *t, uint32_t slice, uint32_t over)
{
    uint64_t hash = 0;
    int rc;
    while ((rc = tally_batch(t, slice, over, &hash)) == 1 && (rc = allow_map_resize(t)) == 0)
        ;
    return rc;
}

/* Reads the slice's index of expiry times, which verifies its entries. */
static int verify_expiry_index(const tally *t)
{
    nd_expiry_at from = {INT64_MIN, 0};
    for (;;) {
        nd_expiry_walk w;
        int rc = nd_expiry_walk_open(&w, t->io, t->txn, t->slice, from);
        nd_readahead ahead = {.view = nd_table_view_of(t->txn, "expiry")};
        for (uint32_t n = 0; rc == 0 && w.more && n < BATCH_ROWS; n++) {
            MDB_val key, value;
            if (nd_mdb_cursor_get(w.cursor, &key, &value, MDB_GET_CURRENT) == 0)
                nd_readahead_advance(&ahead, &key, &value);
            rc = nd_expiry_walk_next(&w);
        }
        const bool more = w.more && (w.at.ms > from.ms || (w.at.ms == from.ms && w.at.hash > from.hash));
        from = w.at;
        nd_expiry_walk_close(&w);
        if (rc < 0 || !more || (rc = allow_map_resize(t)) < 0)
            return rc;
    }
}

/* Returns 1 with the header that the vShard's rows must match, 0 if it has none, or -errno. */
static int read_expected_header(nd_lmdb *io, MDB_txn *txn, uint32_t vshard, uint32_t *stage, nd_vshard_head *head)
{
    const int rc = nd_lmdb_pending_merge_get(io, txn, vshard, stage, head);
    return rc == 0 ? nd_lmdb_vshard_get(io, txn, vshard, head) : rc;
}

/* Tallies the vShard's keys, or its pages if `half` is ND_SLICE_PAGES, including staged rows. */
static int tally_stored_and_staged_rows(tally *t, uint32_t stage, uint32_t half)
{
    const int rc = tally_slice(t, t->slice | half, stage ? stage | half : 0);
    return rc < 0 || !stage ? rc : tally_slice(t, stage | half, 0);
}

/* Returns 0 if the vShard is intact, a damage code, or -errno. An empty range of keys or pages is not read, so damage
 * next to it does not count. */
static int verify_vshard(tally *t, uint32_t vshard)
{
    nd_vshard_head head;
    nd_quarantine unused;
    uint32_t stage = 0;
    int rc = read_expected_header(t->io, t->txn, vshard, &stage, &head);
    if (rc <= 0)
        return rc;
    t->slice = head.slice;
    if ((rc = nd_lmdb_quarantine_get(t->io, t->txn, vshard, &unused)) != 0)
        return rc < 0 ? rc : ND_LMDB_BAD_VALUE;
    rc = head.count ? tally_stored_and_staged_rows(t, stage, 0) : 0;
    if (rc == 0 && head.pages)
        rc = tally_stored_and_staged_rows(t, stage, ND_SLICE_PAGES);
    if (rc == 0 && head.expiring && t->io->expiry && t->io->sums_from != SIZE_MAX)
        rc = verify_expiry_index(t);
    return rc < 0                               ? rc
           : t->rows != head.count + head.pages ? ND_LMDB_BAD_TREE
           : t->hash != head.hash               ? ND_LMDB_BAD_VALUE
                                                : 0;
}

int nd_audit_vshard(nd_audit *a, uint32_t vshard, uint64_t *bytes)
{
    tally t = {.io = &a->io};
    int rc = nd_is_quarantined(t.io, vshard) ? 1 : nd_lmdb_foreign_read_begin(t.io, &t.txn);
    if (rc != 0)
        return rc;
    rc = verify_vshard(&t, vshard);
    mdb_txn_abort(t.txn);
    *bytes += t.bytes;
    return nd_lmdb_is_damage(rc) ? 1 : rc;
}

/* ---- checksums for old rows ---- */

typedef struct conversion {
    uint32_t slice;
    uint64_t hash, next; /* the key hashes at which this transaction and the next one begin */
    bool more;
} conversion;

static int rewrite_with_checksums(nd_lmdb *io, nd_wtx *w, const nd_walk *at)
{
    nd_disk_row row = at->row;
    int rc = nd_walk_verify(at);
    uint8_t *copy = rc < 0 ? NULL : malloc((size_t)row.key.len + row.len + 1);
    if (!copy)
        return rc < 0 ? rc : -ENOMEM;
    row.key.ptr = memcpy(copy, row.key.ptr, row.key.len);
    row.val = memcpy(copy + row.key.len, row.val, row.len);
    rc = nd_lmdb_row_put(io, w, at->slice, &row, false);
    free(copy);
    return rc;
}

/* A write moves the rows of its page, so the walk is opened again after each. */
static int add_checksums_to_batch(nd_lmdb *io, nd_wtx *w, void *arg)
{
    conversion *c = arg;
    nd_walk walk;
    uint64_t bytes = 0;
    int rc = nd_walk_open(&walk, io, w->txn, c->slice, c->hash);
    for (uint32_t n = 0; rc == 0 && walk.more && n < BATCH_ROWS && bytes < BATCH_BYTES; n++) {
        if (walk.found.has_sums) {
            rc = nd_walk_next(&walk);
            continue;
        }
        bytes += walk.row.len;
        nd_walk_close(&walk);
        rc = rewrite_with_checksums(io, w, &walk);
        if (rc == 0)
            rc = nd_walk_open(&walk, io, w->txn, c->slice, walk.row.hash);
    }
    c->more = walk.more;
    c->next = walk.row.hash;
    nd_walk_close(&walk);
    return rc;
}

static int add_checksums_to_slice(nd_store *s, uint32_t slice)
{
    int rc = 0;
    for (conversion c = {.slice = slice, .more = true}; rc == 0 && c.more; c.hash = c.next) {
        if (nd_lmdb_disk_bytes(&s->io) < 2 * s->cfg.floor_bytes)
            return -ENOSPC;
        rc = s->scrub_cancelled ? -ECANCELED : nd_lmdb_write(&s->io, 4 * BATCH_BYTES, add_checksums_to_batch, &c);
        if (c.more)
            usleep(TURN_US);
    }
    return rc;
}

bool nd_scrub_lacks_checksums(const nd_store *s)
{
    return s->io.sums_from != SIZE_MAX && s->io.all_sums_from == SIZE_MAX;
}

int nd_scrub_no_install_or_merge_pending(nd_store *s)
{
    MDB_txn *txn;
    nd_vshard_head head;
    uint32_t number, stage;
    int rc = nd_lmdb_shared_read_begin(&s->io, &txn);
    if (rc < 0)
        return rc;
    rc = nd_lmdb_pending_install_first(&s->io, txn, &number);
    if (rc == 0)
        rc = nd_lmdb_pending_merge_first(&s->io, txn, &number, &stage, &head);
    nd_lmdb_shared_read_end(&s->io, txn);
    return rc < 0 ? rc : !rc;
}

int nd_scrub_checksums_added(nd_store *s) { return nd_lmdb_require_checksums(&s->io); }

/* ---- the scrub ---- */

typedef struct finding {
    uint32_t vshard, slice;
    int code;
} finding;

/* Marks the vShard unless an install has replaced it. A write transaction keeps installs out meanwhile. */
static int quarantine_unless_replaced(nd_lmdb *io, nd_wtx *w, void *arg)
{
    const finding *f = arg;
    nd_vshard_head head;
    uint32_t stage;
    const int rc = read_expected_header(io, w->txn, f->vshard, &stage, &head);
    return rc <= 0 ? rc : head.slice == f->slice ? nd_quarantine_if_damaged(io, f->vshard, f->code) : 0;
}

int nd_scrub_vshard(nd_store *s, uint32_t vshard, bool add_checksums, nd_scrubbed *out)
{
    tally t = {.io = &s->io, .scrubbed = s};
    int rc = s->scrub_cancelled                ? -ECANCELED
             : nd_is_quarantined(t.io, vshard) ? 1
                                               : nd_lmdb_shared_read_begin(t.io, &t.txn);
    if (rc != 0)
        return rc;
    rc = verify_vshard(&t, vshard);
    nd_lmdb_shared_read_end(t.io, t.txn);
    *out = (nd_scrubbed){t.bytes, t.data_bytes, t.hash, t.tables};
    if (rc == 0 && add_checksums && t.slice && (rc = add_checksums_to_slice(s, t.slice)) == 0)
        rc = add_checksums_to_slice(s, t.slice | ND_SLICE_PAGES);
    finding found = {vshard, t.slice, rc};
    if (nd_lmdb_is_damage(rc))
        rc = nd_lmdb_write(t.io, 0, quarantine_unless_replaced, &found);
    if (rc == -EUCLEAN) /* the vShard's header is damaged, but the worker still has it in memory */
        nd_quarantine_vshard(t.io, ND_MARK_FILE);
    return rc == ND_STORE_DAMAGED || rc == -EUCLEAN ? 1 : rc;
}

void nd_scrub_cancel(nd_store *s) { s->scrub_cancelled = true; }
