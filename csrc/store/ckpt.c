/* ckpt.c: see ckpt.h. */
#include "store/ckpt.h"

#include <errno.h>
#include <signal.h>
#include <sys/eventfd.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "store/damage.h"
#include "store/filter_file.h"
#include "store/quarantine.h"

#define GROW_TRIES 16
#define DROP_ROWS_MIN 500 /* rows deleted per transaction: txn_rows_max, clamped to these two */
#define DROP_ROWS_MAX 10000
#define DROP_BYTES (64u << 20)
#define SCAN_ROWS 2000  /* read at a time for a filter or the index of expiry times */
#define FILTER_PACE 4   /* rows read for filters per row that a checkpoint writes: enough to keep up with growth */
#define LEAVES_AHEAD 16 /* leaves that are requested before their rows are written */
#define COMMIT_PAGES 10 /* what any commit writes: headers, branches and the free list */
#define FREE_BYTES_MIN (16u << 20) /* less free space in the file is not worth its holes */
#define READER_RETRY_US 3000000
#define STUCK_RETRY_US 100000
#define IOPRIO_WHO_PROCESS 1
#define IOPRIO_BEST_EFFORT_LOWEST ((2 << 13) | 7)

static uint64_t now_us(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (uint64_t)t.tv_sec * 1000000 + (uint64_t)t.tv_nsec / 1000;
}

/* ---- one vShard ---- */

static int sort_job_rows(nd_ckpt *c, const nd_job *job)
{
    if (job->rows.count > c->sorted_max) {
        nd_href *bigger = realloc(c->sorted, job->rows.count * sizeof *bigger);
        if (!bigger)
            return -ENOMEM;
        c->sorted = bigger;
        c->sorted_max = job->rows.count;
    }
    uint32_t rows = 0, end = job->rows.count;
    for (uint32_t i = 0; i < job->rows.count; i++) {
        nd_rec *r = *nd_vec_at(&job->rows, i);
        const nd_arg key = {nd_rec_key(r), r->klen};
        const uint64_t hash = nd_sip13(&c->io->sip, key.ptr, key.len);
        c->sorted[r->type >= ND_TYPE_PAGE ? --end : rows++] =
            (nd_href){nd_lmdb_row_sort_key(c->io, nd_slice_for_row_type(job->head.slice, r->type), hash, &key), r};
    }
    nd_sort_hash_refs(c->sorted, rows);
    nd_sort_hash_refs(c->sorted + rows, job->rows.count - rows);
    return 0;
}

/* A tombstone becomes a row of type 0. */
static nd_disk_row disk_row_of_record(const nd_href *at)
{
    const nd_rec *r = at->rec;
    nd_disk_row row = {.hash = at->hash, .key = {nd_rec_key(r), r->klen}};
    if (!(r->flags & ND_REC_TOMB))
        row = (nd_disk_row){at->hash, row.key, nd_rec_val(r), r->vlen, r->type, nd_rec_expiry_ms(r)};
    return row;
}

static int row_write(nd_ckpt *c, nd_wtx *w, const nd_job *job, const nd_href *at)
{
    const uint32_t slice = nd_slice_for_row_type(job->head.slice, at->rec->type);
    const nd_disk_row row = disk_row_of_record(at);
    const int rc =
        row.type ? nd_lmdb_row_put(c->io, w, slice, &row, false) : nd_lmdb_row_del(c->io, w, slice, row.hash, &row.key);
    return nd_quarantine_if_damaged(c->io, job->vshard, rc);
}

static void request_leaf(nd_ckpt *c, nd_wtx *w, const nd_job *job, const nd_rec *r)
{
    const nd_arg key = {nd_rec_key(r), r->klen};
    nd_lmdb_request_row(c->io, &w->before, nd_slice_for_row_type(job->head.slice, r->type),
                        nd_sip13(&c->io->sip, key.ptr, key.len), &key);
}

/* Requests the leaves of a job that has too few rows to read ahead by itself. */
static void request_leaves_if_small(nd_ckpt *c, nd_wtx *w, const nd_job *job)
{
    for (uint32_t i = 0; c->reads_disk && job->rows.count <= LEAVES_AHEAD && i < job->rows.count; i++)
        request_leaf(c, w, job, *nd_vec_at(&job->rows, i));
}

