/* store_move.c: cut, iterate and install of one vShard. See store.h and install.h.
 *
 * A cut is an LMDB read transaction: header and rows of one moment. Its cursor lives for one chunk only, because the map may move
 * between chunks. An install writes a slice that no header names yet, registered so that the next opening deletes it when the
 * install never ended; commit is one transaction that names it and drops the old slice.
 */
#include <errno.h>

#include "base/clock.h"
#include "store/install.h"
#include "store/page_cache.h"
#include "store/store_impl.h"
#include "store/tree_tail.h"

#define CHUNK_ROW_BYTES 20 /* u32 key_len, u32 val_len, u8 type, u8 pad[3], i64 expire_ms */
#define GROW_TRIES 16
#define RUN_TXN_BYTES_MAX (16u << 20) /* the log's syncs may wait behind a transaction's */
#define RUN_TXN_DISK_SHARE 32         /* a transaction's largest share of the free disk space */
#define TAIL_SHARE 16 /* an install moves at most 1/16 as many bytes aside as it appends (tree_tail.h) */

struct nd_vshard_export {
    nd_store *s;
    nd_lmdb *io;
    MDB_txn *txn;
    uint32_t vshard;
    uint64_t rows_left, sum_left; /* what remains of the header's count and state hash */
    uint32_t slice;               /* the slice being read, keys and then pages; 0 = no rows */
    uint64_t pages;               /* how many of the rows are pages of collections */
    bool started;
    nd_page_wait wait;
    uint64_t hash; /* hash of the last row returned */
    uint32_t key_len;
    uint8_t key[ND_KEY_BYTES_MAX];
};

struct nd_install {
    nd_store *s;
    uint32_t vshard, group, slice;
    uint32_t slice_drop, slice_next; /* the vShard's and the store's, when the commit began */
    bool registered;                 /* LMDB has rows of the slice */
    bool has_earlier_run;            /* it had some before the current run */
    uint64_t unwritten;              /* rows that are counted below, and not in LMDB yet */
    nd_vshard_head head;
};

typedef struct run_row {
    uint64_t hash;
    const uint8_t *at;
    uint32_t slice, piece;
} run_row;

struct nd_run {
    nd_background_job turns;
    const nd_run_piece *pieces;
    run_row *rows; /* in LMDB's order */
    size_t count, capacity, written;
};

/* ---- cut ---- */

static int export_read_header(nd_store *s, MDB_txn *txn, uint32_t vshard, nd_vshard_head *head)
{
    uint64_t index, term;
    nd_arg state;
    int rc = nd_lmdb_vshard_get(&s->io, txn, vshard, head);
    if (rc < 0)
        return rc;
    rc = nd_lmdb_group_get(&s->io, txn, nd_vshard_state(s, vshard)->group, &index, &term, &state);
    if (rc == 1 && index > head->applied_index)
        head->applied_index = index;
    return rc < 0 ? rc : 0;
}

int nd_vshard_export_open(nd_store *s, uint32_t vshard, nd_vshard_export **out, uint64_t *applied_index,
                          uint64_t *count, uint64_t *hash)
{
    nd_vshard_head head = {0};
    if (nd_store_is_damaged(s, vshard))
        return ND_STORE_DAMAGED;
    nd_vshard_export *c = malloc(sizeof *c);
    if (!c)
        return -ENOMEM;
    *c = (nd_vshard_export){.s = s, .io = &s->io, .vshard = vshard};
    int rc = nd_lmdb_snapshot(&s->io, &c->txn);
    if (rc == 0) {
        pthread_mutex_lock(&s->io.map_lock);
        rc = nd_lmdb_pending_merge_has(&s->io, c->txn, vshard);
        rc = rc == 1 ? -EAGAIN : rc < 0 ? rc : export_read_header(s, c->txn, vshard, &head);
        pthread_mutex_unlock(&s->io.map_lock);
        if (rc < 0)
            mdb_txn_abort(c->txn);
    }
    if (rc < 0) {
        free(c);
        return rc;
    }
    c->slice = head.slice;
    c->rows_left = head.count + head.pages;
    c->pages = head.pages;
    c->sum_left = head.hash;
    *applied_index = head.applied_index;
    *count = head.count;
    *hash = head.hash;
    *out = c;
    return 0;
}

