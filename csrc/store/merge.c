/* merge.c: see merge.h. Rows are copied out before they are written: a transaction may move the map under a reader's pointers. */
#include "store/merge.h"

#include <errno.h>
#include <string.h>

#include "store/damage.h"
#include "store/quarantine.h"

#define GROW_TRIES 16

typedef struct row_batch { /* rows copied out of the stage */
    nd_disk_row *row;
    uint32_t n;
    uint32_t half; /* 0 for keys, or ND_SLICE_PAGES for pages */
    uint64_t bytes;
} row_batch;

static void row_batch_free(row_batch *h)
{
    for (uint32_t i = 0; i < h->n; i++)
        free((void *)h->row[i].key.ptr);
    free(h->row);
    *h = (row_batch){0};
}

static int row_batch_add(row_batch *h, const nd_disk_row *row)
{
    uint8_t *copy = malloc((size_t)row->key.len + row->len + 1);
    if (!copy)
        return -ENOMEM;
    memcpy(copy, row->key.ptr, row->key.len);
    memcpy(copy + row->key.len, row->val, row->len);
    h->row[h->n] = *row;
    h->row[h->n].key.ptr = copy;
    h->row[h->n++].val = copy + row->key.len;
    h->bytes += (uint64_t)row->key.len + row->len;
    return 0;
}

/* Copies the stage's next rows: those after `after`, or from the beginning. */
static int read_staged_rows(nd_lmdb *io, uint32_t stage, const nd_disk_row *after, uint32_t rows_max,
                            uint64_t bytes_max, row_batch *h)
{
    nd_walk w;
    h->row = calloc(rows_max, sizeof *h->row);
    if (!h->row)
        return -ENOMEM;
    int rc = nd_lmdb_read_begin(io);
    if (rc < 0)
        return rc;
    rc = nd_walk_open(&w, io, io->reader, stage | h->half, after ? after->hash : 0);
    if (rc == 0) {
        if (after)
            rc = nd_walk_seek_after(&w, after->hash, &after->key);
        while (rc == 0 && w.more && h->n < rows_max && h->bytes < bytes_max) {
            rc = nd_walk_verify(&w);
            if (rc == 0)
                rc = row_batch_add(h, &w.row);
            if (rc == 0)
                rc = nd_walk_next(&w);
        }
        nd_walk_close(&w);
    }
    nd_lmdb_read_end(io);
    return rc;
}

static int rows_write(nd_lmdb *io, nd_wtx *w, uint32_t slice, const row_batch *h)
{
    int rc = 0;
    slice |= h->half;
    for (uint32_t i = 0; rc == 0 && i < h->n; i++) {
        const nd_disk_row *row = &h->row[i];
        rc = row->type == 0 ? nd_lmdb_row_del(io, w, slice, row->hash, &row->key)
                            : nd_lmdb_row_put(io, w, slice, row, false);
    }
    return rc;
}

static int write_merge_end(nd_lmdb *io, nd_wtx *w, uint32_t vshard, uint32_t stage, const nd_vshard_head *head)
{
    nd_vshard_head old;
    int rc = nd_lmdb_vshard_get(io, w->txn, vshard, &old);
    if (rc == 1 && old.slice != head->slice)
        rc = nd_lmdb_dropped_slice_put(io, w, old.slice); /* the vShard was flushed before the checkpoint */
    if (rc >= 0)
        rc = nd_lmdb_vshard_put(io, w, vshard, head);
    if (rc == 0 && nd_is_quarantined(io, vshard))
        rc = nd_spill_mark_vshard_incomplete(io, w, vshard, ND_ROWS_DOUBTFUL);
    if (rc == 0)
        rc = nd_lmdb_pending_merge_del(io, w, vshard);
    return rc < 0 ? rc : nd_lmdb_dropped_slice_put(io, w, stage);
}