static int write_sorted_rows(nd_ckpt *c, nd_wtx *w, const nd_job *job, uint32_t first, uint32_t end)
{
    int rc = 0;
    const uint32_t rows_per_leaf = job->leaves ? job->rows.count / job->leaves : 1;
    uint32_t requested = c->reads_disk && job->rows.count > LEAVES_AHEAD ? first : end;
    for (uint32_t i = first; rc == 0 && i < end; i++) {
        for (; requested < end && requested - i < (uint64_t)LEAVES_AHEAD * rows_per_leaf; requested++)
            request_leaf(c, w, job, c->sorted[requested].rec);
        rc = row_write(c, w, job, &c->sorted[i]);
    }
    return rc;
}

/* Appends the sorted rows of a damaged vShard to its `damaged-N` file, unless an earlier attempt did. */
static int spill_damaged_vshard(nd_ckpt *c, nd_wtx *w, nd_job *job)
{
    nd_spill spill;
    if (job->spilled)
        return nd_spill_mark_vshard_incomplete(c->io, w, job->vshard, 0);
    int rc = nd_spill_begin(&spill, c->io, job->vshard, job->head.applied_index);
    if (rc < 0)
        return rc;
    for (uint32_t i = 0; i < job->rows.count; i++) {
        const nd_disk_row row = disk_row_of_record(&c->sorted[i]);
        nd_spill_add(&spill, nd_slice_for_row_type(job->head.slice, c->sorted[i].rec->type), &row);
    }
    rc = nd_spill_end(&spill);
    job->spilled = rc == 0;
    return rc < 0 ? rc : nd_spill_mark_vshard_incomplete(c->io, w, job->vshard, 0);
}

static int write_vshard_job(nd_ckpt *c, nd_wtx *w, nd_job *job)
{
    int rc = sort_job_rows(c, job);
    if (rc == 0 && nd_is_quarantined(c->io, job->vshard))
        rc = spill_damaged_vshard(c, w, job);
    if (rc == 0 && !job->spilled)
        rc = write_sorted_rows(c, w, job, 0, job->rows.count);
    if (rc == 0 && job->slice_drop)
        rc = nd_lmdb_dropped_slice_put(c->io, w, job->slice_drop);
    return rc < 0 ? rc : nd_lmdb_vshard_put(c->io, w, job->vshard, &job->head);
}

/* ---- one transaction ---- */

/* The part of the work that one transaction does: whole jobs, or some of a job's sorted rows. */
typedef struct part {
    uint32_t first, end;
    nd_job *job;
    uint32_t row, row_end;
    uint64_t pages; /* about how many the rows will write */
} part;

typedef int (*part_fn)(nd_ckpt *c, nd_wtx *w, const part *p);

/* A transaction's largest share of the free disk space: replaced pages are freed only two transactions later. */
#define TXN_DISK_SHARE 16

/* Ends a transaction that writes about so many pages of rows. Only the commit writes to the disk, so only that takes a turn. */
static int end_write_txn(nd_ckpt *c, nd_wtx *w, uint64_t pages, int rc)
{
    const uint32_t turn = rc == 0 && !w->paced ? nd_background_begin_job_turn(&c->turns) : 0;
    const uint64_t began_us = now_us();
    rc = nd_lmdb_write_end(c->io, w, rc);
    if (rc == 0 && pages)
        nd_background_record_commit(&c->turns, w->paced, pages + COMMIT_PAGES, now_us() - began_us);
    if (rc == 0 && c->turn_is_full && !c->paces)
        nd_background_resize_turns(&c->turns, now_us() - began_us);
    c->turn_is_full = false;
    c->reads_disk = nd_thread_has_read_disk(&c->disk_reads);
    nd_background_end_turn(turn);
    return rc;
}