static void chunk_encode_row(uint8_t *buf, const nd_disk_row *row)
{
    memcpy(buf, &row->key.len, 4);
    memcpy(buf + 4, &row->len, 4);
    memcpy(buf + 8, (uint8_t[4]){row->type}, 4);
    memcpy(buf + 12, &row->expire_ms, 8);
    memcpy(buf + CHUNK_ROW_BYTES, row->key.ptr, row->key.len);
    if (row->len)
        memcpy(buf + CHUNK_ROW_BYTES + row->key.len, row->val, row->len);
}

bool nd_vshard_export_is_cached(nd_vshard_export *c, uint64_t bytes)
{
    const uint64_t keys_left = c->rows_left > c->pages ? c->rows_left - c->pages : 0;
    const uint32_t slice = keys_left ? c->slice : c->slice | ND_SLICE_PAGES;
    if (c->rows_left == 0)
        return true;
    pthread_mutex_lock(&c->io->map_lock);
    const uint64_t missing = nd_lmdb_request_rows(c->txn, slice, slice == c->slice ? c->hash : 0,
                                                  2 + (keys_left ? keys_left : c->rows_left), bytes);
    pthread_mutex_unlock(&c->io->map_lock);
    return nd_page_wait_is_over(c->s, &c->wait, missing);
}

static int64_t export_fill_chunk(nd_vshard_export *c, nd_walk *w, uint8_t *buf, uint64_t cap)
{
    uint64_t used = 0;
    int rc = 0;
    while (rc == 0 && w->more) {
        const uint64_t bytes = CHUNK_ROW_BYTES + (uint64_t)w->row.key.len + w->row.len;
        if (bytes > cap - used)
            return used > 0 ? (int64_t)used : -ENOBUFS;
        if ((rc = nd_walk_verify(w)) < 0)
            break;
        chunk_encode_row(buf + used, &w->row);
        c->rows_left--;
        c->sum_left -= nd_disk_row_hash(&w->row);
        used += bytes;
        c->started = true;
        c->hash = w->row.hash;
        c->key_len = w->row.key.len;
        memcpy(c->key, w->row.key.ptr, w->row.key.len);
        rc = nd_walk_next(w);
    }
    return rc < 0 ? rc : (int64_t)used;
}

static int64_t export_next_rows(nd_vshard_export *c, uint8_t *buf, uint64_t cap)
{
    nd_walk w;
    int64_t rc = 0;
    pthread_mutex_lock(&c->io->map_lock);
    rc = nd_walk_open_ahead(&w, c->io, c->txn, c->slice, c->hash, true);
    if (rc == 0) {
        nd_arg key = {c->key, c->key_len};
        if (c->started)
            rc = nd_walk_seek_after(&w, c->hash, &key);
        if (rc == 0)
            rc = export_fill_chunk(c, &w, buf, cap);
        nd_walk_close(&w);
    }
    pthread_mutex_unlock(&c->io->map_lock);
    return rc;
}

int64_t nd_vshard_export_next_chunk(nd_vshard_export *c, uint8_t *buf, uint64_t cap)
{
    int64_t rc = c->rows_left == 0 ? 0 : export_next_rows(c, buf, cap);
    if (rc == 0 && c->rows_left != 0 && !(c->slice & ND_SLICE_PAGES)) {
        c->slice |= ND_SLICE_PAGES;
        c->started = false;
        c->hash = 0;
        rc = export_next_rows(c, buf, cap);
    }
    if (rc == 0 && (c->rows_left || c->sum_left))
        rc = c->rows_left ? ND_LMDB_BAD_TREE : ND_LMDB_BAD_VALUE;
    if (rc >= 0 || !nd_lmdb_is_damage((int)rc))
        return rc;
    const nd_vs *v = &c->s->vs[c->vshard]; /* it may have other rows by now */
    return v->slice == (c->slice & ~ND_SLICE_PAGES) ? nd_quarantine_if_read_damaged(c->s, v, (int)rc)
                                                    : ND_STORE_DAMAGED;
}

