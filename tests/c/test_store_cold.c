/* Rows that are on disk only: the index of their expiry times, the filters for absent keys, the order of pages,
 * and the space of flushed rows. */
#include <fcntl.h>
#include <sys/syscall.h>

#include "store/lmdb_impl.h"
#include "store/page_order.h"
#include "store/store_impl.h"
#include "store_test.h"

#define VSHARDS 4
#define ROWS 20000
#define AWAIT(condition) \
    for (int tries = 0; !(condition); tries++) \
    ND_ASSERT(tries < 200000 && usleep(1000) == 0)

#define KEY(i) (&(nd_arg){(const uint8_t *)&(uint32_t){i}, 4})

static nd_store_stats stats_of(nd_store *s)
{
    nd_store_stats stats;
    nd_store_stats_get(s, &stats);
    return stats;
}

/* Every tenth row expires, at the time of its number. */
static void put_rows(nd_store *s, uint32_t first, uint32_t end, uint32_t len)
{
    static const uint8_t val[1000];
    for (uint32_t i = first; i < end; i++)
        ND_ASSERT(nd_store_put(s, i % VSHARDS, KEY(i), ND_TYPE_STRING, val, len, i % 10 == 9 ? i : 0) == 0);
}

static nd_store *reopen(nd_store *s, const nd_store_cfg *cfg)
{
    nd_store_close(s);
    return open_store(cfg, VSHARDS);
}

static nd_store *cold_store(const nd_store_cfg *cfg, uint32_t len)
{
    nd_store *s = open_store(cfg, VSHARDS);
    put_rows(s, 0, ROWS, len);
    checkpoint(s, VSHARDS, 1);
    return reopen(s, cfg);
}

/* ---- expiry ---- */

static void count_named(void *count, uint32_t vshard, const nd_arg *key, int64_t expire_ms)
{
    uint32_t i;
    memcpy(&i, key->ptr, sizeof i);
    ND_ASSERT(key->len == sizeof i && i % VSHARDS == vshard && expire_ms == i);
    ++*(uint32_t *)count;
}

static uint32_t named_at(nd_store *s, int64_t now_ms, nd_wanted_fn wanted)
{
    uint32_t count = 0;
    for (int found = 1; found;)
        ND_ASSERT((found = nd_store_find_expired_on_disk(s, now_ms, 50, wanted, count_named, &count)) >= 0);
    return count;
}

static bool no_vshard(void *ctx, uint32_t vshard) { return false; }

static void test_expired_rows_are_named_once_a_second_until_they_are_deleted(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    nd_store *s = cold_store(&cfg, 10);
    ND_ASSERT(named_at(s, 8, every_vshard) == 0 && named_at(s, 1000, no_vshard) == 0);
    ND_ASSERT(named_at(s, 1000, every_vshard) == 100 && named_at(s, 1500, every_vshard) == 50);
    ND_ASSERT(stats_of(s).cold_reads == 0);
    for (uint32_t i = 0; i < 1200; i++)
        ND_ASSERT(nd_store_del(s, i % VSHARDS, KEY(i)) == 1);
    ND_ASSERT(named_at(s, 2000, every_vshard) == 80);
    nd_store_close(s);
    scratch_remove(&dir);
}

static uint64_t entries(nd_store *s, MDB_dbi dbi)
{
    MDB_stat stat;
    ND_ASSERT(nd_lmdb_read_begin(&s->io) == 0 && mdb_stat(s->io.reader, dbi, &stat) == 0);
    nd_lmdb_read_end(&s->io);
    return stat.ms_entries;
}

static bool is_indexed(nd_store *s)
{
    ND_ASSERT(nd_lmdb_read_begin(&s->io) == 0);
    const int rc = nd_lmdb_unindexed_slice_first(&s->io, s->io.reader, &(uint32_t){0}, &(nd_unindexed){0});
    nd_lmdb_read_end(&s->io);
    return rc == 0;
}

/* Changes the entry of row i behind the store's back. */
static void move_entry(nd_store *s, uint32_t i, int64_t old_ms, int64_t new_ms)
{
    nd_wtx w;
    const nd_disk_row row = {.hash = nd_key_table_hash(s, KEY(i)), .key = *KEY(i), .expire_ms = new_ms};
    ND_ASSERT(nd_lmdb_write_begin(&s->io, 1 << 20, &w) == 0);
    ND_ASSERT(nd_lmdb_write_end(&s->io, &w, nd_lmdb_expiry_move(&s->io, &w, s->vs[i % VSHARDS].slice, &row, old_ms)) ==
              0);
}

