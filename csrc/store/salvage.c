/* salvage.c: see salvage.h. The copy keeps the seeds and the slices' numbers, so rows arrive in order. */
#include "store/salvage.h"

#include "store/lmdb_impl.h"
#include "store/store_impl.h"

#define TXN_BYTES (16u << 20)
#define ROW_BYTES 512              /* minimum size charged for a row */
#define RESERVE_BYTES (4ull << 30) /* map space reserved for one transaction */

struct nd_salvage {
    nd_lmdb from, to;
    bool accepts_loss;
    MDB_txn *reader;
    nd_wtx w; /* the copy's write transaction, open until a call fails */
    uint64_t txn_bytes;
    uint8_t *names;
    size_t names_len, names_cap;
    bool met_damage, met_unsummed; /* whether the current vShard had damage, or rows without checksums */
};

static int list_key_name(nd_salvage *s, const nd_arg *key)
{
    const size_t len = s->names_len + sizeof key->len + key->len;
    if (len > s->names_cap) {
        uint8_t *names = realloc(s->names, 2 * len);
        if (!names)
            return -ENOMEM;
        s->names = names;
        s->names_cap = 2 * len;
    }
    memcpy(s->names + s->names_len, &key->len, sizeof key->len);
    memcpy(s->names + len - key->len, key->ptr, key->len);
    s->names_len = len;
    return 0;
}

/* Commits the open transaction, if there is one, and begins the next. */
static int commit_and_begin_txn(nd_salvage *s)
{
    int rc = s->w.txn ? nd_lmdb_write_end(&s->to, &s->w, 0) : 0;
    if (rc == 0)
        rc = nd_lmdb_write_begin(&s->to, RESERVE_BYTES, &s->w);
    if (rc < 0)
        s->w.txn = NULL;
    s->txn_bytes = 0;
    return rc;
}

/* Writes a row to the new store. A row of type 0 is a deletion. */
static int write_row(void *salvage, uint32_t slice, const nd_disk_row *row)
{
    nd_salvage *s = salvage;
    const int rc = row->type ? nd_lmdb_row_put(&s->to, &s->w, slice, row, false)
                             : nd_lmdb_row_del(&s->to, &s->w, slice, row->hash, &row->key);
    s->txn_bytes += ROW_BYTES + (uint64_t)row->key.len + row->len;
    return rc < 0 || s->txn_bytes < TXN_BYTES ? rc : commit_and_begin_txn(s);
}

/* ---- reading around damage ---- */

/* The progress of copying a slice's keys or pages to the slice `target`. */
typedef struct slice_copy {
    uint32_t slice, target;
    bool began;
    uint64_t reached; /* the highest hash that a forward run has copied */
} slice_copy;

static int save_row(nd_salvage *s, const slice_copy *h, const nd_found *at, nd_disk_row *row)
{
    s->met_unsummed |= !at->has_sums;
    if (nd_lmdb_value_verify(at, row) < 0) {
        s->met_damage = true;
        if (!(h->slice & ND_SLICE_PAGES) && list_key_name(s, &row->key) < 0)
            return -ENOMEM;
        row->type = 0; /* an older version must not take its place */
    }
    return write_row(s, h->target, row);
}

/* Positions a new cursor at the first row from this hash on. */
static int open_cursor_at(nd_salvage *s, uint32_t slice, uint64_t hash, MDB_cursor **c, nd_found *at, nd_disk_row *row)
{
    uint8_t from[12];
    const MDB_val wanted = {sizeof from, from};
    put_big_endian(from, slice, 4);
    put_big_endian(from + 4, hash, 8);
    if (renew_read_txn(s->reader) < 0 || nd_mdb_cursor_open(s->reader, s->from.rows, c) != 0)
        return ND_LMDB_BAD_TREE;
    at->k = wanted;
    const int rc = nd_lmdb_move_cursor(&s->from, *c, MDB_SET_RANGE, slice, at, row);
    if (rc != 1)
        at->k = (MDB_val){0};
    return rc;
}

/* Copies rows forward from this hash, or backward until it reaches rows already copied. Returns 1 at the end, 0 if
 * damage stopped it, or -errno. A damaged branch may lead to another slice, whose rows are skipped. */