void nd_vshard_export_close(nd_vshard_export *c)
{
    mdb_txn_abort(c->txn);
    free(c);
}

/* ---- install ---- */

int nd_store_defer_syncs(nd_store *s, bool late) { return nd_lmdb_defer_syncs(&s->io, late); }

int nd_install_begin(nd_store *s, uint32_t vshard, uint32_t group, nd_install **out)
{
    ND_ASSERT(vshard < ND_VSHARDS && group < ND_GROUPS_MAX);
    if (s->vs[vshard].owned && s->vs[vshard].group != group)
        return -EINVAL;
    nd_install *in = malloc(sizeof *in);
    if (!in)
        return -ENOMEM;
    const uint32_t founder = s->vs[vshard].owned ? s->vs[vshard].founder : group;
    *in = (nd_install){.s = s, .vshard = vshard, .group = founder, .slice = nd_take_slice_number(s) | s->slice_order};
    *out = in;
    return 0;
}

/* The next row of a chunk: bytes taken, or 0 when it is malformed. */
static uint64_t chunk_decode_row(const uint8_t *buf, uint64_t len, nd_disk_row *row)
{
    if (len < CHUNK_ROW_BYTES)
        return 0;
    memcpy(&row->key.len, buf, 4);
    memcpy(&row->len, buf + 4, 4);
    row->type = buf[8];
    memcpy(&row->expire_ms, buf + 12, 8);
    if (row->key.len > ND_KEY_BYTES_MAX || row->type == 0)
        return 0;
    row->key.ptr = buf + CHUNK_ROW_BYTES;
    row->val = row->key.ptr + row->key.len;
    uint64_t bytes = CHUNK_ROW_BYTES + (uint64_t)row->key.len + row->len;
    return bytes <= len ? bytes : 0;
}

static int install_run_add_row(nd_run *run, const run_row *row)
{
    if (run->count == run->capacity) {
        const size_t capacity = run->capacity ? 2 * run->capacity : 1024;
        run_row *rows = realloc(run->rows, capacity * sizeof *rows);
        if (!rows)
            return -ENOMEM;
        run->rows = rows;
        run->capacity = capacity;
    }
    run->rows[run->count++] = *row;
    return 0;
}

static int install_run_add_piece(nd_run *run, uint32_t number)
{
    const nd_run_piece *piece = &run->pieces[number];
    nd_install *in = piece->install;
    in->has_earlier_run = in->registered;
    int rc = 0;
    for (uint64_t used = 0; rc == 0 && used < piece->len;) {
        nd_disk_row row;
        const uint64_t bytes = chunk_decode_row(piece->rows + used, piece->len - used, &row);
        if (bytes == 0)
            return -EBADMSG;
        nd_header_account_row(&in->head, &row);
        in->unwritten++;
        /* Not nd_key_table_hash: what that remembers belongs to the loop's thread. */
        const uint64_t hash = nd_sip13(&in->s->io.sip, row.key.ptr, row.key.len);
        const uint32_t slice = nd_slice_for_row_type(in->slice, row.type);
        const uint64_t order = nd_lmdb_row_sort_key(&in->s->io, slice, hash, &row.key);
        rc = install_run_add_row(run, &(run_row){order, piece->rows + used, slice, number});
        used += bytes;
    }
    return rc;
}

static int compare_install_rows(const void *left, const void *right)
{
    const run_row *a = left, *b = right;
    if (a->slice != b->slice)
        return a->slice < b->slice ? -1 : 1;
    return (a->hash > b->hash) - (a->hash < b->hash);
}

int nd_install_run_open(const nd_run_piece *pieces, uint32_t n, nd_run **out)
{
    nd_run *run = malloc(sizeof *run);
    if (!run)
        return -ENOMEM;
    *run = (nd_run){.pieces = pieces};
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < n; i++)
        rc = install_run_add_piece(run, i);
    if (rc < 0) {
        nd_install_run_close(run);
        return rc;
    }
    if (run->count > 0)
        qsort(run->rows, run->count, sizeof *run->rows, compare_install_rows);
    *out = run;
    return 0;
}

