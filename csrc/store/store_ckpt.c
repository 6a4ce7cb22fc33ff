/* store_ckpt.c: the loop thread's side of checkpoints, flushes and eviction. See store_impl.h.
 *
 * A checkpoint hands each changed vShard's dirty vector to the checkpoint thread as a job. Once a job is durable, a
 * cleanup pass marks its records clean, frees replaced ones and removes tombstones. If the disk was full, the pass
 * marks the unwritten records dirty again. The pass runs in bounded steps, but the next checkpoint first finishes
 * it. */
#include <errno.h>
#include <unistd.h>

#include "store/debt.h"
#include "store/store_impl.h"

#define EVICT_HUGE 32              /* rows examined per call */
#define ROW_OVERHEAD_BYTES 36      /* what a row takes in a leaf besides its key and value */
#define SAVED_FILTER_LEAVES_MIN 16 /* a smaller vShard is read about as quickly as a file */

#define KEY_SPACES (2 * ND_VSHARDS) /* each vShard has keys and pages */
#define EMPTY_STEPS_MAX KEY_SPACES  /* consecutive steps without rows after which eviction gives up */

/* ---- freeze ---- */

static void groups_free(nd_ckpt *c)
{
    free(c->groups);
    c->groups = NULL;
    c->group_count = 0;
}

void nd_jobs_free(nd_store *s)
{
    for (uint32_t i = s->pass_job; i < s->ckpt.job_count; i++)
        free(s->ckpt.jobs[i].rows.block);
    free(s->ckpt.jobs);
    s->ckpt.jobs = NULL;
    s->ckpt.job_count = 0;
    groups_free(&s->ckpt);
}

/* Copies the groups and their states into one allocation. */
static int groups_copy(nd_ckpt *c, const nd_store_group *groups, uint32_t n)
{
    size_t bytes = n * sizeof *groups;
    for (uint32_t i = 0; i < n; i++)
        bytes += groups[i].state_len;
    c->groups = malloc(bytes + 1);
    if (!c->groups)
        return -ENOMEM;
    uint8_t *state = (uint8_t *)(c->groups + n);
    for (uint32_t i = 0; i < n; i++) {
        c->groups[i] = groups[i];
        c->groups[i].state = state;
        if (groups[i].state_len)
            memcpy(state, groups[i].state, groups[i].state_len);
        state += groups[i].state_len;
    }
    c->group_count = n;
    return 0;
}

static const nd_store_group *group_find(const nd_ckpt *c, const uint16_t at[ND_GROUPS_MAX], uint32_t group)
{
    ND_ASSERT(at[group] > 0);
    return &c->groups[at[group] - 1];
}

static bool vshard_is_dirty(const nd_vs *v)
{
    return v->owned && (v->dirty.count > 0 || v->slice_drop != 0 || v->size.is_unsaved);
}

/* Leaves are about two thirds full. */
static uint64_t estimate_leaves(const nd_store *s, const nd_vs *v)
{
    const uint64_t rows = v->keys.count + v->pages.count;
    const uint64_t bytes = nd_store_vshard_bytes(s, (uint32_t)(v - s->vs)) + rows * ROW_OVERHEAD_BYTES;
    return 1 + bytes * 3 / 2 / s->io.page_bytes;
}

/* A filter is saved only when that is cheap, because the job reads most of the vShard's leaves anyway. Only such
 * checkpoints take long enough to leave a large log. A smaller store is preloaded instead, even if it doubles before the next checkpoint. */
static bool should_save_filter(const nd_store *s, const nd_vs *v, uint64_t all_leaves)
{
    return s->data_bytes > s->cfg.memory_bytes_max / 2 && all_leaves >= SAVED_FILTER_LEAVES_MIN &&
           v->dirty.count >= all_leaves && v->keys.count > 0;
}