static int run_write_txn(nd_ckpt *c, uint64_t bytes, part_fn fn, const part *p)
{
    /* This wait may be long, so it comes before the write lock, which the loop thread needs now and then. */
    const uint32_t paced_turn = p->pages && c->paces ? nd_background_begin_paced_turn(&c->turns, p->pages) : 0;
    int rc = -EOVERFLOW;
    for (int tries = 0; rc == -EOVERFLOW && tries < GROW_TRIES; tries++) {
        nd_wtx w;
        rc = nd_lmdb_write_begin(c->io, bytes, &w);
        if (rc < 0)
            break;
        w.paced = paced_turn != 0;
        rc = nd_lmdb_save_next_slice_number(c->io, &w, c->slice_next);
        if (rc == 0)
            rc = fn(c, &w, p);
        rc = end_write_txn(c, &w, p->pages, rc);
    }
    nd_background_end_paced_turn(paced_turn);
    return rc;
}

static int write_group_headers(nd_ckpt *c, nd_wtx *w)
{
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < c->group_count; i++) {
        const nd_store_group *g = &c->groups[i];
        nd_arg state = {g->state, g->state_len};
        rc = nd_lmdb_group_put(c->io, w, g->group, g->applied_index, g->applied_term, &state);
    }
    return rc;
}

/* Returns an upper bound on the disk space that writing these rows needs: a copied leaf page for each, their bytes, and
 * the branch pages, all doubled. */
static uint64_t estimate_txn_bytes(const nd_ckpt *c, uint64_t rows, uint64_t bytes)
{
    rows += 64 + c->group_count;
    for (uint32_t i = 0; i < c->group_count; i++)
        bytes += c->groups[i].state_len;
    return 2 * (rows * c->io->page_bytes + bytes);
}

static int write_vshard_jobs(nd_ckpt *c, nd_wtx *w, const part *p)
{
    int rc = 0;
    for (uint32_t i = p->first, next = i, rows_ahead = 0; rc == 0 && i < p->end; i++) {
        for (; next < p->end && rows_ahead < c->jobs[i].rows.count + LEAVES_AHEAD; next++) {
            request_leaves_if_small(c, w, &c->jobs[next]);
            rows_ahead += c->jobs[next].rows.count;
        }
        rc = write_vshard_job(c, w, &c->jobs[i]);
        rows_ahead -= c->jobs[i].rows.count;
    }
    return rc == 0 && p->end == c->job_count ? write_group_headers(c, w) : rc;
}

/* ---- a vShard too large for one transaction ---- */

static int stage_rows(nd_ckpt *c, nd_wtx *w, const part *p)
{
    int rc = nd_lmdb_pending_install_put(c->io, w, p->job->stage); /* dropped at the next open unless it is completed */
    for (uint32_t i = p->row; rc == 0 && i < p->row_end; i++) {
        const nd_disk_row row = disk_row_of_record(&c->sorted[i]);
        rc = nd_lmdb_row_stage(c->io, w, nd_slice_for_row_type(p->job->stage, c->sorted[i].rec->type), &row);
    }
    return nd_quarantine_if_damaged(c->io, p->job->vshard, rc);
}

static int mark_stage_complete(nd_ckpt *c, nd_wtx *w, const part *p)
{
    int rc = nd_lmdb_pending_install_del(c->io, w, p->job->stage);
    return rc < 0 ? rc : nd_lmdb_pending_merge_put(c->io, w, p->job->vshard, p->job->stage, &p->job->head);
}

static int drop_staging_slice(nd_ckpt *c, nd_wtx *w, const part *p)
{
    int rc = nd_lmdb_pending_install_del(c->io, w, p->job->stage);
    return rc < 0 ? rc : nd_lmdb_dropped_slice_put(c->io, w, p->job->stage);
}

static int merge_rows(nd_ckpt *c, nd_wtx *w, const part *p)
{
    return write_sorted_rows(c, w, p->job, p->row, p->row_end);
}

static int finish_staged_merge(nd_ckpt *c, nd_wtx *w, const part *p)
{
    const nd_job *job = p->job;
    int rc = nd_lmdb_vshard_put(c->io, w, job->vshard, &job->head);
    if (rc == 0)
        rc = nd_lmdb_pending_merge_del(c->io, w, job->vshard);
    if (rc == 0)
        rc = nd_lmdb_dropped_slice_put(c->io, w, job->stage);
    if (rc == 0 && job->slice_drop)
        rc = nd_lmdb_dropped_slice_put(c->io, w, job->slice_drop);
    return rc == 0 && p->end == c->job_count ? write_group_headers(c, w) : rc;
}

