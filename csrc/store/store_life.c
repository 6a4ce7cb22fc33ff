/* store_life.c: opening, owning vShards, statistics, closing. See store.h. */
#include <errno.h>
#include <malloc.h>
#include <sys/random.h>
#include <time.h>

#include "base/clock.h"
#include "store/merge.h"
#include "store/page_order.h"
#include "store/store_impl.h"

static int64_t now_s(void) { return (int64_t)(nd_clock_ns(CLOCK_MONOTONIC_COARSE) / 1000000000); }

void nd_clock_advance(nd_store *s)
{
    s->clock_s = (uint32_t)(now_s() - s->opened_s) & (UINT32_MAX >> ND_REC_CLOCK_SHIFT);
}

int nd_store_open(const nd_store_cfg *cfg, nd_store **out)
{
    nd_store *s = aligned_alloc(ND_CACHE_LINE, sizeof *s);
    if (!s)
        return -ENOMEM;
    memset(s, 0, sizeof *s);
    s->cfg = *cfg;
    s->cfg.path = NULL;
    s->opened_s = now_s();
    s->gen = 1;
    s->room = UINT64_MAX;
    nd_slab_init(&s->slab);
    s->random_key = malloc(ND_KEY_BYTES_MAX);
    int rc = s->random_key ? nd_lmdb_open(&s->io, cfg->path, cfg->map_bytes) : -ENOMEM;
    if (rc == 0) {
        rc = nd_merge_finish(&s->io, cfg->txn_rows_max, cfg->txn_bytes_max);
        if (rc < 0)
            nd_lmdb_close(&s->io);
    }
    if (rc < 0) {
        free(s->random_key);
        free(s);
        return rc;
    }
    s->slice_next = s->io.slice_next;
    rc = nd_ckpt_start(&s->ckpt, &s->io, &s->cfg);
    if (rc < 0) {
        nd_lmdb_close(&s->io);
        free(s->random_key);
        free(s);
        return rc;
    }
    *out = s;
    return 0;
}

nd_store *nd_store_new_private(void)
{
    nd_store *s = aligned_alloc(ND_CACHE_LINE, sizeof *s);
    if (!s)
        return NULL;
    memset(s, 0, sizeof *s);
    s->cfg.memory_bytes_max = s->room = UINT64_MAX;
    s->opened_s = now_s();
    s->gen = 1;
    nd_slab_init(&s->slab);
    if (getrandom(&s->io.sip, sizeof s->io.sip, 0) != sizeof s->io.sip || pthread_mutex_init(&s->io.map_lock, NULL) ||
        pthread_mutex_init(&s->io.write_lock, NULL)) {
        free(s);
        return NULL;
    }
    s->vs[ND_VSHARD_PRIVATE] = (nd_vs){.owned = true, .cold_due = ND_COLD_DUE_NONE};
    return s;
}

uint64_t nd_store_bytes(const nd_store *s) { return s->slab.bytes_allocated; }

static void free_vshard(nd_vs *v)
{
    free(v->keys.table.dir);
    free(v->pages.table.dir);
    free(v->dirty.block);
}

/* Destroying the slab frees all records, segments and blocks, so only the allocations from malloc are freed one by
 * one. */
void nd_store_close(nd_store *s)
{
    nd_fetch_stop(s);
    nd_ckpt_stop(&s->ckpt);
    nd_jobs_free(s);
    nd_filters_free(s);
    nd_undo_free(s);
    free(s->sparse.p);
    for (uint32_t i = 0; i <= ND_VSHARDS; i++)
        free_vshard(&s->vs[i]);
    while (s->graves) {
        nd_flushed_table *g = s->graves;
        s->graves = g->next;
        free(g->table.dir);
        free(g->dirty.block);
        free(g);
    }
    nd_slab_destroy(&s->slab);
    nd_lmdb_close(&s->io);
    free(s->random_key);
    free(s);
}

static int load_vshard_header(nd_store *s, nd_vs *v, uint32_t vshard, uint32_t group, nd_vshard_head *head)
{
    uint64_t index, term;
    nd_arg state;
    int rc = nd_lmdb_vshard_get(&s->io, s->io.reader, vshard, head);
    if (rc < 0)
        return rc;
    if (rc == 1) {
        if (head->group != v->founder)
            return -EINVAL;
        if ((rc = nd_lmdb_vshard_bytes(&s->io, s->io.reader, vshard, head)) < 0)
            return rc;
        v->size = (nd_size_state){head->hash, head->bytes, head->lacks_bytes, false, head->lacks_tables, head->tables};
        v->slice = head->slice;
        v->slice_durable = true;
        v->keys.count = head->count;
        v->has_unseen_keys = head->count > 0;
        v->pages.count = head->pages;
        nd_orphans_count(s, v, head->orphans);
        v->hash = head->hash;
        v->expiring = head->expiring;
        v->answers = head->answers;
        v->numbered = head->numbered;
        v->applied_index = head->applied_index;
        v->cold_due = ND_COLD_DUE_UNKNOWN;
    }
    rc = nd_lmdb_group_get(&s->io, s->io.reader, group, &index, &term, &state);
    /* A checkpoint writes the group's header last, so an unchanged vShard is also current up to the group's index. */
    if (rc == 1 && index > v->applied_index)
        v->applied_index = index;
    return rc < 0 ? rc : 0;
}

