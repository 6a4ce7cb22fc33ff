/* What the store does when the process is killed, when the disk is full, when its files are not what they should be, and when the
 * clock is set back. */
/* Proves: S3c, S6, S21, T1 */
#include <signal.h>
#include <stdatomic.h>
#include <sys/mount.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>

#include <lmdb.h>

#include "store/page_order.h"
#include "store_test.h"

#define VSHARDS 8

/* The row of step i, whose number is also its log index: replaying the steps after a vShard's applied index must end right. */
static void step(nd_store *s, uint64_t i, uint64_t only_after[VSHARDS])
{
    uint32_t v = (uint32_t)(i * 7 % VSHARDS), k = (uint32_t)(i * 13 % 97);
    nd_arg key = {(const uint8_t *)&k, sizeof k};
    uint8_t *p;
    if (only_after && i <= only_after[v])
        return;
    const uint8_t name[18] = {(uint8_t)(i % 3), [12] = (uint8_t)k}; /* of a collection's page */
    const nd_arg page = {name, sizeof name};
    ND_ASSERT((i % 7 ? nd_store_page_put(s, v, &page, (const uint8_t *)&i, 8) : nd_store_page_del(s, v, &page)) >= 0);
    if (i % 5 == 0) {
        ND_ASSERT(nd_store_del(s, v, &key) >= 0);
    } else {
        nd_row row;
        int there = nd_store_get(s, v, &key, 0, false, &row);
        ND_ASSERT(there >= 0);
        uint32_t len = there ? row.len : 0;
        ND_ASSERT(nd_store_edit_begin(s, v, &key, ND_TYPE_STRING, len, len + 8, len + 8, &p) == 0);
        memcpy(p + len, &i, 8); /* an append: applied twice, it shows */
        nd_store_edit_end(s);
        ND_ASSERT(nd_store_set_expire(s, v, &key, i % 3 ? (int64_t)i : 0) == 1);
    }
}

static void child_write(const nd_store_cfg *cfg, bool adjacent_pages, int progress)
{
    nd_store *s = open_store(cfg, VSHARDS);
    nd_store_set_adjacent_pages(s, adjacent_pages);
    for (uint64_t i = 1;; i++) {
        step(s, i, NULL);
        if (i % 500 == 0 && nd_store_checkpoint_end(s) == 1)
            ND_ASSERT(checkpoint_begin(s, VSHARDS, i) == 0);
        if (i % 10 == 0)
            nd_store_housekeep(s, 100);
        if (i % 100 == 0) {
            ND_ASSERT(write(progress, &i, sizeof i) == sizeof i);
            if (cfg->pause_us) /* checkpoints keep up, and later ones find rows to delete */
                usleep(2000);
        }
    }
}

static bool has_meta(const char *path, char name)
{
    MDB_env *env;
    MDB_txn *txn;
    MDB_dbi meta;
    MDB_cursor *c;
    MDB_val key = {1, &name}, val;
    ND_ASSERT(mdb_env_create(&env) == 0 && mdb_env_set_maxdbs(env, 2) == 0);
    if (mdb_env_open(env, path, MDB_RDONLY, 0600) != 0 || mdb_txn_begin(env, NULL, MDB_RDONLY, &txn) != 0) {
        mdb_env_close(env);
        return false;
    }
    bool found = mdb_dbi_open(txn, "meta", 0, &meta) == 0 && mdb_cursor_open(txn, meta, &c) == 0;
    if (found) {
        found = mdb_cursor_get(c, &key, &val, MDB_SET_RANGE) == 0 && *(const char *)key.mv_data == name;
        mdb_cursor_close(c);
    }
    mdb_txn_abort(txn);
    mdb_env_close(env);
    return found;
}

static uint32_t died_staging, died_merging;