/* Ends a staged job that found damage at any step, by writing its rows to the `damaged-N` file. */
static int spill_damaged_job(nd_ckpt *c, nd_wtx *w, const part *p)
{
    int rc = spill_damaged_vshard(c, w, p->job);
    if (rc == 0)
        rc = nd_lmdb_pending_install_del(c->io, w, p->job->stage);
    return rc < 0 ? rc : finish_staged_merge(c, w, p);
}

/* ---- filters ---- */

static bool has_pending_filter_builds(const nd_ckpt *c) { return c->builds_done != c->builds_asked; }

static void save_job_filter(nd_ckpt *c, const nd_job *job)
{
    if (job->filter_blocks && !nd_is_quarantined(c->io, job->vshard))
        nd_filter_file_save(c->io, job->vshard, &job->head, job->filter_blocks);
}

/* Advances the requested Bloom filter builds by about `rows` rows. */
static void build_filters(nd_ckpt *c, uint64_t rows)
{
    while (rows > 0 && has_pending_filter_builds(c)) {
        nd_filter_build *b = &c->builds[c->builds_done % ND_FILTER_BUILDS];
        uint64_t left = SCAN_ROWS;
        const int rc = nd_lmdb_scan_key_hashes(c->io, b->slice, &b->hash, &left, nd_filter_add_hash, b->filter);
        rows -= SCAN_ROWS - left < rows ? SCAN_ROWS - left : rows;
        b->error = rc < 0 ? rc : 0;
        if (rc <= 0)
            c->builds_done++;
    }
}

/* ---- one run ---- */

static bool stop_requested(nd_ckpt *c)
{
    pthread_mutex_lock(&c->lock);
    bool stop = c->stop;
    pthread_mutex_unlock(&c->lock);
    return stop;
}

uint64_t nd_ckpt_txn_leaves_max(const nd_ckpt *c)
{
    const uint64_t bytes = (uint64_t)c->cfg->txn_rows_max * ND_SMALL_PAGE_BYTES;
    return (bytes > c->cfg->txn_bytes_max ? bytes : c->cfg->txn_bytes_max) / c->io->page_bytes;
}

/* Returns about how many pages a transaction writes that copies so many leaves, and has so many bytes of rows. */
static uint64_t written_pages(const nd_ckpt *c, uint64_t leaves, uint64_t bytes)
{
    return leaves + bytes / c->io->page_bytes;
}

/* Whether a transaction of this size may take more rows. */
static bool txn_has_room(nd_ckpt *c, uint64_t rows, uint64_t leaves, uint64_t bytes, uint64_t disk_bytes)
{
    const uint64_t pages = written_pages(c, leaves, bytes);
    c->turn_is_full =
        c->paces ? pages >= ND_BACKGROUND_PACED_PAGES : !nd_background_turn_has_room(&c->turns, rows, bytes);
    return !c->turn_is_full && nd_background_commit_has_room(&c->turns, c->paces, pages + COMMIT_PAGES) &&
           rows < c->cfg->txn_rows_max && bytes < c->cfg->txn_bytes_max && leaves < nd_ckpt_txn_leaves_max(c) &&
           estimate_txn_bytes(c, rows, bytes) < disk_bytes / TXN_DISK_SHARE;
}

static struct timespec time_after_us(uint64_t us)
{
    const uint64_t at_us = now_us() + us;
    return (struct timespec){(time_t)(at_us / 1000000), (long)(at_us % 1000000) * 1000};
}

/* Pauses between transactions, unless the thread is stopped. */
static void pause_for_us(nd_ckpt *c, uint64_t us)
{
    if (us == 0)
        return;
    const struct timespec until = time_after_us(us);
    pthread_mutex_lock(&c->lock);
    while (!c->stop && pthread_cond_timedwait(&c->wake, &c->lock, &until) == 0)
        ;
    pthread_mutex_unlock(&c->lock);
}

static void set_waiting_for_space(nd_ckpt *c, bool stuck)
{
    pthread_mutex_lock(&c->lock);
    c->stuck = stuck;
    pthread_cond_broadcast(&c->wake);
    pthread_mutex_unlock(&c->lock);
}

/* A complete stage cannot be abandoned, so this waits out a full disk. After a stop, the next open finishes the
 * merge. */