int nd_store_acquire_vshard(nd_store *s, uint32_t vshard, uint32_t group)
{
    return nd_store_acquire_split_vshard(s, vshard, group, group);
}

void nd_store_set_vshard_group(nd_store *s, uint32_t vshard, uint32_t group, uint64_t applied_index)
{
    nd_vs *v = nd_vshard_state(s, vshard);
    v->group = group;
    v->applied_index = applied_index > v->applied_index ? applied_index : v->applied_index;
}

int nd_store_acquire_split_vshard(nd_store *s, uint32_t vshard, uint32_t founder, uint32_t group)
{
    ND_ASSERT(vshard < ND_VSHARDS && group < ND_GROUPS_MAX && !s->vs[vshard].owned);
    nd_vs v = {.founder = (uint16_t)founder, .group = group, .owned = true, .cold_due = ND_COLD_DUE_NONE};
    int rc = nd_lmdb_read_begin(&s->io);
    if (rc < 0)
        return rc;
    nd_vshard_head head = {0};
    rc = load_vshard_header(s, &v, vshard, group, &head);
    nd_lmdb_read_end(&s->io);
    if (rc < 0)
        return rc;
    s->vs[vshard] = v;
    nd_adjust_data_bytes(s, &s->vs[vshard], v.size.stored_bytes);
    nd_adjust_table_usage(s, &s->vs[vshard], v.size.stored_tables);
    rc = nd_load_quarantine(s, vshard);
    if (rc == 0)
        nd_load_vshard_filter(s, &s->vs[vshard], &head);
    return rc;
}

uint64_t nd_store_applied_index(nd_store *s, uint32_t vshard) { return nd_vshard_state(s, vshard)->applied_index; }

int nd_store_group_get(nd_store *s, uint32_t group, uint64_t *applied_index, uint64_t *applied_term, uint8_t *state,
                       uint32_t state_cap, uint32_t *state_len)
{
    nd_arg stored;
    int rc = nd_lmdb_read_begin(&s->io);
    if (rc < 0)
        return rc;
    rc = nd_lmdb_group_get(&s->io, s->io.reader, group, applied_index, applied_term, &stored);
    if (rc == 1) {
        *state_len = stored.len;
        if (stored.len > state_cap)
            rc = -ENOBUFS;
        else if (stored.len)
            memcpy(state, stored.ptr, stored.len);
    }
    nd_lmdb_read_end(&s->io);
    return rc;
}

int nd_store_group_put(nd_store *s, const nd_store_group *g)
{
    nd_wtx w;
    nd_arg state = {g->state, g->state_len};
    if (nd_ckpt_poll(&s->ckpt) == 0)
        return -EBUSY;
    int rc = -EOVERFLOW;
    for (int tries = 0; rc == -EOVERFLOW && tries < 16; tries++) {
        rc = nd_lmdb_write_begin(&s->io, 64 * (uint64_t)s->io.page_bytes + 2 * (uint64_t)g->state_len, &w);
        if (rc < 0)
            return rc;
        rc = nd_lmdb_group_put(&s->io, &w, g->group, g->applied_index, g->applied_term, &state);
        rc = nd_lmdb_write_end(&s->io, &w, rc);
    }
    for (uint32_t i = 0; rc == 0 && i < ND_VSHARDS; i++)
        if (s->vs[i].owned && s->vs[i].group == g->group && s->vs[i].applied_index < g->applied_index)
            s->vs[i].applied_index = g->applied_index;
    return rc;
}

uint64_t nd_store_count(nd_store *s, uint32_t vshard)
{
    const nd_vs *v = nd_vshard_state(s, vshard);
    return v->keys.count - v->answers;
}

uint64_t nd_store_saved_reply_count(nd_store *s, uint32_t vshard) { return nd_vshard_state(s, vshard)->answers; }