static void damage_index(nd_store *s)
{
    move_entry(s, 9, 9, 0); /* missing, in vShard 1 */
    move_entry(s, 2, 0, 5); /* of a row that does not expire, in vShard 2 */
    for (uint32_t v = 0; v < VSHARDS; v++)
        ND_ASSERT(expiry_index_differs(s, v) == (v == 1 || v == 2));
}

static void assert_index_is_whole(nd_store *s)
{
    AWAIT(is_indexed(s));
    for (uint32_t v = 0; v < VSHARDS; v++)
        ND_ASSERT(!expiry_index_differs(s, v));
    ND_ASSERT(entries(s, s->io.expiry) == ROWS / 10 && named_at(s, ROWS, every_vshard) == ROWS / 10);
}

static void test_a_damaged_index_is_found_and_rebuilt_across_restarts(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.pause_us = 5000;
    nd_store *s = cold_store(&cfg, 10);
    damage_index(s);
    ND_ASSERT(nd_store_expiry_rebuild(s, 1) == 0 && nd_store_expiry_rebuild(s, 2) == 0);
    s = reopen(reopen(s, &cfg), &cfg);
    assert_index_is_whole(s);
    nd_store_close(s);
    scratch_remove(&dir);
}

/* A version without the index zeroes the end of the format row when it opens the store, and then changes rows alone. */
static void test_the_index_is_built_after_an_older_version_had_the_store(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    nd_store *s = cold_store(&cfg, 10);
    nd_wtx w;
    uint8_t format[52] = {0};
    MDB_val name = {1, "F"}, val;
    damage_index(s);
    ND_ASSERT(nd_lmdb_write_begin(&s->io, 1 << 20, &w) == 0 && mdb_get(w.txn, s->io.meta, &name, &val) == 0);
    memcpy(format, val.mv_data, sizeof format - 8);
    ND_ASSERT(format[0] == FORMAT_PLAIN); /* the index keeps no older version out */
    ND_ASSERT(nd_lmdb_write_end(&s->io, &w, mdb_put(w.txn, s->io.meta, &name, &(MDB_val){sizeof format, format}, 0)) ==
              0);
    s = reopen(s, &cfg);
    named_at(s, 100, every_vshard); /* an incomplete index must not move the search past what is still to come */
    assert_index_is_whole(s);
    nd_store_close(s);
    scratch_remove(&dir);
}

/* ---- filters ---- */

/* Asks for absent keys, and returns how many in a hundred were looked for on disk. */
static double absent_percent(nd_store *s)
{
    const uint64_t before = stats_of(s).cold_reads;
    for (uint32_t i = 0; i < ROWS; i++)
        ND_ASSERT(nd_store_get(s, i % VSHARDS, KEY(~i), 0, true, &(nd_row){0}) == 0);
    return (double)(stats_of(s).cold_reads - before) * 100 / ROWS;
}

static void assert_rows(nd_store *s, uint32_t first, uint32_t end)
{
    for (uint32_t i = first; i < end; i++)
        ND_ASSERT(nd_store_get(s, i % VSHARDS, KEY(i), 0, true, &(nd_row){0}) == 1);
}

static void test_filters_keep_up_with_growth_and_come_back_after_a_restart(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.memory_bytes_max = 400000;
    nd_store *s = open_store(&cfg, VSHARDS);
    for (uint32_t i = 0; i < 2 * ROWS; i += 1000) {
        put_rows(s, i, i + 1000, 100);
        checkpoint(s, VSHARDS, i + 1);
        AWAIT(s->ckpt.builds_done == s->ckpt.builds_asked);
    }
    const nd_store_stats grown = stats_of(s);
    ND_ASSERT(grown.resident_rows < ROWS / 4 && grown.filter_builds > VSHARDS);
    ND_ASSERT(grown.absent_reads == grown.cold_reads && grown.cold_reads < 2 * ROWS * 3 / 100);
    ND_ASSERT(grown.filter_bytes <= cfg.memory_bytes_max / 4 && absent_percent(s) < 3);
    assert_rows(s, 0, 2 * ROWS);
    put_rows(s, 0, VSHARDS, 100); /* makes the saved filters stale */
    checkpoint(s, VSHARDS, 2 * ROWS);
    s = reopen(s, &cfg);
    assert_rows(s, 0, 10);
    ND_ASSERT(stats_of(s).filter_bytes == 0); /* no key was missed yet */
    AWAIT(absent_percent(s) < 3);
    assert_rows(s, 0, 2 * ROWS);
    nd_store_set_memory_limit(s, 60000); /* 3 bits for each key */
    for (int i = 0; i < 3; i++) {
        AWAIT(s->ckpt.builds_done == s->ckpt.builds_asked);
        housekeep_all(s);
        ND_ASSERT(stats_of(s).filter_bytes <= 60000 / 3);
        absent_percent(s);
    }
    assert_rows(s, 0, 2 * ROWS);
    nd_store_close(s);
    scratch_remove(&dir);
}