static void freeze_vshard(nd_store *s, nd_vs *v, nd_job *job, const nd_store_group *g, double filter_bits)
{
    if (v->slice == 0) {
        v->slice = nd_take_slice_number(s) | s->slice_order;
        v->slice_durable = false;
    }
    /* Rows that a split took from their group may be ahead of a new group that has applied nothing. */
    const uint64_t index = g->applied_index > v->applied_index ? g->applied_index : v->applied_index;
    const uint64_t all_leaves = estimate_leaves(s, v);
    const uint32_t leaves = all_leaves < v->dirty.count ? (uint32_t)all_leaves : v->dirty.count; /* one for each row */
    const bool has_large_pages = s->io.page_bytes > ND_SMALL_PAGE_BYTES;
    const bool staged = v->dirty.count > 1 && (v->dirty.bytes > s->cfg.txn_bytes_max ||
                                               (has_large_pages && leaves > nd_ckpt_txn_leaves_max(&s->ckpt)));
    *job = (nd_job){
        .rows = v->dirty,
        .vshard = (uint32_t)(v - s->vs),
        .slice_drop = v->slice_drop,
        .stage = staged ? nd_take_slice_number(s) | (v->slice & ND_SLICE_ADJACENT) : 0,
        .leaves = leaves,
        .filter_blocks = should_save_filter(s, v, all_leaves) ? nd_filter_block_count(v, filter_bits) : 0,
        .slice_durable = v->slice_durable,
        .head = {v->slice, v->founder, index, g->applied_term, v->keys.count, v->hash, v->expiring, v->answers,
                 v->pages.count, v->orphans, v->numbered, v->bytes, v->size.is_estimated, v->tables,
                 v->size.lacks_tables},
    };
    v->dirty = (nd_vec){0};
    v->slice_drop = 0;
    v->size.is_unsaved = false;
    v->job = job;
}

static_assert(ND_STORE_SPLITS == ND_GROUPS_MAX, "the list of splits follows the headers of all groups");

int nd_store_checkpoint_begin(nd_store *s, const nd_store_group *groups, uint32_t n)
{
    nd_ckpt *c = &s->ckpt;
    uint16_t at[ND_STORE_SPLITS + 1] = {0};
    uint32_t jobs = 0;
    ND_ASSERT(!nd_store_has_savepoint(s)); /* uncommitted changes must never be stored */
    int rc = nd_ckpt_poll(c);
    if (s->awaiting_end)
        return -EBUSY;
    if (rc < 0 && rc != -ENOSPC)
        return rc;
    rc = nd_checkpoint_cleanup_finish(s);
    if (rc < 0)
        return rc;
    for (uint32_t i = 0; i < n; i++) {
        ND_ASSERT(groups[i].group <= ND_STORE_SPLITS);
        at[groups[i].group] = (uint16_t)(i + 1);
    }
    for (uint32_t i = 0; i < ND_VSHARDS; i++)
        jobs += vshard_is_dirty(&s->vs[i]);
    c->jobs = calloc(jobs + 1, sizeof *c->jobs);
    if (!c->jobs)
        return -ENOMEM;
    rc = groups_copy(c, groups, n);
    if (rc < 0) {
        free(c->jobs);
        c->jobs = NULL;
        return rc;
    }
    const double filter_bits = nd_filter_bits_per_key(s);
    for (uint32_t i = 0; i < ND_VSHARDS; i++)
        if (vshard_is_dirty(&s->vs[i]))
            freeze_vshard(s, &s->vs[i], &c->jobs[c->job_count++], group_find(c, at, s->vs[i].group), filter_bits);
    c->slice_next = s->slice_next;
    s->gen++;
    s->frozen_rows = s->dirty_rows;
    s->frozen_bytes = s->dirty_bytes;
    s->dirty_rows = s->dirty_bytes = 0;
    s->pass_job = s->pass_row = 0;
    s->awaiting_end = true;
    nd_ckpt_request(c);
    return 0;
}

int nd_store_checkpoint_fd(nd_store *s) { return s->ckpt.event_fd; }

int nd_store_checkpoint_thread(nd_store *s) { return s->ckpt.thread_id; }