static int run_merge_txn(nd_ckpt *c, uint64_t bytes, part_fn fn, const part *p)
{
    int rc;
    while ((rc = run_write_txn(c, bytes, fn, p)) == -ENOSPC) {
        set_waiting_for_space(c, true);
        pause_for_us(c, STUCK_RETRY_US);
        if (stop_requested(c))
            return -ECANCELED;
    }
    set_waiting_for_space(c, false);
    return rc;
}

/* Passes all the job's rows to fn, in transactions of about txn_bytes_max and at most txn_rows_max rows. */
static int write_rows_in_batches(nd_ckpt *c, nd_job *job, part_fn fn, bool merging)
{
    int rc = 0;
    for (part p = {.job = job}; rc == 0 && p.row < job->rows.count; p.row = p.row_end) {
        uint64_t leaves = 0, bytes = 0, disk_bytes = nd_lmdb_disk_bytes(c->io);
        c->paces = nd_background_wants_pacing(&c->turns, 0);
        do {
            bytes += sizeof(nd_rec) + c->sorted[p.row_end].rec->klen + c->sorted[p.row_end].rec->vlen;
            p.row_end++;
            leaves = merging ? (uint64_t)(p.row_end - p.row) * job->leaves / job->rows.count : 0;
        } while (p.row_end < job->rows.count && txn_has_room(c, p.row_end - p.row, leaves, bytes, disk_bytes));
        p.pages = written_pages(c, leaves, bytes);
        uint64_t need = estimate_txn_bytes(c, p.row_end - p.row, bytes);
        if (stop_requested(c))
            return -ECANCELED;
        rc = merging ? run_merge_txn(c, need, fn, &p) : run_write_txn(c, need, fn, &p);
        pause_for_us(c, c->cfg->pause_us);
    }
    return rc;
}

static int write_staged_job(nd_ckpt *c, uint32_t number)
{
    nd_job *job = &c->jobs[number];
    part whole = {.job = job, .first = number, .end = number + 1};
    int rc = sort_job_rows(c, job);
    if (rc == 0)
        rc =
            nd_is_quarantined(c->io, job->vshard) ? ND_STORE_DAMAGED : write_rows_in_batches(c, job, stage_rows, false);
    if (rc == ND_STORE_DAMAGED)
        return run_write_txn(c, estimate_txn_bytes(c, 0, 0), spill_damaged_job, &whole);
    if (rc == 0)
        rc = run_write_txn(c, estimate_txn_bytes(c, 0, 0), mark_stage_complete, &whole);
    if (rc < 0) {
        if (rc == -ENOSPC) /* try to free the stage; otherwise the next open does */
            (void)run_write_txn(c, estimate_txn_bytes(c, 0, 0), drop_staging_slice, &whole);
        return rc;
    }
    rc = write_rows_in_batches(c, job, merge_rows, true);
    if (rc == ND_STORE_DAMAGED)
        return run_merge_txn(c, estimate_txn_bytes(c, 0, 0), spill_damaged_job, &whole);
    return rc < 0 ? rc : run_merge_txn(c, estimate_txn_bytes(c, 0, 0), finish_staged_merge, &whole);
}

static bool job_needs_pacing(const nd_ckpt *c, uint32_t number)
{
    const nd_job *job = &c->jobs[number];
    return nd_background_wants_pacing(&c->turns,
                                      number < c->job_count ? written_pages(c, job->leaves, job->rows.bytes) : 0);
}

/* Writes as many jobs from `first` on as fit in one transaction. Returns the index after the last. */
static uint32_t write_small_jobs(nd_ckpt *c, uint32_t first, int *rc)
{
    part p = {.first = first, .end = first};
    uint64_t rows = 0, leaves = 0, bytes = 0, disk_bytes = nd_lmdb_disk_bytes(c->io);
    c->paces = job_needs_pacing(c, first);
    while (p.end < c->job_count && !c->jobs[p.end].stage &&
           (p.end == first ||
            (txn_has_room(c, rows, leaves, bytes, disk_bytes) && (c->paces || !job_needs_pacing(c, p.end))))) {
        leaves += c->jobs[p.end].leaves;
        rows += c->jobs[p.end].rows.count + 1;
        bytes += c->jobs[p.end++].rows.bytes;
    }
    p.pages = written_pages(c, leaves, bytes);
    do /* each failure marks one more vShard, whose rows then avoid LMDB */
        *rc = run_write_txn(c, estimate_txn_bytes(c, rows, bytes), write_vshard_jobs, &p);
    while (*rc == ND_STORE_DAMAGED);
    return p.end;
}