void nd_install_run_close(nd_run *run)
{
    free(run->rows);
    free(run);
}

static nd_install *install_of_row(const nd_run *run, size_t i) { return run->pieces[run->rows[i].piece].install; }

/* Decodes a row that nd_install_run_open has checked, and returns its size. */
static uint64_t install_run_decode_row(const nd_run *run, size_t i, nd_disk_row *row)
{
    row->hash = run->rows[i].hash;
    return chunk_decode_row(run->rows[i].at, UINT64_MAX, row);
}

/* Returns where the next transaction ends, and in *bytes about what it writes. A row among those of an earlier run may copy a
 * page for itself alone. */
static size_t run_txn_end(const nd_run *run, const nd_store *s, uint64_t *bytes)
{
    const uint64_t disk_share = nd_lmdb_disk_bytes(&s->io) / RUN_TXN_DISK_SHARE;
    uint64_t most = s->cfg.txn_bytes_max < RUN_TXN_BYTES_MAX ? s->cfg.txn_bytes_max : RUN_TXN_BYTES_MAX;
    most = most < disk_share ? most : disk_share;
    size_t end = run->written;
    *bytes = 0;
    do {
        nd_disk_row row;
        *bytes +=
            install_run_decode_row(run, end, &row) + (install_of_row(run, end)->has_earlier_run ? s->io.page_bytes : 0);
    } while (++end < run->count && *bytes < most && nd_background_turn_has_room(&run->turns, 0, *bytes));
    return end;
}

/* Keeps the next opening from giving the slice's number away, and has it drop the slice if the install never ends. */
static int record_pending_install(nd_lmdb *io, nd_wtx *w, const nd_install *in)
{
    const int rc = nd_lmdb_save_next_slice_number(io, w, (in->slice & ~ND_SLICE_ADJACENT) + 1);
    return rc < 0 ? rc : nd_lmdb_pending_install_put(io, w, in->slice);
}

/* Writes the run's rows from `first` to before `end`, which belong to one slice and take `bytes`. */
static int install_run_write_slice(const nd_run *run, nd_wtx *w, size_t first, size_t end, uint64_t bytes)
{
    const nd_install *in = install_of_row(run, first);
    const uint32_t slice = run->rows[first].slice;
    nd_lmdb *io = &in->s->io;
    nd_tree_tail *tail = NULL;
    int rc = record_pending_install(io, w, in);
    if (rc == 0 && !in->has_earlier_run)
        rc = nd_tree_tail_remove(io, w, slice, bytes / TAIL_SHARE, &tail);
    for (size_t i = first; rc == 0 && i < end; i++) {
        nd_disk_row row;
        install_run_decode_row(run, i, &row);
        rc = nd_lmdb_row_put(io, w, slice, &row, true);
    }
    return nd_tree_tail_restore(w, tail, rc);
}

static int install_run_write_rows(const nd_run *run, nd_lmdb *io, nd_wtx *w, size_t end)
{
    int rc = 0;
    for (size_t next = run->written; rc == 0 && next < end;) {
        const size_t first = next;
        uint64_t bytes = 0;
        for (; next < end && run->rows[next].slice == run->rows[first].slice; next++)
            bytes += install_run_decode_row(run, next, &(nd_disk_row){0});
        rc = install_run_write_slice(run, w, first, next, bytes);
    }
    return rc == -EEXIST ? -EBADMSG : nd_quarantine_if_damaged(io, ND_MARK_FILE, rc);
}

