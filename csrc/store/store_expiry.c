/* store_expiry.c: see expiry.h.
 *
 * Each vShard has a position in its index, which moves forward with time. An entry before it belongs to a row that is
 * in memory, or to one that was reported. Eviction moves the position back, and so does the time to report rows again.
 */
#include "store/expiry.h"

#include "store/store_impl.h"

#define AGAIN_MS 1000
#define ROW_WORK 16 /* cost of a reported row or an index search, in skipped entries */
#define CHECK_ROWS 256
#define GROW_TRIES 16

typedef struct search {
    int64_t now_ms;
    nd_expired_fn fn;
    void *ctx;
    uint64_t work_left;
    uint32_t found;
} search;

static void spend_work_budget(search *q, uint64_t work) { q->work_left -= work < q->work_left ? work : q->work_left; }

/* Reports the expired rows from the vShard's position on. */
static int report_expired(nd_store *s, nd_vs *v, search *q)
{
    nd_cold_due *due = &v->cold_due;
    nd_expiry_walk w;
    nd_pos pos;
    int rc = nd_expiry_walk_open(&w, &s->io, s->io.reader, v->slice, due->next);
    for (; rc == 0 && w.more && w.at.ms <= q->now_ms && q->work_left; rc = nd_expiry_walk_next(&w)) {
        if (nd_table_find(&v->keys.table, w.at.hash, &w.key, &pos)) {
            spend_work_budget(q, 1);
            continue;
        }
        q->fn(q->ctx, (uint32_t)(v - s->vs), &w.key, w.at.ms);
        q->found++;
        spend_work_budget(q, ROW_WORK);
        if (due->named_ms == INT64_MAX)
            due->named_at_ms = q->now_ms;
        if (w.at.ms < due->named_ms)
            due->named_ms = w.at.ms;
    }
    const nd_expiry_at end = {INT64_MAX, 0};
    if (rc == 0)
        due->next = w.more ? w.at : end;
    nd_expiry_walk_close(&w);
    return rc;
}

static int scan_expiry_index(nd_store *s, nd_vs *v, search *q)
{
    int rc = nd_lmdb_read_begin(&s->io);
    if (rc < 0)
        return rc;
    rc = v->cold_due.next.ms == INT64_MIN ? nd_lmdb_unindexed_slice_has(&s->io, s->io.reader, v->slice) : 0;
    if (rc == 0)
        rc = report_expired(s, v, q);
    else if (rc == 1) /* the index is still being built, so retry later */
        v->cold_due = (nd_cold_due){.next.ms = INT64_MAX, .named_ms = INT64_MIN, .named_at_ms = q->now_ms};
    nd_lmdb_read_end(&s->io);
    spend_work_budget(q, ROW_WORK);
    rc = nd_quarantine_if_read_damaged(s, v, rc);
    return rc < 0 && rc != ND_STORE_DAMAGED ? rc : 0;
}

/* Returns whether the vShard may have expired rows on disk. After AGAIN_MS, or if the clock went back, rows that were
 * already reported are due again. */
static bool may_have_expired_rows(nd_vs *v, int64_t now_ms)
{
    nd_cold_due *due = &v->cold_due;
    if (v->expiring == v->resident_expiring)
        return false;
    if (due->named_ms != INT64_MAX && (now_ms - due->named_at_ms >= AGAIN_MS || now_ms < due->named_at_ms)) {
        nd_schedule_disk_expiry(v, due->named_ms);
        due->named_ms = INT64_MAX;
    }
    return due->next.ms <= now_ms;
}