static uint32_t dropped_rows_per_txn(const nd_ckpt *c)
{
    const uint32_t rows = c->cfg->txn_rows_max < DROP_ROWS_MAX ? c->cfg->txn_rows_max : DROP_ROWS_MAX;
    return rows > DROP_ROWS_MIN ? rows : DROP_ROWS_MIN;
}

static int delete_dropped_slices(nd_ckpt *c, nd_wtx *w)
{
    nd_quota quota = {dropped_rows_per_txn(c), DROP_BYTES};
    if (c->is_install_committing)
        return 0;
    for (int dropped = 0;; dropped = 1) {
        uint32_t slice;
        int rc = nd_lmdb_dropped_slice_first(c->io, w->txn, &slice);
        if (rc <= 0)
            return rc < 0 ? rc : dropped;
        rc = nd_lmdb_slice_delete_batch(c->io, w, slice, &quota);
        if (rc == 0)
            rc = nd_lmdb_dropped_slice_del(c->io, w, slice);
        if (rc != 0)
            return rc;
    }
}

/* `chore` and this function return 1 if something was done, 0 if nothing is left to do, or -errno. */
static int run_maintenance_txn(nd_ckpt *c, int (*chore)(nd_ckpt *, nd_wtx *))
{
    nd_wtx w;
    int rc = nd_lmdb_write_begin(c->io, (uint64_t)SCAN_ROWS * c->io->page_bytes, &w);
    if (rc < 0)
        return rc;
    rc = nd_quarantine_if_damaged(c->io, ND_MARK_FILE, chore(c, &w));
    rc = end_write_txn(c, &w, 0, rc == 0 ? -ENOENT : rc == 1 ? 0 : rc);
    return rc == 0 ? 1 : rc == -ENOENT ? 0 : rc == -EOVERFLOW ? 1 : rc;
}

/* Deletes as much as a stage of this size holds. Under sustained writes one checkpoint follows the other, so stages that were
 * left to the time between them would fill the disk. */
static int delete_merged_stage(nd_ckpt *c, uint64_t rows, uint64_t bytes)
{
    uint64_t txns = 1 + rows / dropped_rows_per_txn(c) + bytes / DROP_BYTES;
    int rc = 1;
    for (; rc == 1 && txns > 0 && !nd_is_quarantined(c->io, ND_MARK_FILE) && !stop_requested(c); txns--)
        rc = run_maintenance_txn(c, delete_dropped_slices);
    return rc == -ENOSPC || rc == ND_STORE_DAMAGED ? 0 : rc;
}

static int write_checkpoint(nd_ckpt *c)
{
    uint32_t first = 0;
    nd_background_restart_commits(&c->turns);
    do {
        int rc;
        uint32_t end = first + 1;
        if (stop_requested(c))
            return -ECANCELED;
        const bool is_staged = first < c->job_count && c->jobs[first].stage;
        if (is_staged)
            rc = write_staged_job(c, first);
        else
            end = write_small_jobs(c, first, &rc);
        if (rc < 0)
            return rc;
        uint64_t rows = 0, bytes = 0;
        for (uint32_t i = first; i < end && i < c->job_count; i++) {
            rows += c->jobs[i].rows.count;
            bytes += c->jobs[i].rows.bytes;
        }
        /* Release order: once the loop thread sees the count, this thread is done with the jobs' records. */
        atomic_store_explicit(&c->committed, end, memory_order_release);
        for (uint32_t i = first; i < end && i < c->job_count; i++)
            save_job_filter(c, &c->jobs[i]);
        if (is_staged && (rc = delete_merged_stage(c, rows, bytes)) < 0)
            return rc;
        first = end;
        if (!(c->turns.urgent && c->reads_disk)) /* otherwise the filters' reads would hold up writers */
            build_filters(c, FILTER_PACE * (rows < c->cfg->txn_rows_max ? rows : c->cfg->txn_rows_max));
        if (first < c->job_count)
            pause_for_us(c, c->cfg->pause_us);
    } while (first < c->job_count);
    return 1;
}