/* Kill a writer at some moment, reopen, replay what each vShard lacks: all equals a store that never stopped. */
static void test_kill(uint64_t until, uint64_t txn_bytes_max)
{
    scratch dir = scratch_new(), dir2 = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir), cfg2 = cfg_of(&dir2);
    uint64_t last = 0, after[VSHARDS];
    int fd[2];
    cfg.txn_rows_max = 20;
    cfg.txn_bytes_max = txn_bytes_max;
    cfg.pause_us = txn_bytes_max < 10000 ? 50 : 0; /* so that most of the time some vShard is half written */
    ND_ASSERT(pipe(fd) == 0);
    pid_t pid = fork();
    if (pid == 0)
        child_write(&cfg, until % 400 != 300, fd[1]);
    while (last < until)
        ND_ASSERT(read(fd[0], &last, sizeof last) == sizeof last);
    ND_ASSERT(kill(pid, SIGKILL) == 0 && waitpid(pid, NULL, 0) == pid);
    close(fd[0]);
    close(fd[1]);
    died_staging += has_meta(dir.path, 'I');
    died_merging += has_meta(dir.path, 'M');
    nd_store_close(open_store(&cfg, VSHARDS));
    ND_ASSERT(!has_meta(dir.path, 'I') && !has_meta(dir.path, 'M'));
    nd_store *s = open_store(&cfg, VSHARDS), *model = open_store(&cfg2, VSHARDS);
    for (uint32_t v = 0; v < VSHARDS; v++) {
        after[v] = nd_store_applied_index(s, v);
        last = after[v] > last ? after[v] : last;
    }
    for (uint64_t i = 1; i <= last; i++) {
        step(s, i, after);
        step(model, i, NULL);
    }
    for (uint32_t v = 0; v < VSHARDS; v++) {
        ND_ASSERT(nd_store_hash(s, v) == nd_store_hash(model, v) && nd_store_count(s, v) == nd_store_count(model, v));
        ND_ASSERT(!expiry_index_differs(s, v));
    }
    checkpoint(s, VSHARDS, last); /* and what it writes now is the same again */
    nd_store_close(s);
    s = open_store(&cfg, VSHARDS);
    for (uint32_t v = 0; v < VSHARDS; v++)
        ND_ASSERT(nd_store_hash(s, v) == nd_store_hash(model, v) && nd_store_applied_index(s, v) == last);
    for (uint32_t k = 0; k < 97; k++) {
        for (uint32_t v = 0; v < VSHARDS; v++) {
            nd_arg key = {(const uint8_t *)&k, sizeof k};
            nd_row a, b;
            int there = nd_store_get(s, v, &key, 0, false, &a);
            ND_ASSERT(there == nd_store_get(model, v, &key, 0, false, &b));
            ND_ASSERT(!there || (a.len == b.len && memcmp(a.val, b.val, a.len) == 0));
        }
    }
    nd_store_close(s);
    nd_store_close(model);
    scratch_remove(&dir);
    scratch_remove(&dir2);
}

static void put_many(nd_store *s, uint32_t first, uint32_t n, uint32_t len)
{
    static uint8_t val[4096];
    for (uint32_t i = first; i < first + n; i++) {
        nd_arg key = {(const uint8_t *)&i, sizeof i};
        memset(val, (int)i, len);
        ND_ASSERT(nd_store_put(s, i % VSHARDS, &key, ND_TYPE_STRING, val, len, i % 3 ? 0 : i) == 0);
    }
}

static void check_many(nd_store *s, uint32_t n, uint32_t len)
{
    for (uint32_t i = 0; i < n; i++) {
        nd_arg key = {(const uint8_t *)&i, sizeof i};
        nd_row row;
        ND_ASSERT(nd_store_get(s, i % VSHARDS, &key, 0, false, &row) == 1);
        ND_ASSERT(row.len == len && row.val[0] == (uint8_t)i && row.val[len - 1] == (uint8_t)i);
    }
    for (uint32_t v = 0; v < VSHARDS; v++)
        ND_ASSERT(!expiry_index_differs(s, v));
}