uint64_t nd_store_db_key_count(nd_store *s, uint32_t vshard, uint32_t db, uint64_t *expiring)
{
    const nd_vs *v = nd_vshard_state(s, vshard);
    const nd_numbered *n = &v->numbered;
    uint64_t rows = n->rows[db];
    *expiring = n->expiring[db];
    if (db == 0) { /* database 0 has all rows that no other has */
        rows = v->keys.count - v->answers;
        *expiring = v->expiring - v->answers;
        for (uint32_t i = 1; i <= ND_DB_HIDDEN; i++) {
            rows -= n->rows[i];
            *expiring -= n->expiring[i];
        }
    }
    return rows;
}

void nd_store_set_adjacent_pages(nd_store *s, bool adjacent) { s->slice_order = adjacent ? ND_SLICE_ADJACENT : 0; }

void nd_store_hold_writes(nd_store *s, bool held) { s->held = held; }

void nd_store_forbid_writes(nd_store *s, bool barred) { s->barred = barred; }

bool nd_store_take_modified_flag(nd_store *s)
{
    bool touched = s->touched;
    s->touched = false;
    return touched;
}

uint64_t nd_store_change_count(const nd_store *s) { return s->changes; }

int nd_store_count_empty_change(nd_store *s) { return nd_check_writable(s); }

uint64_t nd_store_data_bytes(const nd_store *s) { return (int64_t)s->data_bytes > 0 ? s->data_bytes : 0; }

bool nd_store_estimates_data_bytes(const nd_store *s)
{
    for (uint32_t i = 0; i < ND_VSHARDS; i++)
        if (s->vs[i].owned && s->vs[i].size.lacks_tables)
            return true;
    return false;
}

void nd_store_correct_data_bytes(nd_store *s, uint32_t vshard, uint64_t hash, uint64_t bytes, nd_table_usage tables)
{
    nd_vs *v = &s->vs[vshard];
    if (!v->owned || !v->size.lacks_tables || v->size.stored_hash != hash)
        return;
    nd_adjust_data_bytes(s, v, bytes - v->size.stored_bytes);
    tables.keys += v->tables.keys - v->size.stored_tables.keys;
    tables.bytes += v->tables.bytes - v->size.stored_tables.bytes;
    v->size = (nd_size_state){.is_unsaved = true};
    v->tables = (nd_table_usage){0};
    nd_adjust_table_usage(s, v, tables);
}

uint64_t nd_store_vshard_bytes(const nd_store *s, uint32_t vshard)
{
    ND_ASSERT(vshard < ND_VSHARDS);
    return (int64_t)s->vs[vshard].bytes > 0 ? s->vs[vshard].bytes : 0;
}

uint64_t nd_store_hash(nd_store *s, uint32_t vshard) { return nd_vshard_state(s, vshard)->hash; }

void nd_store_trim_heap(void) { malloc_trim(0); }

void nd_store_punch_free_pages(nd_store *s)
{
    s->ckpt.punches = true;
    nd_ckpt_notify_dropped_slices(&s->ckpt);
}

uint64_t nd_store_memory_bytes(const nd_store *s)
{
    return s->slab.bytes_allocated + s->filters.bytes + s->directory_bytes + sizeof *s;
}

uint64_t nd_store_dirty_rows(const nd_store *s) { return s->dirty_rows + s->frozen_rows; }

void nd_store_stats_get(nd_store *s, nd_store_stats *out)
{
    s->directory_bytes = 0;
    *out = (nd_store_stats){
        .dirty_rows = nd_store_dirty_rows(s),
        .dirty_bytes = s->dirty_bytes + s->frozen_bytes,
        .checkpoints = s->checkpoints,
        .checkpoint_last_us = s->checkpoint_last_us,
        .cold_reads = s->cold_reads,
        .evictions = s->evictions,
        .filter_bytes = s->filters.bytes,
        .filter_builds = s->filters.builds,
        .filter_skips = s->filters.skips,
        .absent_reads = s->filters.absent_reads,
    };
    for (uint32_t i = 0; i < ND_VSHARDS; i++) {
        const nd_vs *v = &s->vs[i];
        out->rows += v->keys.count - v->answers - v->numbered.rows[ND_DB_HIDDEN];
        out->hidden_rows += v->numbered.rows[ND_DB_HIDDEN];
        out->answers += v->answers;
        out->resident_rows += v->keys.resident;
        out->rows_with_expiry += v->expiring - v->answers;
        s->directory_bytes += v->keys.table.dir ? sizeof(uintptr_t) << v->keys.table.dir_bits : 0;
        s->directory_bytes += v->pages.table.dir ? sizeof(uintptr_t) << v->pages.table.dir_bits : 0;
    }
    out->memory_bytes = nd_store_memory_bytes(s);
}