/* ---- maintenance tasks: each returns 1 if it did something, 0 if nothing is left to do, or -errno ---- */

static int build_expiry_index_step(nd_ckpt *c, nd_wtx *w) { return nd_lmdb_expiry_build(c->io, w, SCAN_ROWS); }

/* Whether the file takes half as much again as its pages in use. What the next transactions will reuse does not count. */
static bool has_too_many_free_pages(nd_ckpt *c)
{
    uint64_t used, allocated;
    return nd_lmdb_file_usage(c->io, &used, &allocated) &&
           allocated > used + used / 2 + FREE_BYTES_MIN + 3 * c->cfg->txn_bytes_max;
}

/* LMDB reuses its oldest free pages first, so holes fill again, and have to be punched again. */
static int punch_holes_if_due(nd_ckpt *c)
{
    if (atomic_exchange(&c->punches, false)) {
        c->punch_page = 0;
    } else if (c->punch_page == 0) {
        if (!has_too_many_free_pages(c))
            return 0;
        c->awaits_reader = nd_lmdb_has_old_reader(c->io);
        if (c->awaits_reader)
            return 0;
    }
    return nd_lmdb_punch_step(c->io, &c->punch_page);
}

/* Runs the next maintenance step. Free pages are released last, because only then do those of a large deletion form
 * long runs. */
static int run_maintenance_step(nd_ckpt *c)
{
    c->awaits_reader = false;
    if (nd_is_quarantined(c->io, ND_MARK_FILE)) /* deleting in a damaged tree could spread the damage */
        return 0;
    int rc = run_maintenance_txn(c, delete_dropped_slices);
    if (rc == 0)
        rc = run_maintenance_txn(c, build_expiry_index_step);
    if (rc != 0 && rc != -ENOSPC)
        return rc;
    rc = nd_lmdb_release_free_pages(c->io, c->cfg->floor_bytes);
    return rc != 0 ? rc : punch_holes_if_due(c);
}

/* ---- the thread ---- */

static void notify_loop_thread(nd_ckpt *c)
{
    uint64_t one = 1;
    ND_ASSERT(write(c->event_fd, &one, sizeof one) == sizeof one);
}

static void run_requested_checkpoint(nd_ckpt *c)
{
    uint64_t start = now_us();
    c->turns.growth = 0; /* these rows may cost more than the last ones */
    c->turns.fastest_us = 0;
    c->reads_disk = true;
    int result = nd_damage_marks_sync(c->io);
    if (result == 0)
        result = write_checkpoint(c);
    free(c->sorted);
    c->sorted = NULL;
    c->sorted_max = 0;
    pthread_mutex_lock(&c->lock);
    c->result = result;
    c->duration_us = now_us() - start;
    c->running = false;
    c->has_drops = true;
    pthread_cond_broadcast(&c->wake);
    pthread_mutex_unlock(&c->lock);
    notify_loop_thread(c);
}

static void run_idle_maintenance(nd_ckpt *c)
{
    int rc = run_maintenance_step(c);
    pthread_mutex_lock(&c->lock);
    c->has_drops |= rc > 0; /* on a full disk, maintenance is retried after the next checkpoint */
    bool fatal = rc < 0 && rc != -ENOSPC && rc != ND_STORE_DAMAGED;
    if (fatal)
        c->error = rc;
    pthread_mutex_unlock(&c->lock);
    if (fatal)
        notify_loop_thread(c);
    pause_for_us(c, c->cfg->pause_us);
}