int nd_store_find_expired_on_disk(nd_store *s, int64_t now_ms, uint32_t rows_max, nd_wanted_fn wanted, nd_expired_fn fn,
                                  void *ctx)
{
    ND_ASSERT(!s->edit.vs);
    search q = {now_ms, fn, ctx, (uint64_t)rows_max * ROW_WORK, 0};
    for (uint32_t passed = 0; passed < ND_VSHARDS && q.work_left; passed++) {
        const uint32_t vshard = s->cold_due_vshard;
        s->cold_due_vshard = (vshard + 1) % ND_VSHARDS;
        const int rc = may_have_expired_rows(&s->vs[vshard], now_ms) && wanted(ctx, vshard)
                           ? scan_expiry_index(s, &s->vs[vshard], &q)
                           : 0;
        if (rc < 0)
            return rc;
    }
    return (int)(q.work_left ? q.found : rows_max);
}

/* ---- check and repair ---- */

/* Returns 1 if a row with an expiry lacks its entry. */
static int find_row_missing_from_index(nd_lmdb *io, uint32_t slice, nd_expiry_cursor *at)
{
    nd_walk w;
    int rc = nd_walk_open(&w, io, io->reader, slice, at->hash);
    for (uint32_t n = 0; rc == 0 && w.more && n < CHECK_ROWS; n++) {
        const int has = w.row.expire_ms ? nd_lmdb_expiry_has(io, io->reader, slice, &w.row) : 1;
        rc = has == 1 ? nd_walk_next(&w) : has == 0 ? 1 : has;
    }
    const nd_expiry_cursor next = {.hash = w.row.hash}, first_entry = {1, (uint64_t)INT64_MIN, 0};
    *at = w.more ? next : first_entry;
    nd_walk_close(&w);
    return rc;
}

/* Returns 1 if an entry has no row that expires at its time. */
static int find_stale_index_entry(nd_lmdb *io, uint32_t slice, nd_expiry_cursor *at)
{
    nd_expiry_walk w;
    nd_disk_row row;
    int rc = nd_expiry_walk_open(&w, io, io->reader, slice, (nd_expiry_at){(int64_t)at->ms, at->hash});
    for (uint32_t n = 0; rc == 0 && w.more && n < CHECK_ROWS; n++) {
        const int found = nd_lmdb_row_get(io, io->reader, slice, w.at.hash, &w.key, &row);
        rc = found < 0 ? found : found && row.expire_ms == w.at.ms ? nd_expiry_walk_next(&w) : 1;
    }
    const nd_expiry_cursor next = {1, (uint64_t)w.at.ms, w.at.hash}, end = {0};
    *at = w.more ? next : end;
    nd_expiry_walk_close(&w);
    return rc;
}

int nd_store_expiry_check(nd_store *s, uint32_t vshard, nd_expiry_cursor *at)
{
    const uint32_t slice = nd_vshard_state(s, vshard)->slice;
    int rc = nd_lmdb_read_begin(&s->io);
    if (rc < 0)
        return rc;
    const int unindexed = nd_lmdb_unindexed_slice_has(&s->io, s->io.reader, slice);
    if (unindexed == 0)
        rc = at->in_index ? find_stale_index_entry(&s->io, slice, at) : find_row_missing_from_index(&s->io, slice, at);
    nd_lmdb_read_end(&s->io);
    if (unindexed != 0 || rc != 0)
        *at = (nd_expiry_cursor){0};
    return unindexed < 0 ? unindexed : nd_quarantine_if_read_damaged(s, &s->vs[vshard], rc);
}

int nd_store_expiry_rebuild(nd_store *s, uint32_t vshard)
{
    nd_vs *v = nd_vshard_state(s, vshard);
    int rc = -EOVERFLOW;
    for (int tries = 0; rc == -EOVERFLOW && tries < GROW_TRIES; tries++) {
        nd_wtx w;
        rc = nd_lmdb_write_begin(&s->io, 64 * (uint64_t)s->io.page_bytes, &w);
        if (rc < 0)
            return rc;
        rc = nd_lmdb_write_end(&s->io, &w, nd_lmdb_unindexed_slice_put(&s->io, &w, v->slice, &(nd_unindexed){0}));
    }
    v->cold_due = ND_COLD_DUE_UNKNOWN;
    nd_ckpt_notify_dropped_slices(&s->ckpt);
    return rc;
}