void nd_store_set_checkpoint_urgent(nd_store *s, bool urgent) { s->ckpt.turns.urgent = urgent; }

void nd_store_set_checkpoint_debt(nd_store *s, uint32_t percent)
{
    const uint64_t limit = s->room < s->cfg.memory_bytes_max ? s->room : s->cfg.memory_bytes_max;
    const uint64_t own = (s->dirty_bytes + s->frozen_bytes) / (limit / 100 + 1);
    s->ckpt.turns.debt_percent = own > 100 ? 100 : own > percent ? (uint32_t)own : percent;
}

/* Raises each vShard's applied index to its group's after a checkpoint, even if it had nothing to write. */
static void advance_applied_indexes(nd_store *s)
{
    uint64_t index[ND_STORE_SPLITS + 1] = {0};
    for (uint32_t i = 0; i < s->ckpt.group_count; i++)
        index[s->ckpt.groups[i].group] = s->ckpt.groups[i].applied_index;
    for (uint32_t i = 0; i < ND_VSHARDS; i++)
        if (s->vs[i].owned && s->vs[i].applied_index < index[s->vs[i].group])
            s->vs[i].applied_index = index[s->vs[i].group];
}

int nd_store_checkpoint_end(nd_store *s)
{
    uint64_t events;
    int rc = nd_ckpt_poll(&s->ckpt);
    if (rc == 0)
        return 0;
    ssize_t got = read(s->ckpt.event_fd, &events, sizeof events);
    ND_ASSERT(got == sizeof events || errno == EAGAIN);
    if (!s->awaiting_end)
        return rc == -ENOSPC ? 1 : rc; /* a full disk was already reported */
    s->awaiting_end = false;
    s->checkpoint_last_us = s->ckpt.duration_us;
    if (rc == 1) {
        s->checkpoints++;
        advance_applied_indexes(s);
    }
    groups_free(&s->ckpt);
    return rc;
}

int nd_store_wants_checkpoint(nd_store *s, int asked)
{
    if (s->awaiting_end || s->ckpt.job_count > 0 || s->ckpt.is_install_committing)
        return 0;
    bool all_dirty = nd_over_budget(s) && s->dirty_bytes > s->cfg.memory_bytes_max / 2;
    return asked != 0 || s->dirty_bytes > s->cfg.dirty_bytes_max || s->dirty_bytes > s->room / 2 || all_dirty;
}

int nd_store_is_full(const nd_store *s)
{
    uint64_t changed = s->dirty_bytes + s->frozen_bytes;
    return changed > s->cfg.memory_bytes_max || changed > s->room;
}

int nd_store_overflows(const nd_store *s) { return s->dirty_bytes + s->frozen_bytes > s->cfg.memory_bytes_max / 4 * 5; }

uint64_t nd_store_write_count(const nd_store *s) { return atomic_load_explicit(&s->io.commits, memory_order_relaxed); }

void nd_store_set_disk_budget(nd_store *s, uint64_t bytes) { s->room = bytes; }

uint64_t nd_store_cached_bytes(const nd_store *s) { return s->slab.bytes_used + s->filters.bytes; }

void nd_store_set_memory_limit(nd_store *s, uint64_t bytes) { s->cfg.memory_bytes_max = bytes; }

int nd_store_is_dirty(nd_store *s)
{
    for (uint32_t i = 0; i < ND_VSHARDS; i++)
        if (vshard_is_dirty(&s->vs[i]))
            return 1;
    return 0;
}

/* ---- cleanup after a checkpoint ---- */

static void uncount_frozen_record(nd_store *s, const nd_rec *r)
{
    s->frozen_rows--;
    s->frozen_bytes -= nd_rec_allocated_bytes(r);
}