/* Writes the rows in h in one transaction, or ends the merge if h is NULL. */
static int run_merge_txn(nd_lmdb *io, uint32_t vshard, uint32_t stage, const nd_vshard_head *head, const row_batch *h)
{
    int rc = -EOVERFLOW;
    uint64_t bytes = 2 * ((64 + (uint64_t)(h ? h->n : 0)) * io->page_bytes + (h ? h->bytes : 0));
    for (int tries = 0; rc == -EOVERFLOW && tries < GROW_TRIES; tries++) {
        nd_wtx w;
        rc = nd_lmdb_write_begin(io, bytes, &w);
        if (rc < 0)
            return rc;
        rc = h ? rows_write(io, &w, head->slice, h) : write_merge_end(io, &w, vshard, stage, head);
        rc = nd_lmdb_write_end(io, &w, nd_quarantine_if_damaged(io, vshard, rc));
    }
    return rc;
}

static int spill_damaged_rows(nd_lmdb *io, uint32_t vshard, const nd_vshard_head *head, const row_batch *h)
{
    nd_spill to;
    const int rc = nd_spill_begin(&to, io, vshard, head->applied_index);
    for (uint32_t i = 0; rc == 0 && i < h->n; i++)
        nd_spill_add(&to, head->slice | h->half, &h->row[i]);
    return rc < 0 ? rc : nd_spill_end(&to);
}

static int skip_row(void *ctx, uint32_t slice, const nd_disk_row *row)
{
    (void)ctx;
    (void)slice;
    (void)row;
    return 0;
}

/* Merges the staged keys or pages into the vShard. If the stage is damaged, its remaining rows are lost and the vShard
 * is marked. */
static int merge_key_space(nd_lmdb *io, uint32_t vshard, uint32_t stage, uint32_t half, const nd_vshard_head *head,
                           uint32_t rows_max, uint64_t bytes_max)
{
    row_batch before = {0};
    int rc;
    for (;;) {
        row_batch h = {.half = half};
        rc = read_staged_rows(io, stage, before.n ? &before.row[before.n - 1] : NULL, rows_max, bytes_max, &h);
        row_batch_free(&before);
        before = h;
        if (rc < 0 || h.n == 0)
            break;
        rc = nd_is_quarantined(io, vshard) ? ND_STORE_DAMAGED : run_merge_txn(io, vshard, stage, head, &h);
        if (rc == ND_STORE_DAMAGED)
            rc = spill_damaged_rows(io, vshard, head, &h);
        if (rc < 0)
            break;
    }
    row_batch_free(&before);
    rc = nd_quarantine_if_damaged(io, vshard, rc);
    return rc == ND_STORE_DAMAGED ? nd_damage_marks_sync(io) : rc;
}

static int merge_vshard(nd_lmdb *io, uint32_t vshard, uint32_t stage, const nd_vshard_head *head, uint32_t rows_max,
                        uint64_t bytes_max)
{
    int rc = nd_spill_read(io, vshard, head, skip_row, NULL); /* cuts off a torn row */
    if (rc == 0)
        rc = merge_key_space(io, vshard, stage, 0, head, rows_max, bytes_max);
    if (rc == 0)
        rc = merge_key_space(io, vshard, stage, ND_SLICE_PAGES, head, rows_max, bytes_max);
    return rc < 0 ? rc : run_merge_txn(io, vshard, stage, head, NULL);
}

int nd_merge_finish(nd_lmdb *io, uint32_t rows_max, uint64_t bytes_max)
{
    for (;;) {
        uint32_t vshard, stage;
        nd_vshard_head head;
        int rc = nd_lmdb_read_begin(io);
        if (rc < 0)
            return rc;
        rc = nd_lmdb_pending_merge_first(io, io->reader, &vshard, &stage, &head);
        nd_lmdb_read_end(io);
        if (rc == 1)
            rc = merge_vshard(io, vshard, stage, &head, rows_max, bytes_max);
        else
            return rc;
        if (rc < 0)
            return rc;
    }
}