static int copy_until_damage(nd_salvage *s, slice_copy *h, uint64_t hash, bool forward)
{
    MDB_cursor *c = NULL;
    nd_found at;
    nd_disk_row row;
    int rc = 0, found = open_cursor_at(s, h->slice, hash, &c, &at, &row);
    if (!forward && found >= 0)
        found = nd_lmdb_move_cursor(&s->from, c, found ? MDB_PREV : MDB_LAST, h->slice, &at, &row);
    while (found == 1 && rc == 0 && (forward ? at.slice <= h->slice : at.slice >= h->slice)) {
        const MDB_val last = at.k;
        const bool is_new = !h->began || row.hash > h->reached;
        if (at.slice == h->slice) {
            if (!forward && !is_new)
                break;
            rc = save_row(s, h, &at, &row);
            h->reached = forward && is_new ? row.hash : h->reached;
            h->began |= forward;
        }
        found = nd_lmdb_move_cursor(&s->from, c, forward ? MDB_NEXT : MDB_PREV, h->slice, &at, &row);
        if (found == 1 && (key_order(&last, &at.k) < 0) != forward)
            found = ND_LMDB_BAD_TREE;
    }
    if (c)
        mdb_cursor_close(c);
    s->met_damage |= found < 0;
    return rc < 0 ? rc : found >= 0;
}

/* Copies a slice's keys or pages. After damage, it searches at growing distances until LMDB finds a row again, and
 * copies from there in both directions. */
static int copy_key_space(nd_salvage *s, uint32_t slice, uint32_t target)
{
    slice_copy h = {.slice = slice, .target = target};
    for (uint64_t hash = 0, step = 1;; step += step / 8 + 1) {
        int rc = copy_until_damage(s, &h, hash, false);
        if (rc >= 0)
            rc = copy_until_damage(s, &h, hash, true);
        if (rc != 0 || hash == UINT64_MAX)
            return rc < 0 ? rc : 0;
        if (h.reached > hash) {
            hash = h.reached;
            step = 1;
        }
        hash = step < UINT64_MAX - hash ? hash + step : UINT64_MAX;
    }
}

static int copy_slice(nd_salvage *s, uint32_t slice, uint32_t target)
{
    const int rc = copy_key_space(s, slice, target);
    return rc < 0 ? rc : copy_key_space(s, slice | ND_SLICE_PAGES, target | ND_SLICE_PAGES);
}

/* ---- the header ---- */

/* Adds the copied keys or pages to the counts in *head, or lists their names if head is NULL. */
static int count_or_list_copied_rows(nd_salvage *s, uint32_t slice, nd_vshard_head *head)
{
    nd_walk w;
    int rc = nd_walk_open(&w, &s->to, s->w.txn, slice, 0);
    while (rc == 0 && w.more) {
        if (head)
            nd_header_account_row(head, &w.row);
        rc = head ? 0 : list_key_name(s, &w.row.key);
        if (rc == 0)
            rc = nd_walk_next(&w);
    }
    nd_walk_close(&w);
    return rc;
}

static int recompute_header(nd_salvage *s, const nd_vshard_head *old, nd_vshard_head *head)
{
    *head = (nd_vshard_head){.slice = old->slice,
                             .group = old->group,
                             .applied_index = old->applied_index,
                             .applied_term = old->applied_term};
    const int rc = count_or_list_copied_rows(s, old->slice, head);
    return rc < 0 ? rc : count_or_list_copied_rows(s, old->slice | ND_SLICE_PAGES, head);
}

/* Deletes the records of deleted collections (orphans) after a loss, because they need consecutive numbers and all
 * their pages. Those pages are never freed. */
static int drop_orphans(nd_salvage *s, const nd_vshard_head *old, nd_vshard_head *head)
{
    int rc = 0;
    for (uint64_t number = 0; rc == 0 && number < old->orphans + head->orphans; number++) {
        const nd_arg name = {(const uint8_t *)&number, sizeof number};
        const nd_disk_row gone = {.hash = nd_sip13(&s->to.sip, name.ptr, name.len), .key = name};
        rc = write_row(s, old->slice | ND_SLICE_PAGES, &gone);
    }
    return rc < 0 ? rc : recompute_header(s, old, head);
}

/* Copies a vShard's rows, oldest first: its slice, a stage that was being merged, and the file of its mark. */
static int copy_rows(nd_salvage *s, uint32_t vshard, uint32_t stage, const nd_vshard_head *head, nd_quarantine *state)
{
    s->met_damage = s->met_unsummed = false;
    int rc = copy_slice(s, head->slice, head->slice);
    state->flags |= s->met_damage ? ND_ROWS_LOST : 0;
    s->met_damage = false;
    if (rc == 0 && stage)
        rc = copy_slice(s, stage, head->slice);
    if (rc == 0)
        rc = nd_spill_read(&s->from, vshard, head, write_row, s);
    if (s->met_damage || s->met_unsummed || !state->flags || nd_spill_bytes(&s->from, vshard) < state->spilled_bytes)
        state->flags |= ND_ROWS_DOUBTFUL;
    state->spilled_bytes = 0;
    return rc;
}