int nd_install_run_write(nd_run *run)
{
    if (run->written == run->count)
        return 0;
    nd_store *s = install_of_row(run, 0)->s;
    uint64_t bytes;
    const size_t end = run_txn_end(run, s, &bytes);
    int rc = -EOVERFLOW;
    for (int tries = 0; rc == -EOVERFLOW && tries < GROW_TRIES; tries++) {
        nd_wtx w;
        rc = nd_lmdb_write_begin(&s->io, 4 * bytes + 256 * (uint64_t)s->io.page_bytes, &w);
        if (rc < 0)
            return rc;
        rc = install_run_write_rows(run, &s->io, &w, end);
        const uint32_t turn = nd_background_begin_job_turn(&run->turns);
        const uint64_t began_us = nd_clock_us();
        rc = nd_lmdb_write_end(&s->io, &w, rc);
        if (turn != 0)
            nd_background_resize_turns(&run->turns, nd_clock_us() - began_us);
        nd_background_end_turn(turn);
    }
    for (; rc == 0 && run->written < end; run->written++) {
        nd_install *in = install_of_row(run, run->written);
        in->registered = true;
        in->unwritten--;
    }
    return rc < 0 ? rc : run->written < run->count;
}

int nd_install_chunk(nd_install *in, const uint8_t *buf, uint64_t len)
{
    const nd_run_piece piece = {in, buf, len};
    nd_run *run;
    int rc = nd_install_run_open(&piece, 1, &run);
    if (rc < 0)
        return rc;
    while ((rc = nd_install_run_write(run)) == 1)
        ;
    nd_install_run_close(run);
    return rc;
}

static int drop_replaced_slices(nd_store *s, nd_wtx *w, const nd_install *in)
{
    nd_vshard_head old;
    int rc = nd_lmdb_vshard_get(&s->io, w->txn, in->vshard, &old);
    if (rc == 1)
        rc = nd_lmdb_dropped_slice_put(&s->io, w, old.slice);
    if (rc == 0 && in->slice_drop)
        rc = nd_lmdb_dropped_slice_put(&s->io, w, in->slice_drop);
    return rc;
}

static int switch_to_installed_slice(nd_wtx *w, const nd_install *in, uint64_t applied_index)
{
    nd_store *s = in->s;
    nd_vshard_head head = in->head;
    head.slice = in->slice;
    head.group = in->group;
    head.applied_index = applied_index;
    int rc = drop_replaced_slices(s, w, in);
    if (rc == 0)
        rc = nd_lmdb_quarantine_del(&s->io, w, in->vshard);
    if (rc == 0)
        rc = nd_lmdb_vshard_put(&s->io, w, in->vshard, &head);
    return rc < 0 ? rc : nd_lmdb_pending_install_del(&s->io, w, in->slice);
}

int nd_installs_commit_write(const nd_install_seal *seals, uint32_t n, const nd_store_group *g)
{
    nd_store *s = seals[0].install->s;
    int rc = -EOVERFLOW;
    for (int tries = 0; rc == -EOVERFLOW && tries < GROW_TRIES; tries++) {
        nd_wtx w;
        rc = nd_lmdb_write_begin(&s->io, (256 + (uint64_t)n) * s->io.page_bytes, &w);
        if (rc < 0)
            return rc;
        rc = nd_lmdb_save_next_slice_number(&s->io, &w, seals[0].install->slice_next);
        for (uint32_t i = 0; rc == 0 && i < n; i++)
            rc = switch_to_installed_slice(&w, seals[i].install, seals[i].applied_index);
        if (rc == 0 && g)
            rc = nd_lmdb_group_put(&s->io, &w, g->group, g->applied_index, g->applied_term,
                                   &(nd_arg){g->state, g->state_len});
        rc = nd_lmdb_write_end(&s->io, &w, rc);
    }
    return rc;
}