/* A disk of 2 MiB: the checkpoint fails with ENOSPC and nothing else, reads go on, and room makes the next one succeed. */
static void test_full_disk(void)
{
    scratch dir = scratch_new();
    if (mount("none", dir.path, "tmpfs", 0, "size=2m") != 0) {
        fprintf(stderr, "skipped: full disk (mounting needs root)\n");
        ND_ASSERT(rmdir(dir.path) == 0);
        return;
    }
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.txn_rows_max = 100;
    nd_store *s = open_store(&cfg, VSHARDS);
    uint64_t hash[VSHARDS];
    nd_store_stats stats;
    put_many(s, 0, 1500, 2500);
    for (uint32_t v = 0; v < VSHARDS; v++)
        hash[v] = nd_store_hash(s, v);
    for (uint64_t i = 1; i <= 3; i++) {
        ND_ASSERT(checkpoint_begin(s, VSHARDS, i) == 0);
        ND_ASSERT(checkpoint_await(s) == -ENOSPC);
        housekeep_all(s);
        check_many(s, 1500, 2500);
    }
    nd_store_stats_get(s, &stats);
    ND_ASSERT(stats.dirty_rows > 0 && stats.dirty_rows < 1500); /* some vShards went through */
    ND_ASSERT(mount("none", dir.path, "tmpfs", MS_REMOUNT, "size=64m") == 0);
    checkpoint(s, VSHARDS, 9);
    nd_store_stats_get(s, &stats);
    ND_ASSERT(stats.dirty_rows == 0);
    nd_store_close(s);
    s = open_store(&cfg, VSHARDS);
    check_many(s, 1500, 2500);
    for (uint32_t v = 0; v < VSHARDS; v++)
        ND_ASSERT(nd_store_hash(s, v) == hash[v] && nd_store_applied_index(s, v) == 9);
    nd_store_close(s);
    ND_ASSERT(umount(dir.path) == 0);
    ND_ASSERT(rmdir(dir.path) == 0);
}

/* A disk too small for a stage and its merge: the stage is given back, a merge waits for room; nothing is lost or mixed. */
static void test_full_disk_while_staging(uint32_t megabytes)
{
    scratch dir = scratch_new();
    char size[16];
    snprintf(size, sizeof size, "size=%um", megabytes);
    if (mount("none", dir.path, "tmpfs", 0, size) != 0) {
        ND_ASSERT(rmdir(dir.path) == 0);
        return;
    }
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.txn_bytes_max = 50000;
    nd_store *s = open_store(&cfg, VSHARDS);
    put_many(s, 0, 1500, 2500);
    ND_ASSERT(checkpoint_begin(s, VSHARDS, 1) == 0);
    struct pollfd p = {nd_store_checkpoint_fd(s), POLLIN, 0};
    bool waits = poll(&p, 1, 1000) == 0;
    ND_ASSERT(waits ? nd_store_checkpoint_end(s) == 0 : nd_store_checkpoint_end(s) == -ENOSPC);
    check_many(s, 1500, 2500);
    ND_ASSERT(mount("none", dir.path, "tmpfs", MS_REMOUNT, "size=64m") == 0);
    if (waits)
        ND_ASSERT(checkpoint_await(s) == 1);
    housekeep_all(s);
    checkpoint(s, VSHARDS, 2);
    nd_store_close(s);
    s = open_store(&cfg, VSHARDS);
    check_many(s, 1500, 2500);
    for (uint32_t v = 0; v < VSHARDS; v++)
        ND_ASSERT(nd_store_applied_index(s, v) == 2);
    nd_store_close(s);
    ND_ASSERT(umount(dir.path) == 0);
    ND_ASSERT(rmdir(dir.path) == 0);
}

static uint64_t bytes_on_disk(const scratch *dir)
{
    char file[96];
    struct stat st;
    snprintf(file, sizeof file, "%s/data.mdb", dir->path);
    ND_ASSERT(stat(file, &st) == 0);
    return (uint64_t)st.st_blocks * 512;
}