static void overwrite_filter_file(const scratch *dir, uint32_t vshard, off_t offset)
{
    char path[96];
    snprintf(path, sizeof path, "%.63s/filter-%u", dir->path, vshard);
    const int fd = open(path, O_WRONLY);
    ND_ASSERT(pwrite(fd, &(uint64_t){2}, 8, offset) == 8 && close(fd) == 0);
}

static void test_a_saved_filter_is_used_only_if_it_is_whole_and_current(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.memory_bytes_max = 400000;
    nd_store *s = cold_store(&cfg, 100);
    ND_ASSERT(absent_percent(s) < 1 && s->ckpt.builds_asked == 0);
    assert_rows(s, 0, ROWS);
    put_rows(s, ROWS, ROWS + 1, 100); /* in vShard 0, and too few for a new filter */
    checkpoint(s, VSHARDS, 2);
    overwrite_filter_file(&dir, 1, 0);
    overwrite_filter_file(&dir, 2, 1000);
    s = reopen(s, &cfg);
    ND_ASSERT(!s->vs[0].filter && !s->vs[1].filter && !s->vs[2].filter && s->vs[3].filter);
    assert_rows(s, 0, ROWS + 1);
    nd_store_close(s);
    scratch_remove(&dir);
}

/* The thread waits for the lock, so the builds end only after the flush. */
static void test_a_filter_that_was_built_for_flushed_rows_is_not_used(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.memory_bytes_max = 400000;
    nd_store *s = cold_store(&cfg, 10);
    ND_ASSERT(s->vs[0].filter);
    for (uint32_t v = 0; v < VSHARDS; v++) /* so that the store must build its filters */
        overwrite_filter_file(&dir, v, 0);
    s = reopen(s, &cfg);
    pthread_mutex_lock(&s->io.growth_turn);
    ND_ASSERT(absent_percent(s) == 100 && s->ckpt.builds_asked == VSHARDS);
    for (uint32_t v = 0; v < VSHARDS; v++)
        ND_ASSERT(nd_store_clear_vshard(s, v) == 0);
    pthread_mutex_unlock(&s->io.growth_turn);
    put_rows(s, ROWS, 2 * ROWS, 100);
    checkpoint(s, VSHARDS, 2);
    AWAIT(s->ckpt.builds_done == s->ckpt.builds_asked);
    housekeep_all(s);
    ND_ASSERT(stats_of(s).filter_builds == 0 && stats_of(s).evictions > 0);
    assert_rows(s, ROWS, 2 * ROWS);
    nd_store_close(s);
    scratch_remove(&dir);
}

/* ---- the order of pages ---- */

#define COLLECTIONS 5
#define PAGES 300 /* of each */

static nd_arg page_of(uint32_t i, uint8_t name[18])
{
    const uint32_t number = i / COLLECTIONS;
    memset(name, 0, 18);
    name[0] = i % COLLECTIONS;
    memcpy(name + 12, &number, sizeof number);
    return (nd_arg){name, 18};
}

static void put_pages(nd_store *s, uint32_t first, uint32_t end)
{
    uint8_t name[18];
    for (uint32_t i = first; i < end; i++) {
        const nd_arg key = page_of(i, name);
        ND_ASSERT(nd_store_page_put(s, 0, &key, (const uint8_t *)&i, sizeof i) == 0);
    }
}

/* Reads every page, and returns how often one on disk is not followed by its collection's next. */
static uint32_t jumps(nd_store *s)
{
    uint8_t name[18];
    uint32_t count = 0, pages = 0, last = UINT32_MAX - COLLECTIONS, number;
    nd_walk w;
    nd_row row;
    for (uint32_t i = 0; i < COLLECTIONS * PAGES; i++) {
        const nd_arg key = page_of(i, name);
        for (int again = 0; again < 2; again++)
            ND_ASSERT(nd_store_find(s, 0, ND_TYPE_PAGE, &key, &(nd_spot){0}, &row) == 1 && !memcmp(row.val, &i, 4));
    }
    ND_ASSERT(stats_of(s).cold_reads == COLLECTIONS * PAGES && nd_lmdb_read_begin(&s->io) == 0);
    ND_ASSERT(nd_walk_open(&w, &s->io, s->io.reader, s->vs[0].slice | ND_SLICE_PAGES, 0) == 0);
    for (; w.more; last = number, pages++) {
        memcpy(&number, w.row.val, sizeof number);
        count += number != last + COLLECTIONS;
        ND_ASSERT(nd_walk_next(&w) == 0);
    }
    nd_walk_close(&w);
    nd_lmdb_read_end(&s->io);
    ND_ASSERT(pages == COLLECTIONS * PAGES);
    return count;
}