/* Resets the vShard in memory to the new header, with all rows on disk only. */
static int reset_vshard_after_install(const nd_install *in, uint64_t applied_index)
{
    nd_vs *v = &in->s->vs[in->vshard];
    if (!v->owned)
        return nd_quarantine_lift(&in->s->io, in->vshard);
    int rc = nd_vs_detach_rows(in->s, v);
    if (rc < 0)
        return rc;
    v->slice = in->slice;
    v->slice_durable = true;
    v->slice_drop = 0;
    v->keys.count = in->head.count;
    v->has_unseen_keys = in->head.count > 0;
    v->pages.count = in->head.pages;
    nd_orphans_count(in->s, v, in->head.orphans);
    v->hash = in->head.hash;
    v->expiring = in->head.expiring;
    v->answers = in->head.answers;
    v->numbered = in->head.numbered;
    v->cold_due = ND_COLD_DUE_UNKNOWN;
    v->applied_index = applied_index;
    nd_adjust_data_bytes(in->s, v, in->head.bytes);
    nd_adjust_table_usage(in->s, v, in->head.tables);
    return nd_quarantine_lift(&in->s->io, in->vshard);
}

static bool install_matches_count_and_hash(const nd_install_seal *seal)
{
    const nd_install *in = seal->install;
    return in->unwritten == 0 && in->head.count == seal->count && in->head.hash == seal->hash;
}

int nd_installs_commit_begin(const nd_install_seal *seals, uint32_t n)
{
    nd_store *s = seals[0].install->s;
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < n; i++)
        rc = install_matches_count_and_hash(&seals[i]) ? 0 : -EBADMSG;
    if (rc == 0) {
        nd_ckpt_wait(&s->ckpt);
        nd_checkpoint_cleanup(s, UINT32_MAX);
    }
    for (uint32_t i = 0; rc == 0 && i < n; i++) {
        nd_install *in = seals[i].install;
        in->slice_drop = s->vs[in->vshard].slice_drop;
        in->slice_next = s->slice_next;
        rc = s->vs[in->vshard].job ? -EBUSY : 0;
    }
    s->ckpt.is_install_committing = true;
    return rc;
}

static int adopt_installed_slices(const nd_install_seal *seals, uint32_t n)
{
    int rc = 0;
    for (uint32_t i = 0; i < n; i++) {
        const int adopted = reset_vshard_after_install(seals[i].install, seals[i].applied_index);
        rc = rc < 0 ? rc : adopted;
        free(seals[i].install);
    }
    return rc;
}

int nd_installs_commit_end(const nd_install_seal *seals, uint32_t n, int rc)
{
    nd_store *s = seals[0].install->s;
    if (rc < 0)
        nd_installs_abort(seals, n);
    else
        rc = adopt_installed_slices(seals, n);
    s->ckpt.is_install_committing = false;
    nd_ckpt_notify_dropped_slices(&s->ckpt);
    return rc;
}

int nd_install_commit(nd_install *in, uint64_t applied_index, uint64_t count, uint64_t hash)
{
    const nd_install_seal seal = {in, applied_index, count, hash};
    const int rc = nd_installs_commit_begin(&seal, 1);
    return nd_installs_commit_end(&seal, 1, rc < 0 ? rc : nd_installs_commit_write(&seal, 1, NULL));
}

static int install_drop(nd_wtx *w, const nd_install *in)
{
    const int rc = nd_lmdb_pending_install_del(&in->s->io, w, in->slice);
    return rc < 0 ? rc : nd_lmdb_dropped_slice_put(&in->s->io, w, in->slice);
}

/* Best effort: what a failed transaction leaves registered is dropped at the next opening. */
void nd_installs_abort(const nd_install_seal *seals, uint32_t n)
{
    nd_store *s = seals[0].install->s;
    nd_wtx w;
    bool registered = false;
    for (uint32_t i = 0; i < n; i++)
        registered = registered || seals[i].install->registered;
    if (registered && nd_lmdb_write_begin(&s->io, 64 * (uint64_t)s->io.page_bytes, &w) == 0) {
        int rc = 0;
        for (uint32_t i = 0; rc == 0 && i < n; i++)
            rc = seals[i].install->registered ? install_drop(&w, seals[i].install) : 0;
        if (nd_lmdb_write_end(&s->io, &w, rc) == 0)
            nd_ckpt_notify_dropped_slices(&s->ckpt);
    }
    for (uint32_t i = 0; i < n; i++)
        free(seals[i].install);
}

void nd_install_abort(nd_install *in) { nd_installs_abort(&(nd_install_seal){.install = in}, 1); }