/* Deleted rows leave the disk while it is short of space, but not under a cut that still reads them. */
static void test_free_pages_go_back(void)
{
    static uint8_t chunk[1 << 20];
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    nd_store *s = open_store(&cfg, VSHARDS);
    nd_vshard_export *cut;
    uint64_t index, count, hash, row = 24 + 2500;
    put_many(s, 0, 1600, 2500);
    checkpoint(s, VSHARDS, 1);
    uint64_t full = bytes_on_disk(&dir);
    ND_ASSERT(full > 1600 * 2500 && nd_vshard_export_open(s, 0, &cut, &index, &count, &hash) == 0 && count == 200);
    for (uint32_t i = 0; i < 1600; i++)
        ND_ASSERT(nd_store_del(s, i % VSHARDS, &(nd_arg){(const uint8_t *)&i, sizeof i}) == 1);
    checkpoint(s, VSHARDS, 2);
    usleep(100000); /* for what must not happen now */
    ND_ASSERT(nd_vshard_export_next_chunk(cut, chunk, sizeof chunk) == (int64_t)(200 * row));
    for (uint32_t i = 0; i < 200; i++)
        ND_ASSERT(chunk[i * row + 24] == chunk[i * row + 20] && chunk[i * row + row - 1] == chunk[i * row + 20]);
    nd_vshard_export_close(cut);
    put_many(s, 0, 1, 10);
    checkpoint(s, VSHARDS, 3);
    for (int i = 0; bytes_on_disk(&dir) > full / 8; i++)
        ND_ASSERT(i < 1000 && usleep(10000) == 0);
    put_many(s, 0, 1600, 2500);
    checkpoint(s, VSHARDS, 4);
    nd_store_close(s);
    s = open_store(&cfg, VSHARDS);
    check_many(s, 1600, 2500);
    nd_store_close(s);
    scratch_remove(&dir);
}

/* More rows than memory: housekeeping keeps to the limit, everything can be read. */
static void test_small_memory(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.memory_bytes_max = 300000;
    nd_store *s = open_store(&cfg, VSHARDS);
    nd_store_stats stats;
    for (uint32_t i = 0; i < 20; i++) {
        put_many(s, i * 1000, 1000, 100);
        checkpoint(s, VSHARDS, i + 1);
    }
    for (int i = 0; i < 2; i++) {
        check_many(s, 20000, 100);
        housekeep_all(s);
        nd_store_stats_get(s, &stats);
        ND_ASSERT(stats.rows == 20000 && stats.resident_rows < 3000 && stats.evictions > 10000 &&
                  stats.cold_reads > 10000);
    }
    nd_store_close(s);
    scratch_remove(&dir);
}

#define HUGE_BYTES (1u << 20)
#define HUGE_ROWS 64u

/* Large values that are read from the disk take each other's place, however many small rows are there. */
static void test_large_reads_keep_to_the_limit(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.memory_bytes_max = 16 * HUGE_BYTES;
    nd_store *s = open_store(&cfg, VSHARDS);
    uint8_t *value = malloc(HUGE_BYTES);
    nd_store_stats stats;
    nd_row row;
    ND_ASSERT(value);
    for (uint32_t i = 0; i < HUGE_ROWS; i++) {
        nd_arg key = {(const uint8_t *)&i, sizeof i};
        memset(value, (int)i, HUGE_BYTES);
        ND_ASSERT(nd_store_put(s, 0, &key, ND_TYPE_STRING, value, HUGE_BYTES, 0) == 0);
        if (i % 8 == 7)
            checkpoint(s, VSHARDS, i + 1);
    }
    put_many(s, 1000, 100000, 100);
    checkpoint(s, VSHARDS, HUGE_ROWS + 1);
    for (uint32_t i = 0; i < 3 * HUGE_ROWS; i++) {
        uint32_t name = i % HUGE_ROWS;
        nd_arg key = {(const uint8_t *)&name, sizeof name}, copy = {(const uint8_t *)"copy", 4};
        ND_ASSERT(nd_store_get(s, 0, &key, 0, true, &row) == 1 && row.len == HUGE_BYTES);
        ND_ASSERT(row.val[0] == (uint8_t)name && row.val[HUGE_BYTES - 1] == (uint8_t)name);
        if (i % 16 == 0) /* a value that was just read may be put elsewhere */
            ND_ASSERT(nd_store_put(s, 0, &copy, ND_TYPE_STRING, row.val, row.len, 0) == 0);
        nd_store_stats_get(s, &stats);
        ND_ASSERT(stats.memory_bytes < 22 * (uint64_t)HUGE_BYTES);
    }
    free(value);
    nd_store_close(s);
    scratch_remove(&dir);
}