/* Marks a record clean, now that LMDB has it. */
static void mark_record_clean(nd_store *s, nd_vs *v, nd_rec *r)
{
    nd_arg key = {nd_rec_key(r), r->klen};
    nd_pos pos;
    r->dirty = ND_REC_CLEAN;
    r->state |= ND_REC_DISK;
    nd_note_clean_row(s, v, r->type);
    if (nd_rec_live(r) || nd_vs_is_pinned(s, v))
        return;
    ND_ASSERT(nd_table_find(&nd_key_space_for_type(v, r->type)->table, nd_key_table_hash(s, &key), &key, &pos) &&
              pos.rec == r);
    nd_table_remove(&pos);
    s->era++;
    nd_rec_free(s, r);
}

/* Cleans up one record of a finished job. Returns false, and changes nothing, if there is no memory. */
static bool clean_up_frozen_record(nd_store *s, nd_vs *v, const nd_job *job, nd_rec *r, bool committed)
{
    if (!(r->state & ND_REC_RETIRED) && !job->orphan && !committed && nd_vec_reserve(s, &v->dirty) < 0)
        return false;
    uncount_frozen_record(s, r);
    if (r->state & ND_REC_RETIRED)
        nd_rec_free(s, r);
    else if (job->orphan)
        return true; /* the record is freed with its flushed table */
    else if (committed)
        mark_record_clean(s, v, r);
    else
        nd_vec_push(s, v, r);
    return true;
}

/* Ends a job's cleanup: records whether its slice is now on disk, and which slice remains to be deleted. */
static void finish_job_cleanup(nd_store *s, nd_vs *v, nd_job *job, bool committed)
{
    if (committed && v->applied_index < job->head.applied_index)
        v->applied_index = job->head.applied_index;
    if (committed) {
        v->size.stored_hash = job->head.hash;
        v->size.stored_bytes = job->head.bytes;
        v->size.stored_tables = job->head.tables;
    }
    if (!job->orphan) {
        v->slice_durable = v->slice_durable || committed;
        v->slice_drop = committed ? 0 : job->slice_drop;
    } else {
        v->slice_drop = committed || job->slice_durable ? job->head.slice : job->slice_drop;
    }
    v->job = NULL;
    nd_vec_free(s, &job->rows);
}

uint32_t nd_checkpoint_cleanup(nd_store *s, uint32_t rows_max)
{
    nd_ckpt *c = &s->ckpt;
    uint32_t rows = 0, committed = atomic_load_explicit(&c->committed, memory_order_acquire);
    uint32_t end = s->awaiting_end ? committed : c->job_count;
    while (s->pass_job < end) {
        nd_job *job = &c->jobs[s->pass_job];
        nd_vs *v = &s->vs[job->vshard];
        bool durable = s->pass_job < committed;
        for (; s->pass_row < job->rows.count; s->pass_row++, rows++)
            if (rows == rows_max || !clean_up_frozen_record(s, v, job, *nd_vec_at(&job->rows, s->pass_row), durable))
                return rows;
        finish_job_cleanup(s, v, job, durable);
        s->pass_job++;
        s->pass_row = 0;
    }
    if (!s->awaiting_end && c->jobs) {
        nd_jobs_free(s);
        s->pass_job = 0;
        s->gen_done = s->gen - 1;
    }
    return rows;
}

int nd_checkpoint_cleanup_finish(nd_store *s)
{
    nd_checkpoint_cleanup(s, UINT32_MAX);
    return s->ckpt.jobs ? -ENOMEM : 0;
}

/* ---- flush ---- */