static void *thread_main(void *arg)
{
    nd_ckpt *c = arg;
    pid_t tid = (pid_t)syscall(SYS_gettid);
    prctl(PR_SET_NAME, "nodedb-ckpt");
    pthread_mutex_lock(&c->lock);
    c->thread_id = tid;
    pthread_cond_broadcast(&c->wake);
    pthread_mutex_unlock(&c->lock);
    syscall(SYS_ioprio_set, IOPRIO_WHO_PROCESS, tid, IOPRIO_BEST_EFFORT_LOWEST);
    pthread_mutex_lock(&c->lock);
    while (!c->stop) {
        bool wanted = c->requested, drops = c->has_drops && c->error == 0;
        if (!wanted && !drops && !has_pending_filter_builds(c)) {
            const struct timespec until = time_after_us(READER_RETRY_US);
            if (!c->awaits_reader)
                pthread_cond_wait(&c->wake, &c->lock);
            else if (pthread_cond_timedwait(&c->wake, &c->lock, &until) != 0)
                c->has_drops = true;
            continue;
        }
        c->requested = c->has_drops = false;
        pthread_mutex_unlock(&c->lock);
        if (wanted)
            run_requested_checkpoint(c);
        else if (drops)
            run_idle_maintenance(c);
        build_filters(c, SCAN_ROWS);
        pthread_mutex_lock(&c->lock);
    }
    pthread_mutex_unlock(&c->lock);
    return NULL;
}

int nd_ckpt_start(nd_ckpt *c, nd_lmdb *io, const nd_store_cfg *cfg)
{
    *c = (nd_ckpt){.io = io, .cfg = cfg, .result = 1, .has_drops = true};
    c->event_fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (c->event_fd < 0)
        return -errno;
    pthread_condattr_t attr;
    pthread_mutex_init(&c->lock, NULL);
    pthread_condattr_init(&attr);
    pthread_condattr_setclock(&attr, CLOCK_MONOTONIC);
    pthread_cond_init(&c->wake, &attr);
    pthread_condattr_destroy(&attr);
    sigset_t all, before; /* only the main thread handles signals */
    sigfillset(&all);
    sigdelset(&all, SIGBUS); /* except faults: see trap.h */
    sigdelset(&all, SIGSEGV);
    sigdelset(&all, SIGFPE);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int rc = pthread_create(&c->thread, NULL, thread_main, c);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (rc != 0) {
        close(c->event_fd);
        return -rc;
    }
    c->started = true;
    pthread_mutex_lock(&c->lock);
    while (c->thread_id == 0)
        pthread_cond_wait(&c->wake, &c->lock);
    pthread_mutex_unlock(&c->lock);
    return 0;
}

void nd_ckpt_stop(nd_ckpt *c)
{
    if (!c->started)
        return;
    pthread_mutex_lock(&c->lock);
    c->stop = true;
    c->turns.urgent = true;
    pthread_cond_broadcast(&c->wake);
    pthread_mutex_unlock(&c->lock);
    pthread_join(c->thread, NULL);
    pthread_mutex_destroy(&c->lock);
    pthread_cond_destroy(&c->wake);
    close(c->event_fd);
    c->started = false;
}

void nd_ckpt_request(nd_ckpt *c)
{
    atomic_store_explicit(&c->committed, 0, memory_order_relaxed); /* the lock below orders this store */
    pthread_mutex_lock(&c->lock);
    c->requested = c->running = true;
    pthread_cond_broadcast(&c->wake);
    pthread_mutex_unlock(&c->lock);
}

int nd_ckpt_poll(nd_ckpt *c)
{
    pthread_mutex_lock(&c->lock);
    int rc = c->error < 0 ? c->error : c->running ? 0 : c->result;
    pthread_mutex_unlock(&c->lock);
    return rc;
}

void nd_ckpt_wait(nd_ckpt *c)
{
    const bool was_urgent = atomic_exchange(&c->turns.urgent, true);
    pthread_mutex_lock(&c->lock);
    while (c->running && !c->stuck)
        pthread_cond_wait(&c->wake, &c->lock);
    pthread_mutex_unlock(&c->lock);
    c->turns.urgent = was_urgent;
}

void nd_ckpt_build_filter(nd_ckpt *c, const nd_filter_build *build)
{
    c->builds[c->builds_asked % ND_FILTER_BUILDS] = *build;
    pthread_mutex_lock(&c->lock);
    c->builds_asked++;
    pthread_cond_broadcast(&c->wake);
    pthread_mutex_unlock(&c->lock);
}

void nd_ckpt_notify_dropped_slices(nd_ckpt *c)
{
    pthread_mutex_lock(&c->lock);
    c->has_drops = true;
    pthread_cond_broadcast(&c->wake);
    pthread_mutex_unlock(&c->lock);
}