#define INSTALL_ROWS 1200 /* their deletion takes several transactions */

/* Dies with an install under way that began during a checkpoint. */
static void child_install(const nd_store_cfg *cfg)
{
    static uint8_t chunk[INSTALL_ROWS][25]; /* key of 4 bytes, value of 1 */
    nd_store *s = open_store(cfg, VSHARDS);
    nd_install *in;
    put_many(s, 0, VSHARDS - 1, 10);
    for (uint32_t i = 0; i < INSTALL_ROWS; i++) {
        chunk[i][0] = 4;
        chunk[i][4] = 1;
        chunk[i][8] = ND_TYPE_STRING;
        memcpy(chunk[i] + 20, &i, 4);
    }
    ND_ASSERT(checkpoint_begin(s, VSHARDS, 1) == 0);
    ND_ASSERT(nd_install_begin(s, 0, 0, &in) == 0 && nd_install_chunk(in, chunk[0], sizeof chunk) == 0);
    ND_ASSERT(nd_store_checkpoint_end(s) == 0 && checkpoint_await(s) == 1);
    _exit(0);
}

/* What is left of an install is deleted after the next opening; the rows of a vShard that is new by then are not among it. */
static void test_install_during_a_checkpoint(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    int status;
    cfg.txn_rows_max = 1;
    cfg.pause_us = 20000;
    pid_t pid = fork();
    if (pid == 0)
        child_install(&cfg);
    ND_ASSERT(waitpid(pid, &status, 0) == pid && status == 0);
    nd_store *s = open_store(&cfg, VSHARDS);
    put_many(s, VSHARDS - 1, 1, 10); /* the first row of its vShard */
    checkpoint(s, VSHARDS, 2);
    nd_store_close(s);
    while (has_meta(dir.path, 'D')) {
        s = open_store(&cfg, VSHARDS);
        usleep(100000);
        nd_store_close(s);
    }
    s = open_store(&cfg, VSHARDS);
    check_many(s, VSHARDS, 10);
    nd_store_close(s);
    scratch_remove(&dir);
}

static _Atomic time_t clock_ahead_s;

/* The wall clock tells an hour too late a time, as one does that is set back by an hour right after it was read. */
int clock_gettime(clockid_t clock, struct timespec *t)
{
    int rc = (int)syscall(SYS_clock_gettime, clock, t);
    if (clock == CLOCK_REALTIME)
        t->tv_sec += clock_ahead_s;
    return rc;
}

static void test_clock_set_back(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    cfg.txn_rows_max = 1;
    cfg.pause_us = 1000; /* between the transactions of the vShards */
    nd_store *s = open_store(&cfg, VSHARDS);
    put_many(s, 0, VSHARDS, 10);
    clock_ahead_s = 3600;
    checkpoint(s, VSHARDS, 1);
    clock_ahead_s = 0;
    nd_store_close(s);
    scratch_remove(&dir);
}

static struct stat synced_dir;