int nd_vs_detach_rows(nd_store *s, nd_vs *v)
{
    nd_flushed_table *g = malloc(sizeof *g), *pages = malloc(sizeof *pages);
    if (!g || !pages) {
        free(g);
        free(pages);
        return -ENOMEM;
    }
    uint64_t gen_wait = v->job ? s->gen - 1 : 0;
    *pages = (nd_flushed_table){.next = s->graves, .table = v->pages.table, .gen_wait = gen_wait};
    *g = (nd_flushed_table){.next = pages, .table = v->keys.table, .dirty = v->dirty, .gen_wait = gen_wait};
    s->graves = g;
    s->era++;
    s->dirty_rows -= v->dirty.count;
    s->dirty_bytes -= v->dirty.bytes;
    v->keys = v->pages = (nd_space){0};
    v->dirty = (nd_vec){0};
    nd_adjust_data_bytes(s, v, -v->bytes);
    nd_adjust_table_usage(s, v, (nd_table_usage){-v->tables.keys, -v->tables.bytes});
    v->size = (nd_size_state){0};
    v->hash = v->expiring = v->resident_expiring = v->answers = 0;
    v->numbered = (nd_numbered){0};
    v->life++;
    v->fence = 0;
    v->lacks_rows = v->has_unseen_keys = false;
    v->seen_below = 0;
    nd_orphans_count(s, v, -v->orphans);
    v->cold_due = ND_COLD_DUE_NONE;
    nd_discard_vshard_filter(s, v);
    if (v->job)
        v->job->orphan = true; /* the job's cleanup decides which slice to delete */
    else if (v->slice_durable)
        v->slice_drop = v->slice;
    v->slice = 0;
    v->slice_durable = false;
    return 0;
}

int nd_store_clear_vshard(nd_store *s, uint32_t vshard)
{
    nd_vs *v = nd_vshard_state(s, vshard);
    if (v->keys.count + v->pages.count == 0 && !v->keys.table.dir && !v->pages.table.dir)
        return 0;
    int rc = nd_check_writable(s);
    return rc < 0 ? rc : nd_vs_detach_rows(s, v);
}

static uint32_t free_flushed_segment(nd_store *s, nd_flushed_table *g)
{
    uint64_t next;
    uint32_t rows = 0;
    nd_seg *seg = nd_table_segment(&g->table, g->hash, &next);
    for (uint32_t i = 0; seg && i < ND_SEG_SLOTS; i++) {
        if (!nd_slot_live(seg->slot[i]))
            continue;
        nd_rec_free(s, nd_slot_rec(seg->slot[i]));
        rows++;
    }
    g->hash = next;
    g->rows_freed = next == 0;
    return rows + 1;
}

/* Frees flushed rows, a segment at a time. Rows that the checkpoint thread may read wait for their generation's end. */
static uint32_t free_flushed_tables(nd_store *s, uint32_t rows_max)
{
    uint32_t rows = 0;
    for (nd_flushed_table **at = &s->graves; *at && rows < rows_max;) {
        nd_flushed_table *g = *at;
        if (g->gen_wait > s->gen_done) {
            at = &g->next;
            continue;
        }
        while (!g->rows_freed && rows < rows_max)
            rows += free_flushed_segment(s, g);
        if (!g->rows_freed)
            break;
        *at = g->next;
        nd_table_free(&g->table, &s->slab, &s->due);
        nd_vec_free(s, &g->dirty);
        free(g);
    }
    return rows;
}

/* ---- eviction ---- */

static void evict_row(nd_store *s, nd_vs *v, nd_space *space, nd_pos *pos)
{
    int64_t expire_ms = nd_rec_expiry_ms(pos->rec);
    if (space == &v->keys)
        nd_filter_add_evicted_key(s, v, pos->rec);
    space->resident--;
    if (expire_ms != 0) {
        v->resident_expiring--;
        nd_schedule_disk_expiry(v, expire_ms);
    }
    nd_table_remove(pos);
    s->era++;
    nd_rec_free(s, pos->rec);
    s->evictions++;
}

/* Runs CLOCK eviction over one segment: clean rows used since the last pass get a second chance. */
static uint32_t evict_segment(nd_store *s, nd_vs *v, nd_space *space, nd_seg *seg)
{
    const uint32_t live = seg->live;
    uint32_t rows = 0;
    for (uint32_t i = 0; i < ND_SEG_SLOTS && rows < live; i++) {
        if (!nd_slot_live(seg->slot[i]))
            continue;
        nd_pos pos = {seg, i, nd_slot_rec(seg->slot[i])};
        rows++;
        if (pos.rec->dirty != ND_REC_CLEAN || pos.rec->vlen >= ND_SLAB_HUGE) /* nd_evict_huge handles huge rows */
            continue;
        if (pos.rec->state & ND_REC_USED) {
            pos.rec->state &= ~ND_REC_USED;
            nd_note_clean_row(s, v, pos.rec->type);
        } else {
            evict_row(s, v, space, &pos);
        }
    }
    return rows;
}