int nd_salvage_vshard(nd_salvage *s, uint32_t vshard, nd_salvaged *out)
{
    nd_vshard_head old, head;
    nd_quarantine state;
    uint32_t stage = 0;
    int rc = renew_read_txn(s->reader);
    if (rc < 0 || (rc = nd_lmdb_quarantine_get(&s->from, s->reader, vshard, &state)) < 0)
        return rc;
    *out = (nd_salvaged){.damaged = rc == 1 || nd_is_quarantined(&s->from, vshard)};
    if (out->damaged && !s->accepts_loss)
        nd_quarantine_vshard(&s->to, vshard);
    s->names_len = 0;
    rc = nd_lmdb_pending_merge_get(&s->from, s->reader, vshard, &stage, &old);
    if (rc == 0)
        rc = nd_lmdb_vshard_get(&s->from, s->reader, vshard, &old);
    if (rc <= 0 || (rc = copy_rows(s, vshard, stage, &old, &state)) < 0 || (rc = recompute_header(s, &old, &head)) < 0)
        return rc;
    if (head.count == old.count && head.pages == old.pages && head.hash == old.hash)
        return nd_lmdb_vshard_put(&s->to, &s->w, vshard, &head);
    *out = (nd_salvaged){.damaged = true,
                         .doubtful = state.flags & ND_ROWS_DOUBTFUL,
                         .keys_lost = old.count > head.count ? old.count - head.count : 0,
                         .pages_lost = old.pages > head.pages ? old.pages - head.pages : 0,
                         .lost_bytes = s->names_len};
    if (!s->accepts_loss) {
        nd_quarantine_vshard(&s->to, vshard);
        rc = nd_lmdb_quarantine_put(&s->to, &s->w, vshard, &state);
    } else if (out->pages_lost || out->doubtful) {
        rc = drop_orphans(s, &old, &head);
    }
    if (rc == 0 && out->doubtful && s->accepts_loss)
        rc = count_or_list_copied_rows(s, old.slice, NULL);
    out->names = s->names;
    out->names_bytes = s->names_len;
    return rc < 0 ? rc : nd_lmdb_vshard_put(&s->to, &s->w, vshard, s->accepts_loss ? &head : &old);
}

/* ---- life ---- */

int nd_salvage_open(const char *from, const char *to, bool accepts_loss, nd_salvage **out)
{
    nd_salvage *s = calloc(1, sizeof *s);
    if (!s)
        return -ENOMEM;
    s->accepts_loss = accepts_loss;
    int rc = nd_lmdb_open_foreign(&s->from, from, true);
    if (rc == 0)
        rc = nd_lmdb_snapshot(&s->from, &s->reader);
    if (rc == 0)
        rc = nd_lmdb_open(&s->to, to, 0);
    if (rc == 0 && s->from.version >= FORMAT_SUMS)
        rc = nd_lmdb_use_checksums(&s->to);
    if (rc == 0)
        rc = commit_and_begin_txn(s);
    if (rc == 0)
        rc = nd_lmdb_copy_hash_seeds(&s->to, &s->w, &s->from);
    if (rc < 0)
        nd_salvage_close(s);
    else
        *out = s;
    return rc;
}

int nd_salvage_finish(nd_salvage *s)
{
    int rc = renew_read_txn(s->reader);
    for (uint32_t group = 0; rc == 0 && group <= ND_STORE_SPLITS; group++) {
        uint64_t index, term;
        nd_arg state;
        rc = nd_lmdb_group_get(&s->from, s->reader, group, &index, &term, &state);
        if (rc == 1)
            rc = nd_lmdb_group_put(&s->to, &s->w, group, index, term, &state);
    }
    if (rc == 0)
        rc = nd_lmdb_save_next_slice_number(&s->to, &s->w, s->from.slice_next);
    if (rc == 0)
        rc = nd_damage_marks_sync(&s->to);
    return rc < 0 ? rc : commit_and_begin_txn(s);
}

void nd_salvage_close(nd_salvage *s)
{
    if (s->w.txn)
        nd_lmdb_write_end(&s->to, &s->w, -ECANCELED);
    if (s->reader)
        mdb_txn_abort(s->reader);
    if (s->to.path)
        nd_lmdb_close(&s->to);
    if (s->from.path)
        nd_lmdb_close(&s->from);
    free(s->names);
    free(s);
}