static void install_again(nd_store *s)
{
    uint8_t chunk[1000];
    uint64_t index, count, hash;
    nd_vshard_export *cut;
    nd_install *in;
    ND_ASSERT(nd_vshard_export_open(s, 0, &cut, &index, &count, &hash) == 0 && nd_install_begin(s, 0, 0, &in) == 0);
    for (int64_t n; (n = nd_vshard_export_next_chunk(cut, chunk, sizeof chunk)) != 0;)
        ND_ASSERT(n > 0 && nd_install_chunk(in, chunk, (uint64_t)n) == 0);
    nd_vshard_export_close(cut);
    ND_ASSERT(nd_install_commit(in, index, count, hash) == 0);
}

static void test_a_slice_keeps_its_order_of_pages_and_cuts_fit_both(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.txn_bytes_max = 20000; /* staged */
    nd_store *s = open_store(&cfg, VSHARDS);
    put_pages(s, 0, PAGES);
    checkpoint(s, VSHARDS, 1);
    nd_store_set_adjacent_pages(s, true);
    put_pages(s, 0, COLLECTIONS * PAGES);
    checkpoint(s, VSHARDS, 2);
    s = reopen(s, &cfg);
    ND_ASSERT(jumps(s) > PAGES && s->io.version == FORMAT_PAGES);
    nd_store_set_adjacent_pages(s, true);
    install_again(s);
    s = reopen(s, &cfg);
    put_pages(s, 0, COLLECTIONS * PAGES);
    checkpoint(s, VSHARDS, 3);
    s = reopen(s, &cfg);
    ND_ASSERT(jumps(s) == COLLECTIONS && s->io.version == FORMAT_ADJACENT && s->slice_next < 100);
    install_again(s);
    s = reopen(s, &cfg);
    ND_ASSERT(jumps(s) > PAGES);
    AWAIT(entries(s, s->io.rows) == COLLECTIONS * PAGES);
    nd_store_close(s);
    scratch_remove(&dir);
}

/* ---- flushed rows ---- */

static _Atomic uint32_t holes;

int fallocate(int fd, int mode, off_t offset, off_t len)
{
    holes++;
    return (int)syscall(SYS_fallocate, fd, mode, offset, len);
}

static uint64_t bytes_on_disk(nd_store *s)
{
    struct stat file;
    int fd;
    ND_ASSERT(mdb_env_get_fd(s->io.env, &fd) == 0 && fstat(fd, &file) == 0);
    return (uint64_t)file.st_blocks * 512;
}

static void test_flushed_rows_give_their_space_back(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.floor_bytes = 0;
    cfg.txn_bytes_max = 1 << 30;
    cfg.txn_rows_max = 10000;
    nd_store *s = open_store(&cfg, VSHARDS);
    for (uint32_t i = 0; i < ROWS; i += 2000) { /* which scatters each vShard over the file */
        put_rows(s, i, i + 2000, 1000);
        checkpoint(s, VSHARDS, 1);
    }
    holes = 0;
    MDB_envinfo before, after;
    const uint64_t full = bytes_on_disk(s);
    ND_ASSERT(mdb_env_info(s->io.env, &before) == 0);
    for (uint32_t v = 0; v < VSHARDS; v++)
        ND_ASSERT(nd_store_clear_vshard(s, v) == 0);
    checkpoint(s, VSHARDS, 2);
    nd_store_punch_free_pages(s);
    AWAIT(bytes_on_disk(s) < full / 20 && entries(s, s->io.rows) == 0 && entries(s, s->io.expiry) == 0);
    AWAIT(!s->ckpt.punches);
    pthread_mutex_lock(&s->io.write_lock);
    ND_ASSERT(mdb_env_info(s->io.env, &after) == 0 && after.me_last_txnid - before.me_last_txnid < 10);
    ND_ASSERT(holes > 0 && holes < 200);
    pthread_mutex_unlock(&s->io.write_lock);
    nd_store_close(s);
    scratch_remove(&dir);
}