/* Advances the eviction clock by one segment. Returns the number of rows examined. */
static uint32_t evict_step(nd_store *s)
{
    nd_vs *v = &s->vs[s->evict_space / 2];
    nd_space *space = s->evict_space % 2 ? &v->pages : &v->keys;
    bool *may_have_clean_rows = &s->may_have_clean_rows[s->evict_space / 2][s->evict_space % 2];
    const bool is_pinned = nd_vs_is_pinned(s, v);
    const bool is_skipped = is_pinned || (s->evict_hash == 0 && !*may_have_clean_rows);
    if (is_pinned || s->evict_hash == 0) /* a pass sets it again for each clean row that it leaves */
        *may_have_clean_rows = is_pinned;
    uint64_t next = 0;
    nd_seg *seg = is_skipped ? NULL : nd_table_segment(&space->table, s->evict_hash, &next);
    s->evict_hash = next;
    s->evict_space = (s->evict_space + (next == 0)) % KEY_SPACES;
    return seg ? evict_segment(s, v, space, seg) : 0;
}

uint32_t nd_evict(nd_store *s, uint32_t rows_max)
{
    uint32_t rows = 0, empty_steps = 0;
    /* The clock makes one revolution at most. A second visit would evict a row whose value the caller still holds. */
    for (uint32_t spaces = 0; spaces < KEY_SPACES; spaces += s->evict_hash == 0) {
        if (!nd_over_budget(s) || rows >= rows_max || empty_steps == EMPTY_STEPS_MAX)
            break;
        const uint32_t examined = evict_step(s);
        rows += examined;
        empty_steps = examined ? 0 : empty_steps + 1;
    }
    return rows;
}

/* Finds the record in its table. Returns false if it is no longer in one. */
static bool find_huge_record(nd_store *s, const nd_large *l, nd_rec *r, nd_pos *pos)
{
    nd_arg key = {nd_rec_key(r), r->klen};
    nd_space *space = nd_key_space_for_type(&s->vs[l->owner - 1], r->type);
    return nd_table_find(&space->table, nd_key_table_hash(s, &key), &key, pos) && pos->rec == r;
}

void nd_evict_huge(nd_store *s)
{
    nd_pos pos;
    uint32_t n = s->slab.huge_n < EVICT_HUGE ? s->slab.huge_n : EVICT_HUGE;
    for (; n > 0 && nd_over_budget(s); n--) {
        const nd_large *l = nd_slab_next_huge_object(&s->slab);
        nd_rec *r = (nd_rec *)(l + 1);
        if (r->vlen < ND_SLAB_HUGE || l->owner == 0 || r->dirty != ND_REC_CLEAN)
            continue;
        if (r->state & ND_REC_USED)
            r->state &= ~ND_REC_USED;
        else if (!nd_vs_is_pinned(s, &s->vs[l->owner - 1]) && find_huge_record(s, l, r, &pos))
            evict_row(s, &s->vs[l->owner - 1], nd_key_space_for_type(&s->vs[l->owner - 1], r->type), &pos);
    }
}

int nd_store_housekeep(nd_store *s, uint32_t rows_max)
{
    ND_ASSERT(!s->edit.vs);
    nd_clock_advance(s);
    nd_filters_housekeep(s);
    uint32_t rows = nd_checkpoint_cleanup(s, rows_max);
    if (rows < rows_max)
        rows += free_flushed_tables(s, rows_max - rows);
    nd_evict_huge(s);
    if (rows < rows_max)
        rows += nd_evict(s, rows_max - rows);
    return (int)(rows < rows_max ? rows : rows_max);
}
