/* store_scan.c: walks over one vShard's rows, resident or not, in order of their hash: scan, random row, expired rows.
 *
 * Two sorted streams are merged: the table, segment by segment, and LMDB's rows of the slice, of which those that the table knows
 * (as changed, deleted or simply resident) are passed over. A vShard without cold rows never opens the second stream.
 */
#include <errno.h>

#include "store/expiry.h"
#include "store/store_impl.h"

#define RANDOM_TRIES 100
#define RANDOM_ROWS_MAX 100000 /* most hidden rows to skip, about 10 ms of work */
#define LONG_SCAN_ROWS 1024    /* shorter scans are fetched beforehand, or are samples */
#define DUE_AGAIN_MS 1000
#define CURSOR_STEP (ND_SCAN_FREE_BITS + 1) /* 2^24 steps in a vShard */

typedef struct merge {
    nd_store *s;
    nd_vs *v;
    nd_href mem[ND_SEG_SLOTS];
    uint32_t at, n;
    uint64_t mem_next; /* where the next segment starts */
    bool mem_more;     /* there is a next segment */
    bool cold;         /* the walk over LMDB is open */
    nd_walk disk;
} merge;

typedef struct merged {
    uint64_t hash;
    nd_arg key;
    nd_row row;
} merged;

/* Loads the live rows of the next segment that has any. */
static void load_next_segment(merge *m)
{
    m->at = m->n = 0;
    while (m->n == 0 && m->mem_more) {
        uint64_t from = m->mem_next;
        nd_seg *seg = nd_table_segment(&m->v->keys.table, from, &m->mem_next);
        for (unsigned i = 0; seg && i < ND_SEG_SLOTS; i++) {
            nd_rec *r = nd_slot_live(seg->slot[i]) ? nd_slot_rec(seg->slot[i]) : NULL;
            if (!r || !nd_rec_live(r))
                continue;
            uint64_t hash = nd_sip13(&m->s->io.sip, nd_rec_key(r), r->klen);
            if (hash >= from)
                m->mem[m->n++] = (nd_href){hash, r};
        }
        m->mem_more = seg && m->mem_next != 0;
    }
    nd_sort_hash_refs(m->mem, m->n);
}

static bool is_disk_row_shadowed(const merge *m)
{
    nd_pos pos;
    return nd_table_find(&m->v->keys.table, m->disk.row.hash, &m->disk.row.key, &pos);
}

static int skip_shadowed_disk_rows(merge *m)
{
    int rc = 0;
    while (rc == 0 && m->disk.more && is_disk_row_shadowed(m))
        rc = nd_walk_next(&m->disk);
    return rc;
}

static void merge_close(merge *m)
{
    if (!m->cold)
        return;
    nd_walk_close(&m->disk);
    nd_lmdb_read_end(&m->s->io);
    m->cold = false;
}

static int merge_open(merge *m, nd_store *s, nd_vs *v, uint64_t hash, bool reads_ahead)
{
    m->s = s;
    m->v = v;
    m->mem_next = hash;
    m->mem_more = true;
    m->cold = false;
    m->disk.more = false;
    load_next_segment(m);
    if (nd_space_disk_only_rows(&v->keys) == 0)
        return 0;
    int rc = nd_lmdb_read_begin(&s->io);
    if (rc < 0)
        return rc;
    m->cold = true;
    rc = reads_ahead ? nd_walk_open_ahead(&m->disk, &s->io, s->io.reader, v->slice, hash, false)
                     : nd_walk_open(&m->disk, &s->io, s->io.reader, v->slice, hash);
    if (rc == 0)
        rc = skip_shadowed_disk_rows(m);
    if (rc < 0)
        merge_close(m);
    return nd_quarantine_if_read_damaged(s, v, rc);
}