static void test_compaction_frees_the_memory_of_evicted_rows(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.memory_bytes_max = 64 << 20;
    nd_store *s = cold_store(&cfg, 600);
    assert_rows(s, 0, ROWS);
    nd_store_set_memory_limit(s, 4 << 20);
    while (nd_store_cached_bytes(s) > 4 << 20)
        nd_store_housekeep(s, 1000);
    ND_ASSERT(nd_store_fragmented_bytes(s) > 6 << 20);
    nd_store_set_memory_limit(s, cfg.memory_bytes_max);
    const uint64_t evictions = s->evictions;
    uint32_t end = ROWS;
    for (; nd_store_compact_step(s, 100); end++)
        put_rows(s, end, end + 1, 600);
    ND_ASSERT(nd_store_fragmented_bytes(s) < 1 << 20 && s->evictions == evictions && !s->slab.room[0]);
    assert_rows(s, 0, end);
    nd_store_close(s);
    scratch_remove(&dir);
}

/* The store has so few rows that one step of eviction could pass over all of them twice. */
static void test_a_put_never_evicts_the_row_that_was_just_read(uint32_t vshard, uint32_t len)
{
    static uint8_t val[ND_SLAB_HUGE];
    memset(val, 'v', len);
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    nd_store *s = open_store(&cfg, VSHARDS);
    ND_ASSERT(nd_store_put(s, vshard, KEY(0), ND_TYPE_STRING, val, len, 0) == 0);
    ND_ASSERT(nd_store_put(s, vshard, KEY(1), ND_TYPE_STRING, val, len, 0) == 0);
    checkpoint(s, VSHARDS, 1);
    nd_store_set_memory_limit(s, 0);
    for (uint32_t i = 0; i < 300; i++) {
        nd_row row;
        ND_ASSERT(nd_store_get(s, vshard, KEY(0), 0, false, &row) == 1);
        ND_ASSERT(nd_store_put(s, vshard, KEY(2), ND_TYPE_STRING, row.val, row.len, 0) == 0);
        ND_ASSERT(nd_store_get(s, vshard, KEY(2), 0, false, &row) == 1 && memcmp(row.val, val, len) == 0);
    }
    ND_ASSERT(s->evictions == 1 && s->cold_reads <= 1); /* only the unused row has left */
    nd_store_close(s);
    scratch_remove(&dir);
}

static void test_a_checkpoint_deletes_its_stages(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.txn_bytes_max = 65536;
    nd_store *s = open_store(&cfg, VSHARDS);
    put_rows(s, 0, ROWS, 100);
    ND_ASSERT(checkpoint_begin(s, VSHARDS, 1) == 0 && s->ckpt.jobs[0].stage && checkpoint_await(s) == 1);
    ND_ASSERT(entries(s, s->io.rows) == ROWS);
    nd_store_close(s);
    scratch_remove(&dir);
}

static void test_eviction_does_not_examine_dirty_rows_again(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    nd_store *s = open_store(&cfg, VSHARDS);
    put_rows(s, 0, ROWS, 100);
    checkpoint(s, VSHARDS, 1);
    put_rows(s, ROWS, 2 * ROWS, 100);
    nd_store_set_memory_limit(s, 1);
    for (int pass = 0; pass < 2; pass++) /* the first gives each clean row its second chance */
        ND_ASSERT(nd_evict(s, UINT32_MAX) == 2 * ROWS);
    ND_ASSERT(stats_of(s).resident_rows == ROWS && nd_evict(s, UINT32_MAX) == 0);
    assert_rows(s, 0, 10);
    checkpoint(s, VSHARDS, 2);
    housekeep_all(s);
    ND_ASSERT(stats_of(s).resident_rows == 0);
    nd_store_close(s);
    scratch_remove(&dir);
}

int main(void)
{
    test_a_checkpoint_deletes_its_stages();
    test_eviction_does_not_examine_dirty_rows_again();
    for (uint32_t vshard = 0; vshard < VSHARDS; vshard++) {
        test_a_put_never_evicts_the_row_that_was_just_read(vshard, 1770);
        test_a_put_never_evicts_the_row_that_was_just_read(vshard, ND_SLAB_HUGE);
    }
    test_compaction_frees_the_memory_of_evicted_rows();
    test_expired_rows_are_named_once_a_second_until_they_are_deleted();
    test_a_damaged_index_is_found_and_rebuilt_across_restarts();
    test_the_index_is_built_after_an_older_version_had_the_store();
    test_filters_keep_up_with_growth_and_come_back_after_a_restart();
    test_a_saved_filter_is_used_only_if_it_is_whole_and_current();
    test_a_filter_that_was_built_for_flushed_rows_is_not_used();
    test_a_slice_keeps_its_order_of_pages_and_cuts_fit_both();
    test_flushed_rows_give_their_space_back();
    return 0;
}