/* Notes the last directory that was synced. */
int fsync(int fd)
{
    struct stat found;
    ND_ASSERT(fstat(fd, &found) == 0);
    if (S_ISDIR(found.st_mode))
        synced_dir = found;
    return (int)syscall(SYS_fsync, fd);
}

/* A power cut could else take the file itself, when the log has forgotten what it holds. */
static void test_the_name_of_the_rows_file_is_synced(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    struct stat want;
    nd_store *s = open_store(&cfg, VSHARDS);
    ND_ASSERT(stat(dir.path, &want) == 0 && synced_dir.st_ino == want.st_ino && synced_dir.st_dev == want.st_dev);
    nd_store_close(s);
    scratch_remove(&dir);
}

static void set_format_version(const char *path, uint32_t version)
{
    MDB_env *env;
    MDB_txn *txn;
    MDB_dbi meta;
    uint8_t bytes[52];
    ND_ASSERT(mdb_env_create(&env) == 0 && mdb_env_set_maxdbs(env, 2) == 0 && mdb_env_open(env, path, 0, 0600) == 0);
    ND_ASSERT(mdb_txn_begin(env, NULL, 0, &txn) == 0 && mdb_dbi_open(txn, "meta", 0, &meta) == 0);
    MDB_val key = {1, "F"}, val;
    ND_ASSERT(mdb_get(txn, meta, &key, &val) == 0 && val.mv_size == sizeof bytes);
    memcpy(bytes, val.mv_data, sizeof bytes);
    memcpy(bytes, &version, 4);
    val = (MDB_val){sizeof bytes, bytes};
    ND_ASSERT(mdb_put(txn, meta, &key, &val, 0) == 0 && mdb_txn_commit(txn) == 0);
    mdb_env_close(env);
}

static void test_refusals(void)
{
    scratch dir = scratch_new();
    nd_store_cfg cfg = cfg_of(&dir);
    nd_store *s = open_store(&cfg, VSHARDS);
    nd_store *other;
    nd_install *in;
    put_many(s, 0, 100, 10);
    checkpoint(s, VSHARDS, 1);
    ND_ASSERT(nd_install_begin(s, 0, 0, &in) == 0 && nd_install_chunk(in, (const uint8_t *)"short", 5) == -EBADMSG);
    ND_ASSERT(nd_install_commit(in, 1, 5, 5) == -EBADMSG);
    check_many(s, 100, 10);
    nd_store_close(s);
    ND_ASSERT(nd_store_open(&cfg, &s) == 0 && nd_store_acquire_vshard(s, 0, 3) == -EINVAL); /* it belongs to group 0 */
    nd_store_close(s);
    set_format_version(dir.path, 1000);
    ND_ASSERT(nd_store_open(&cfg, &other) == -ENOTSUP);
    set_format_version(dir.path, 1);
    char file[96];
    snprintf(file, sizeof file, "%s/data.mdb", dir.path);
    FILE *f = fopen(file, "r+");
    for (int i = 0; f && i < 8192; i++)
        fputc('x', f);
    ND_ASSERT(f && fclose(f) == 0 && nd_store_open(&cfg, &other) == -EUCLEAN);
    scratch_remove(&dir);
}

int main(void)
{
    for (uint64_t i = 0; i < 12; i++)
        test_kill(300 + i * i * 100, 1 << 20);
    for (uint64_t i = 0; died_staging < 8 || died_merging < 8; i++) {
        ND_ASSERT(i < 300); /* it must hit both phases, some times */
        test_kill(700 + i % 30 * 200, 300);
    }
    test_clock_set_back();
    test_the_name_of_the_rows_file_is_synced();
    test_install_during_a_checkpoint();
    test_free_pages_go_back();
    test_full_disk();
    for (uint32_t megabytes = 1; megabytes < 5; megabytes++)
        test_full_disk_while_staging(megabytes);
    test_small_memory();
    test_large_reads_keep_to_the_limit();
    test_refusals();
    return 0;
}