/* Returns 1 with the next row in *out, which is valid until the next call, 0 at the end, or -errno. */
static int merge_next(merge *m, merged *out)
{
    if (m->at == m->n)
        load_next_segment(m);
    bool mem = m->at < m->n, disk = m->disk.more;
    if (!mem && !disk)
        return 0;
    if (mem && (!disk || m->mem[m->at].hash <= m->disk.row.hash)) {
        nd_rec *r = m->mem[m->at].rec;
        out->hash = m->mem[m->at++].hash;
        out->key = (nd_arg){nd_rec_key(r), r->klen};
        nd_row_from_record(m->s, r, &out->row);
        return 1;
    }
    const nd_disk_row *d = &m->disk.row;
    *out = (merged){d->hash, d->key, {d->val, d->len, d->type, d->expire_ms, 0}};
    /* Callers look only into the values of collections. Others may be large, and are left unread. */
    int rc = d->type == ND_TYPE_STRING || d->type == ND_TYPE_JSON ? 0 : nd_walk_verify(&m->disk);
    if (rc == 0)
        rc = nd_walk_next(&m->disk);
    if (rc == 0)
        rc = skip_shadowed_disk_rows(m);
    return rc < 0 ? nd_quarantine_if_read_damaged(m->s, m->v, rc) : 1;
}

static bool is_expired_or_internal(const nd_row *row, int64_t now_ms)
{
    return row->type == ND_TYPE_ANSWER || (row->expire_ms != 0 && row->expire_ms <= now_ms);
}

uint64_t nd_store_scan_cursor_tag(const nd_store *s)
{
    static const uint8_t label[] = "\xff scan tag";
    const uint64_t tag = nd_sip13(&s->io.sip, label, sizeof label) & ND_SCAN_FREE_BITS;
    return tag | 1ull << 21; /* never 0, also in a cursor of SCAN, which drops the low 21 bits */
}

/* Visits the rows that are live at *now_ms, or all rows if that is NULL. */
static int scan_rows(nd_store *s, uint32_t vshard, uint64_t *cursor, uint64_t granularity, uint32_t rows_max,
                     const int64_t *now_ms, nd_scan_fn fn, void *ctx)
{
    nd_vs *v = nd_vshard_state(s, vshard);
    merge m;
    merged next;
    uint64_t step = 0;
    uint32_t rows = 0;
    const uint64_t from = *cursor & ~(uint64_t)(CURSOR_STEP - 1);
    nd_fetch_read read = {.vshard = vshard, .slice = v->slice, .place = from, .rows = rows_max ? rows_max : 1};
    if (nd_space_disk_only_rows(&v->keys) && nd_fetch_try_defer_scan(s, &read))
        return ND_STORE_DEFERRED;
    int rc = merge_open(&m, s, v, from, rows_max >= LONG_SCAN_ROWS);
    if (rc < 0)
        return rc;
    while ((rc = merge_next(&m, &next)) == 1) {
        if (rows >= rows_max && (next.hash & -granularity) != step)
            break;
        step = next.hash & -granularity;
        rows++;
        if (v->has_unseen_keys)
            nd_table_names_add(s, &next.key);
        if (!now_ms || !is_expired_or_internal(&next.row, *now_ms))
            fn(ctx, &next.key, &next.row);
    }
    merge_close(&m);
    nd_fetch_read_ended(s, &read, 0);
    if (rc < 0)
        return rc;
    *cursor = rc == 0 ? 0 : step + granularity;
    if (v->has_unseen_keys && from <= v->seen_below) {
        v->has_unseen_keys = rc != 0;
        v->seen_below = *cursor > v->seen_below ? *cursor : v->seen_below;
    }
    return (int)rows;
}

int nd_store_scan(nd_store *s, uint32_t vshard, uint64_t *cursor, uint32_t rows_max, int64_t now_ms, nd_scan_fn fn,
                  void *ctx)
{
    return scan_rows(s, vshard, cursor, CURSOR_STEP, rows_max, &now_ms, fn, ctx);
}

int nd_store_scan_coarsely(nd_store *s, uint32_t vshard, uint64_t *cursor, uint64_t granularity, uint32_t rows_max,
                           int64_t now_ms, nd_scan_fn fn, void *ctx)
{
    return scan_rows(s, vshard, cursor, granularity, rows_max, &now_ms, fn, ctx);
}

int nd_store_scan_all(nd_store *s, uint32_t vshard, uint64_t *cursor, uint32_t rows_max, nd_scan_fn fn, void *ctx)
{
    return scan_rows(s, vshard, cursor, CURSOR_STEP, rows_max, NULL, fn, ctx);
}

bool nd_store_sample_expiring(nd_store *s, uint32_t vshard, uint32_t rows_max, int64_t now_ms, nd_scan_fn fn, void *ctx)
{
    nd_vs *v = nd_vshard_state(s, vshard);
    if (v->resident_expiring == 0)
        return false;
    merge m = {.s = s, .v = v, .mem_more = true};
    merged next;
    for (uint32_t rows = 0; rows < rows_max && merge_next(&m, &next) == 1; rows++)
        if (!is_expired_or_internal(&next.row, now_ms))
            fn(ctx, &next.key, &next.row);
    return true;
}

/* ---- random ---- */

static int first_visible_key_from(nd_store *s, nd_vs *v, uint64_t hash, int64_t now_ms, nd_arg *key)
{
    merge m;
    merged next;
    nd_fetch_read read = {.vshard = (uint32_t)(v - s->vs), .slice = v->slice, .place = hash, .rows = 1};
    if (nd_space_disk_only_rows(&v->keys) && nd_fetch_try_defer_read(s, &read))
        return ND_STORE_DEFERRED;
    int rc = merge_open(&m, s, v, hash, false);
    if (rc < 0)
        return rc;
    uint32_t rows = 0;
    while ((rc = merge_next(&m, &next)) == 1 && is_expired_or_internal(&next.row, now_ms)) {
        if (++rows == RANDOM_ROWS_MAX) {
            rc = 0;
            break;
        }
    }
    if (rc == 1) {
        memcpy(s->random_key, next.key.ptr, next.key.len);
        *key = (nd_arg){s->random_key, next.key.len};
    }
    merge_close(&m);
    nd_fetch_read_ended(s, &read, 0);
    return rc;
}

int nd_store_random_key(nd_store *s, uint32_t vshard, uint64_t seed, int64_t now_ms, nd_arg *key)
{
    nd_vs *v = nd_vshard_state(s, vshard);
    if (v->keys.count == v->answers)
        return 0;
    for (uint64_t i = 0; nd_space_disk_only_rows(&v->keys) == 0 && v->keys.resident > 0 && i < RANDOM_TRIES; i++) {
        nd_rec *r = nd_table_random_record(&v->keys.table, nd_mix64(seed + i * 0x9e3779b97f4a7c15));
        if (!r || !nd_rec_live(r) || r->type == ND_TYPE_ANSWER ||
            (nd_rec_expiry_ms(r) != 0 && nd_rec_expiry_ms(r) <= now_ms))
            continue;
        r->state |= ND_REC_USED;
        *key = (nd_arg){nd_rec_key(r), r->klen};
        return 1;
    }
    int rc = first_visible_key_from(s, v, nd_mix64(seed), now_ms, key);
    return rc == 0 ? first_visible_key_from(s, v, 0, now_ms, key) : rc;
}

/* ---- expired rows ---- */

/* Reports a segment's expired rows. Reschedules it for its next expiry, or for when these should have been deleted. */
static uint32_t report_expired_in_segment(nd_store *s, nd_seg *seg, int64_t now_ms, nd_expired_fn fn, void *ctx)
{
    int64_t next = ND_DUE_NEVER;
    uint32_t found = 0;
    for (unsigned i = 0; i < ND_SEG_SLOTS; i++) {
        if (!(seg->slot[i] & ND_SLOT_EXPIRES) || !nd_slot_live(seg->slot[i]))
            continue;
        const nd_rec *r = nd_slot_rec(seg->slot[i]);
        int64_t at = nd_rec_expiry_ms(r);
        if (at == 0) {
            seg->slot[i] &= ~ND_SLOT_EXPIRES;
            continue;
        }
        if (at <= now_ms) {
            fn(ctx, seg->due.vshard, &(nd_arg){nd_rec_key(r), r->klen}, at);
            at = now_ms + DUE_AGAIN_MS;
            found++;
        }
        next = at < next ? at : next;
    }
    nd_expiry_heap_schedule(&s->due, seg, next);
    return found;
}

uint32_t nd_store_find_expired(nd_store *s, int64_t now_ms, uint32_t rows_max, nd_expired_fn fn, void *ctx)
{
    ND_ASSERT(!s->edit.vs);
    uint32_t found = 0;
    while (s->due && s->due->due.ms <= now_ms && found < rows_max) {
        nd_seg *seg = s->due;
        nd_expiry_heap_remove(&s->due, seg);
        if (seg->due.life == s->vs[seg->due.vshard].life)
            found += report_expired_in_segment(s, seg, now_ms, fn, ctx);
    }
    return found;
}
