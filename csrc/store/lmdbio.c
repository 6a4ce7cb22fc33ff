/* lmdbio.c: see lmdbio.h. The environment: opening, transactions, growth, free pages.
 *
 * A map may only move while nobody reads through it. The loop's read transaction is reset between reads and a cut closes its
 * cursor between chunks, so that holding map_lock is enough; transactions themselves hold page numbers, not addresses.
 */
#define _GNU_SOURCE
#include "store/free_list.h"
#include "store/lmdb_impl.h"

#include <fcntl.h>
#include <limits.h>
#include <stdatomic.h>
#include <stdio.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/clock.h"
#include "store/file_usage.h"
#include "store/quarantine.h"
#include "store/write_check.h"

#define FORMAT_BYTES 52 /* u32 version, sip k0 k1, sip2 k0 k1, u64 opens, u64 indexed */
#define MAP_BYTES_MIN ((uint64_t)1 << 20)
#define READERS_MAX 190        /* LMDB's default, and one for each fetch thread */
#define PUNCH_STEP_NS 50000000 /* how long one step of punching holes keeps writers out */
#define GROW_TRIES 16
#define OPEN_PAGES 256 /* upper bound on the pages written when the store is opened */

/* Earlier versions may split a page larger than 4 KiB so that the new row fits neither half (ITS#9806). The transaction then fails
 * with MDB_PAGE_FULL whenever it is tried. */
#define LARGE_PAGES_VERSION (9 << 8 | 30)

static _Atomic int last_failure;

int nd_lmdb_record_error(int mdb_code, int code)
{
    last_failure = mdb_code;
    return code;
}

const char *nd_lmdb_failure(void)
{
    const int mdb_code = atomic_exchange(&last_failure, 0);
    return mdb_code ? mdb_strerror(mdb_code) : NULL;
}

int nd_lmdb_version(void)
{
    int major, minor, patch;
    mdb_version(&major, &minor, &patch);
    return major << 16 | minor << 8 | patch;
}

/* ---- open ---- */

static int format_write(nd_lmdb *io, MDB_txn *txn, uint64_t opens)
{
    uint8_t b[FORMAT_BYTES], *p = b, name = 'F';
    put_little_endian(&p, io->version, 4);
    put_little_endian(&p, io->sip.k0, 8);
    put_little_endian(&p, io->sip.k1, 8);
    put_little_endian(&p, io->sip2.k0, 8);
    put_little_endian(&p, io->sip2.k1, 8);
    put_little_endian(&p, opens, 8);
    put_little_endian(&p, 1, 8); /* versions without the index of expiry times write 0 */
    MDB_val key = {1, &name}, val = {sizeof b, b};
    return nd_lmdb_meta_put(io, txn, key, val);
}

int nd_lmdb_copy_hash_seeds(nd_lmdb *io, nd_wtx *w, const nd_lmdb *from)
{
    io->sip = from->sip;
    io->sip2 = from->sip2;
    return format_write(io, w->txn, 1);
}

static int generate_hash_seeds(nd_lmdb *io)
{
    uint64_t seed[4];
    if (getrandom(seed, sizeof seed, 0) != sizeof seed)
        return -EIO;
    io->sip = (nd_sip){seed[0], seed[1]};
    io->sip2 = (nd_sip){seed[2], seed[3]};
    return 0;
}

/* Discards the expiry index, which is stale because a version without it has used the store. */
static int discard_expiry_index(nd_lmdb *io, MDB_txn *txn)
{
    const int rc = errno_from_lmdb(mdb_drop(txn, io->expiry, 0));
    return rc < 0 ? rc : nd_lmdb_mark_all_unindexed(io, txn);
}

/* Takes the version and the seeds from the format row, and leaves *rest at its count of openings. The row's length says whether
 * it has a checksum, so that a damaged version is not taken for a newer one. */
static int format_read(nd_lmdb *io, const MDB_val *key, MDB_val *val, const uint8_t **rest)
{
    const bool has_sum = val->mv_size == FORMAT_BYTES + SUM_BYTES;
    *rest = val->mv_data;
    if (val->mv_size < 4 || (has_sum && nd_lmdb_meta_strip_checksum(key, val) < 0))
        return -EUCLEAN;
    io->version = (uint32_t)get_little_endian(rest, 4);
    if (io->version > FORMAT_VERSION)
        return -ENOTSUP;
    if (val->mv_size != FORMAT_BYTES || has_sum != (io->version >= FORMAT_SUMS))
        return -EUCLEAN;
    io->sums_from = has_sum ? 0 : SIZE_MAX;
    io->all_sums_from = io->version >= FORMAT_ALL_SUMS ? 0 : SIZE_MAX;
    io->sip.k0 = get_little_endian(rest, 8);
    io->sip.k1 = get_little_endian(rest, 8);
    io->sip2.k0 = get_little_endian(rest, 8);
    io->sip2.k1 = get_little_endian(rest, 8);
    return 0;
}

/* Read or create the format row and count this opening. The count makes every opening a synced write: LMDB's newest header
 * page may only be in the page cache when an earlier sync of it failed, and this transaction supersedes it before anything
 * relies on it. */
static int format_open(nd_lmdb *io, MDB_txn *txn)
{
    uint8_t name = 'F';
    MDB_val key = {1, &name}, val;
    uint64_t opens = 0;
    int rc = mdb_get(txn, io->meta, &key, &val);
    io->version = FORMAT_PLAIN;
    if (rc == MDB_NOTFOUND) {
        rc = mdb_txn_id(txn) == 1 ? generate_hash_seeds(io) : -EUCLEAN;
    } else if (rc == 0) {
        const uint8_t *p;
        if ((rc = format_read(io, &key, &val, &p)) < 0 || (rc = nd_lmdb_meta_verify(io, txn)) < 0)
            return rc;
        opens = get_little_endian(&p, 8);
        rc = get_little_endian(&p, 8) ? 0 : discard_expiry_index(io, txn);
    } else {
        rc = errno_from_lmdb(rc);
    }
    return rc < 0 ? rc : format_write(io, txn, opens + 1);
}

/* Raises the version in the format row, and keeps the rest. */
static int raise_format_version(nd_lmdb *io, MDB_txn *txn, uint32_t version)
{
    uint8_t b[FORMAT_BYTES], *p = b, name = 'F';
    MDB_val key = {1, &name}, val;
    int rc = nd_lmdb_meta_get(io, txn, key, &val);
    if (rc != 1 || val.mv_size != sizeof b)
        return rc < 0 ? rc : -EUCLEAN;
    memcpy(b, val.mv_data, sizeof b);
    put_little_endian(&p, version, 4);
    val = (MDB_val){sizeof b, b};
    return nd_lmdb_meta_put(io, txn, key, val);
}

static int read_next_slice_number(nd_lmdb *io, MDB_txn *txn)
{
    uint8_t name = 'N';
    MDB_val key = {1, &name}, val;
    const int rc = nd_lmdb_meta_get(io, txn, key, &val);
    io->slice_next = 1;
    if (rc <= 0 || val.mv_size != 4)
        return rc <= 0 ? rc : -EUCLEAN;
    const uint8_t *p = val.mv_data;
    io->slice_next = (uint32_t)get_little_endian(&p, 4);
    return 0;
}

/* Calls fn, which returns 0 or -errno, and turns a crash of LMDB inside it into ND_LMDB_BAD_TREE. */
static int call_with_fault_trap(int (*fn)(void *), void *arg)
{
    const int rc = nd_call_trapping_faults(fn, arg);
    return rc == MDB_CORRUPTED || rc == ND_MDB_FAULT ? ND_LMDB_BAD_TREE : rc;
}

typedef struct opening {
    nd_lmdb *io;
    MDB_txn *txn;
} opening;

static int table_open(MDB_txn *txn, const char *name, unsigned flags, MDB_dbi *dbi)
{
    int rc = mdb_dbi_open(txn, name, flags, dbi);
    if (rc == 0)
        rc = mdb_dbi_flags(txn, *dbi, &flags);
    return rc == MDB_NOTFOUND || (rc == 0 && flags) ? -EUCLEAN : errno_from_lmdb(rc);
}

static int detect_cursor_layout(nd_lmdb *io, MDB_txn *txn)
{
    MDB_cursor *cursor;
    MDB_val key;
    int rc = mdb_cursor_open(txn, io->meta, &cursor);
    if (rc != 0)
        return errno_from_lmdb(rc);
    rc = mdb_cursor_get(cursor, &key, NULL, MDB_FIRST);
    io->verifies_writes = rc == 0 && nd_write_check_knows_layout(cursor);
    mdb_cursor_close(cursor);
    return errno_from_lmdb(rc);
}

/* Opens the tables and reads the store's format. Tables are created only in a new environment, except for the expiry
 * index, which older stores lack. */
static int tables_prepare(void *arg)
{
    nd_lmdb *io = ((opening *)arg)->io;
    MDB_txn *txn = ((opening *)arg)->txn;
    MDB_stat tables;
    const unsigned flags = mdb_txn_id(txn) == 1 ? MDB_CREATE : 0;
    int rc = errno_from_lmdb(mdb_env_stat(io->env, &tables));
    if (rc == 0)
        rc = table_open(txn, "rows", flags, &io->rows);
    if (rc == 0)
        rc = table_open(txn, "meta", flags, &io->meta);
    if (rc == 0)
        rc = table_open(txn, "expiry", tables.ms_entries < 3 ? MDB_CREATE : 0, &io->expiry);
    if (rc == 0)
        rc = format_open(io, txn);
    if (rc == 0)
        rc = read_next_slice_number(io, txn);
    if (rc == 0)
        rc = detect_cursor_layout(io, txn);
    return rc < 0 ? rc : nd_lmdb_drop_pending_installs(io, txn);
}

static int verify_free_list(const nd_lmdb *io)
{
    MDB_txn *txn;
    nd_page_set pages;
    int rc = mdb_txn_begin(io->env, NULL, MDB_RDONLY, &txn);
    if (rc != 0)
        return errno_from_lmdb(rc);
    rc = nd_read_free_list(txn, SIZE_MAX, &pages);
    free(pages.bits);
    mdb_txn_abort(txn);
    return errno_from_lmdb(rc);
}

static int tables_open(nd_lmdb *io)
{
    opening o = {.io = io};
    int rc = verify_free_list(io);
    if (rc == 0)
        rc = errno_from_lmdb(mdb_txn_begin(io->env, NULL, 0, &o.txn));
    if (rc < 0)
        return rc;
    rc = call_with_fault_trap(tables_prepare, &o);
    if (rc < 0) {
        mdb_txn_abort(o.txn);
        return rc;
    }
    return errno_from_lmdb(nd_mdb_commit(o.txn));
}

static int map_grow(nd_lmdb *io, uint64_t bytes)
{
    pthread_mutex_lock(&io->growth_turn);
    pthread_rwlock_wrlock(&io->growth_lock); /* first, so that the loop thread can read while this waits for fetches */
    pthread_mutex_lock(&io->map_lock);
    int rc = errno_from_lmdb(mdb_env_set_mapsize(io->env, (bytes + 65535) & ~(uint64_t)65535));
    pthread_mutex_unlock(&io->map_lock);
    pthread_rwlock_unlock(&io->growth_lock);
    pthread_mutex_unlock(&io->growth_turn);
    if (rc == 0)
        io->map_bytes = (bytes + 65535) & ~(uint64_t)65535;
    return rc;
}

static int map_reserve(nd_lmdb *io, uint64_t bytes)
{
    MDB_envinfo info;
    int rc = errno_from_lmdb(mdb_env_info(io->env, &info));
    if (rc < 0)
        return rc;
    uint64_t need = ((uint64_t)info.me_last_pgno + 1) * io->page_bytes + bytes;
    if (!io->map_full && need <= io->map_bytes)
        return 0;
    rc = map_grow(io, 2 * (need > io->map_bytes ? need : io->map_bytes));
    io->map_full = io->map_full && rc < 0;
    return rc;
}

/* Syncs the directory. A checkpoint is durable only if the file names are, and LMDB syncs only the files. */
int nd_lmdb_sync_directory(const char *path)
{
    int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    int rc = fd < 0 || fsync(fd) != 0 ? -errno : 0;
    if (fd >= 0)
        close(fd);
    return rc;
}

static int env_open(void *arg)
{
    nd_lmdb *io = arg;
    const char *path = io->path;
    int dead;
    MDB_stat stat;
    MDB_envinfo info;
    int rc = mdb_env_create(&io->env);
    if (rc != 0) {
        io->env = NULL;
        return errno_from_lmdb(rc);
    }
    nd_trap_install(io->env);
    mdb_env_set_maxdbs(io->env, 3);
    mdb_env_set_maxreaders(io->env, READERS_MAX);
    mdb_env_set_mapsize(io->env, io->map_bytes);
    rc = mdb_env_open(io->env, path, MDB_NOTLS | MDB_NORDAHEAD, 0600);
    if (rc == 0)
        rc = mdb_reader_check(io->env, &dead);
    if (rc == 0)
        rc = mdb_env_stat(io->env, &stat);
    if (rc == 0)
        rc = mdb_env_info(io->env, &info);
    if (rc != 0)
        return errno_from_lmdb(rc);
    if (stat.ms_psize > ND_SMALL_PAGE_BYTES && nd_lmdb_version() < LARGE_PAGES_VERSION)
        return -EPROTO;
    io->page_bytes = stat.ms_psize;
    io->map_bytes = info.me_mapsize;
    /* The previous process may have filled the map completely. */
    int err = map_reserve(io, OPEN_PAGES * (uint64_t)io->page_bytes);
    if (err == 0)
        err = nd_lmdb_sync_directory(path);
    return err < 0 ? err : tables_open(io);
}

static int init_lmdb_handle(nd_lmdb *io, const char *path)
{
    *io = (nd_lmdb){.path = strdup(path), .sums_from = SIZE_MAX, .all_sums_from = SIZE_MAX};
    if (!io->path)
        return -ENOMEM;
    pthread_mutex_init(&io->map_lock, NULL);
    pthread_mutex_init(&io->write_lock, NULL);
    pthread_mutex_init(&io->growth_turn, NULL);
    pthread_rwlock_init(&io->growth_lock, NULL);
    return nd_damage_marks_load(io);
}

int nd_lmdb_open(nd_lmdb *io, const char *path, uint64_t map_bytes)
{
    int rc = init_lmdb_handle(io, path);
    io->map_bytes = (map_bytes < MAP_BYTES_MIN ? MAP_BYTES_MIN : map_bytes) & ~(uint64_t)65535;
    if (rc == 0)
        rc = as_store_corruption(call_with_fault_trap(env_open, io));
    if (rc == 0) {
        rc = errno_from_lmdb(mdb_txn_begin(io->env, NULL, MDB_RDONLY, &io->reader));
        if (rc == 0)
            mdb_txn_reset(io->reader);
    }
    if (rc < 0)
        nd_lmdb_close(io);
    return rc;
}

void nd_lmdb_close(nd_lmdb *io)
{
    if (io->reader)
        mdb_txn_abort(io->reader);
    if (io->env)
        mdb_env_close(io->env);
    pthread_mutex_destroy(&io->map_lock);
    pthread_mutex_destroy(&io->write_lock);
    if (io->path) { /* a private store has neither */
        pthread_mutex_destroy(&io->growth_turn);
        pthread_rwlock_destroy(&io->growth_lock);
    }
    free(io->path);
    *io = (nd_lmdb){0};
}

/* ---- a reader in another process ---- */

static int begin_foreign_read(nd_lmdb *io, MDB_txn **txn)
{
    int rc = mdb_txn_begin(io->env, NULL, MDB_RDONLY, txn);
    while (rc == MDB_MAP_RESIZED && (rc = mdb_env_set_mapsize(io->env, 0)) == 0) /* the writer has grown the map */
        rc = mdb_txn_begin(io->env, NULL, MDB_RDONLY, txn);
    return errno_from_lmdb(rc);
}

static int foreign_format_read(nd_lmdb *io, MDB_txn *txn, uint8_t name)
{
    MDB_val key = {1, &name}, val;
    const uint8_t *rest;
    return nd_mdb_get(txn, io->meta, &key, &val) == 0 ? format_read(io, &key, &val, &rest) : -EUCLEAN;
}

int nd_lmdb_foreign_read_begin(nd_lmdb *io, MDB_txn **txn)
{
    int rc = begin_foreign_read(io, txn);
    if (rc == 0 && (rc = foreign_format_read(io, *txn, 'F')) < 0) /* the writer may have raised the format version */
        mdb_txn_abort(*txn);
    return rc;
}

static int foreign_tables_open(nd_lmdb *io, MDB_txn *txn)
{
    int rc = mdb_txn_id(txn) == 0 ? -ENOENT : table_open(txn, "rows", 0, &io->rows);
    if (rc == 0)
        rc = table_open(txn, "meta", 0, &io->meta);
    if (rc == 0 && table_open(txn, "expiry", 0, &io->expiry) < 0)
        io->expiry = 0; /* an old store has no expiry index */
    return rc;
}

static int foreign_meta_read(nd_lmdb *io, MDB_txn *txn)
{
    int rc = foreign_format_read(io, txn, 'F');
    if (rc < 0 && io->salvaging && renew_read_txn(txn) == 0 && foreign_format_read(io, txn, 'F' | META_COPY) == 0)
        rc = 0;
    if (rc == 0 && !(io->salvaging && writes_checksums(io, txn)))
        rc = nd_lmdb_meta_verify(io, txn);
    return rc < 0 ? rc : read_next_slice_number(io, txn);
}

static int foreign_env_open(void *arg)
{
    nd_lmdb *io = arg;
    MDB_txn *txn;
    int rc = errno_from_lmdb(mdb_env_create(&io->env));
    if (rc < 0)
        return rc;
    nd_trap_install(io->env);
    mdb_env_set_maxdbs(io->env, 3);
    mdb_env_set_maxreaders(io->env, READERS_MAX);
    rc = errno_from_lmdb(
        mdb_env_open(io->env, io->path, MDB_RDONLY | MDB_NOTLS | (io->salvaging ? 0 : MDB_NORDAHEAD), 0600));
    if (rc == 0)
        rc = begin_foreign_read(io, &txn);
    if (rc == 0) {
        rc = foreign_tables_open(io, txn);
        mdb_txn_commit(txn); /* a commit keeps the table handles open */
    }
    if (rc == 0 && (rc = begin_foreign_read(io, &txn)) == 0) {
        rc = foreign_meta_read(io, txn);
        mdb_txn_abort(txn);
    }
    return rc;
}

int nd_lmdb_open_foreign(nd_lmdb *io, const char *path, bool salvaging)
{
    char name[PATH_MAX];
    struct stat file;
    snprintf(name, sizeof name, "%s/data.mdb", path);
    if (stat(name, &file) != 0)
        return -errno;
    if (file.st_size == 0)
        return -ENOENT;
    int rc = init_lmdb_handle(io, path);
    io->salvaging = salvaging;
    if (rc == 0)
        rc = as_store_corruption(call_with_fault_trap(foreign_env_open, io));
    if (rc < 0)
        nd_lmdb_close(io);
    return rc;
}

/* ---- reads ---- */

int nd_lmdb_read_begin(nd_lmdb *io)
{
    pthread_mutex_lock(&io->map_lock);
    int rc = errno_from_lmdb(mdb_txn_renew(io->reader));
    if (rc < 0)
        pthread_mutex_unlock(&io->map_lock);
    return rc;
}

void nd_lmdb_read_end(nd_lmdb *io)
{
    mdb_txn_reset(io->reader);
    pthread_mutex_unlock(&io->map_lock);
}

int nd_lmdb_snapshot(nd_lmdb *io, MDB_txn **txn)
{
    /* Beginning a transaction reads the newest header page through the map, which a writer may be resizing. */
    pthread_mutex_lock(&io->map_lock);
    int rc = errno_from_lmdb(mdb_txn_begin(io->env, NULL, MDB_RDONLY, txn));
    pthread_mutex_unlock(&io->map_lock);
    return rc;
}

static void lock_map_shared(nd_lmdb *io)
{
    pthread_mutex_lock(&io->growth_turn);
    pthread_rwlock_rdlock(&io->growth_lock);
    pthread_mutex_unlock(&io->growth_turn);
}

void nd_lmdb_yield_map_lock(nd_lmdb *io)
{
    pthread_rwlock_unlock(&io->growth_lock);
    lock_map_shared(io);
}

int nd_lmdb_shared_read_begin(nd_lmdb *io, MDB_txn **txn)
{
    lock_map_shared(io);
    int rc = errno_from_lmdb(mdb_txn_begin(io->env, NULL, MDB_RDONLY, txn));
    if (rc < 0)
        pthread_rwlock_unlock(&io->growth_lock);
    return rc;
}

void nd_lmdb_shared_read_end(nd_lmdb *io, MDB_txn *txn)
{
    mdb_txn_abort(txn);
    pthread_rwlock_unlock(&io->growth_lock);
}

/* ---- write transactions ---- */

int nd_lmdb_write_begin(nd_lmdb *io, uint64_t bytes, nd_wtx *w)
{
    *w = (nd_wtx){.bytes = bytes};
    int dead;
    pthread_mutex_lock(&io->write_lock);
    int rc = map_reserve(io, bytes);
    if (rc == 0) /* a killed backup would otherwise pin its snapshot's pages for ever */
        rc = errno_from_lmdb(mdb_reader_check(io->env, &dead));
    if (rc == 0)
        rc = errno_from_lmdb(mdb_txn_begin(io->env, NULL, 0, &w->txn));
    if (rc == 0)
        rc = as_store_corruption(errno_from_lmdb(nd_mdb_cursor_open(w->txn, io->rows, &w->rows)));
    if (rc == 0)
        w->before = nd_table_view_of(w->txn, "rows");
    if (rc < 0) {
        if (w->txn)
            mdb_txn_abort(w->txn);
        pthread_mutex_unlock(&io->write_lock);
    }
    return rc;
}

int nd_lmdb_defer_syncs(nd_lmdb *io, bool late)
{
    int rc = mdb_env_set_flags(io->env, MDB_NOSYNC, late);
    return errno_from_lmdb(rc == 0 && !late ? mdb_env_sync(io->env, 1) : rc);
}

uint64_t nd_lmdb_disk_bytes(const nd_lmdb *io)
{
    struct statvfs fs;
    return statvfs(io->path, &fs) == 0 ? (uint64_t)fs.f_bavail * fs.f_frsize : UINT64_MAX;
}

static bool is_free_space_below(const nd_lmdb *io, uint64_t bytes) { return nd_lmdb_disk_bytes(io) < bytes; }

/* Frees the pages after the last committed one. A transaction that ran out of space left them, and the log needs it. */
static void punch_uncommitted_tail(const nd_lmdb *io)
{
    MDB_envinfo info;
    struct stat file;
    int fd;
    if (mdb_env_info(io->env, &info) != 0 || mdb_env_get_fd(io->env, &fd) != 0 || fstat(fd, &file) != 0)
        return;
    off_t end = (off_t)((info.me_last_pgno + 1) * io->page_bytes);
    if (end < file.st_size) /* without hole punching, the next transaction reuses these pages */
        (void)fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, end, file.st_size - end);
}

/* Commits through a descriptor with O_DSYNC in place of LMDB's own, so that each write ends before the next begins, and
 * reports its own error. LMDB seeks before it writes, so the descriptor must not change during the commit. */
static int commit_paced(const nd_lmdb *io, MDB_txn *txn)
{
    char name[32];
    int fd = -1;
    (void)mdb_env_get_fd(io->env, &fd);
    snprintf(name, sizeof name, "/proc/self/fd/%d", fd);
    const int plain = fcntl(fd, F_DUPFD_CLOEXEC, 0), synced = open(name, O_RDWR | O_DSYNC | O_CLOEXEC);
    const bool swapped = plain >= 0 && synced >= 0 && dup3(synced, fd, O_CLOEXEC) == fd;
    const int rc = nd_mdb_commit(txn);
    if (swapped) /* if this fails, later commits are only slower */
        (void)dup3(plain, fd, O_CLOEXEC);
    if (plain >= 0)
        close(plain);
    if (synced >= 0)
        close(synced);
    return rc;
}

/* A commit reads only LMDB's own tables, so damage there belongs to no vShard. */
static int commit_write_txn(nd_lmdb *io, const nd_wtx *w)
{
    const int rc = errno_from_lmdb(w->paced ? commit_paced(io, w->txn) : nd_mdb_commit(w->txn));
    io->commits += rc == 0;
    if (nd_lmdb_is_damage(rc))
        nd_quarantine_vshard(io, ND_MARK_FILE);
    return as_store_corruption(rc);
}

int nd_lmdb_write_end(nd_lmdb *io, nd_wtx *w, int rc)
{
    mdb_cursor_close(w->rows);
    if (rc == 0 && w->version > io->version)
        rc = raise_format_version(io, w->txn, w->version);
    if (rc < 0)
        mdb_txn_abort(w->txn);
    else
        rc = commit_write_txn(io, w);
    if (rc == 0 && w->version > io->version)
        io->version = w->version;
    if (io->version < FORMAT_SUMS) /* a transaction that was to raise the format has failed */
        io->sums_from = SIZE_MAX;
    if (io->version < FORMAT_ALL_SUMS)
        io->all_sums_from = SIZE_MAX;
    io->map_full = rc == -EOVERFLOW;
    /* LMDB turns a short write into EIO, which is what a disk that fills up gives it. Nothing committed refers to the pages of a
     * transaction that failed before its header page, so that trying again later writes them all anew. */
    if (rc == -EIO && is_free_space_below(io, w->bytes))
        rc = -ENOSPC;
    if (rc == -ENOSPC)
        punch_uncommitted_tail(io);
    pthread_mutex_unlock(&io->write_lock);
    return rc;
}

int nd_lmdb_write(nd_lmdb *io, uint64_t bytes, int (*fn)(nd_lmdb *, nd_wtx *, void *), void *ctx)
{
    int rc = -EOVERFLOW;
    for (int tries = 0; rc == -EOVERFLOW && tries < GROW_TRIES; tries++) {
        nd_wtx w;
        rc = nd_lmdb_write_begin(io, bytes, &w);
        if (rc < 0)
            return rc;
        rc = nd_lmdb_write_end(io, &w, fn(io, &w, ctx));
    }
    return rc;
}

/* ---- checksums ---- */

static int require_checksums_txn(nd_lmdb *io, nd_wtx *w, void *unused)
{
    (void)unused;
    io->all_sums_from = mdb_txn_id(w->txn);
    w->version = FORMAT_ALL_SUMS;
    return 0;
}

static int enable_checksums_txn(nd_lmdb *io, nd_wtx *w, void *unused)
{
    MDB_stat rows;
    if (io->version >= FORMAT_SUMS)
        return 0;
    io->sums_from = mdb_txn_id(w->txn);
    w->version = FORMAT_SUMS;
    if (mdb_stat(w->txn, io->rows, &rows) == 0 && rows.ms_entries == 0)
        require_checksums_txn(io, w, unused);
    return nd_lmdb_meta_add_sums(io, w->txn);
}

int nd_lmdb_use_checksums(nd_lmdb *io)
{
    return io->sums_from != SIZE_MAX
               ? 0
               : nd_lmdb_write(io, OPEN_PAGES * (uint64_t)io->page_bytes, enable_checksums_txn, NULL);
}

int nd_lmdb_require_checksums(nd_lmdb *io)
{
    ND_ASSERT(io->sums_from != SIZE_MAX);
    return nd_lmdb_write(io, OPEN_PAGES * (uint64_t)io->page_bytes, require_checksums_txn, NULL);
}

/* ---- free pages: LMDB uses them again, but never makes its file shorter ---- */

typedef struct punching {
    nd_lmdb *io;
    uint64_t free_bytes, ns; /* it stops when the disk has so much free, or after so long */
    uint64_t page;           /* where it goes on; 0 once it has ended */
    nd_page_set set;
} punching;

/* Even a small hole may take 1 ms, so each is as long as possible, and none is punched twice. */
static int punch_holes(punching *p)
{
    const uint64_t began_ns = nd_clock_ns(CLOCK_MONOTONIC);
    int fd, rc = errno_from_lmdb(mdb_env_get_fd(p->io->env, &fd));
    size_t first = p->page;
    p->page = 0;
    for (size_t end; rc == 0 && !p->page && first < p->set.pages; first = end + 1) {
        for (end = first; nd_page_set_has(&p->set, end);)
            end++;
        if (end == first)
            continue;
        if (!is_free_space_below(p->io, p->free_bytes))
            break;
        const off_t off = (off_t)(first * p->io->page_bytes), len = (off_t)((end - first) * p->io->page_bytes);
        if (lseek(fd, off, SEEK_DATA) < off + len)
            rc = fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, off, len) == 0 ? 0 : -errno;
        if (rc == 0 && nd_clock_ns(CLOCK_MONOTONIC) - began_ns > p->ns)
            p->page = end;
    }
    return rc == -EOPNOTSUPP ? 0 : rc;
}

/* Lowers *oldest to the transaction id at the end of a line of mdb_reader_list. An idle reader has none. */
static int track_oldest_reader(const char *line, void *oldest)
{
    const char *word = strrchr(line, ' ');
    size_t txn = word ? strtoull(word, NULL, 10) : 0;
    if (txn != 0 && txn < *(size_t *)oldest)
        *(size_t *)oldest = txn;
    return 0;
}

/* Punches holes for the free pages that LMDB could overwrite in its next transaction: those freed before the last
 * transaction and before the oldest open reader. It does nothing if memory is short. The caller holds write_lock, so
 * that no page is reused meanwhile. */
static int free_pages_punch(punching *p)
{
    MDB_txn *txn;
    int rc = nd_lmdb_snapshot(p->io, &txn);
    if (rc < 0)
        return rc;
    size_t oldest = mdb_txn_id(txn);
    mdb_reader_list(p->io->env, track_oldest_reader, &oldest);
    rc = nd_quarantine_if_damaged(p->io, ND_MARK_FILE, errno_from_lmdb(nd_read_free_list(txn, oldest, &p->set)));
    mdb_txn_abort(txn);
    if (rc == 0)
        rc = punch_holes(p);
    free(p->set.bits);
    if (rc == -ENOMEM)
        p->page = 0;
    return rc == -ENOMEM ? 0 : rc;
}

static int write_nothing_new(nd_lmdb *io, nd_wtx *w, void *unused)
{
    (void)unused;
    return nd_lmdb_save_next_slice_number(io, w, 0);
}

static int run_punching(punching *p)
{
    /* An empty transaction makes the most recently freed pages eligible. */
    int rc = p->page ? 0 : nd_lmdb_write(p->io, OPEN_PAGES * (uint64_t)p->io->page_bytes, write_nothing_new, NULL);
    if (rc < 0 && rc != -ENOSPC)
        return rc;
    pthread_mutex_lock(&p->io->write_lock);
    rc = free_pages_punch(p);
    pthread_mutex_unlock(&p->io->write_lock);
    return rc;
}

int nd_lmdb_release_free_pages(nd_lmdb *io, uint64_t floor_bytes)
{
    if (!is_free_space_below(io, 2 * floor_bytes)) /* waiting for the floor itself would let writes be refused first */
        return 0;
    return run_punching(&(punching){.io = io, .free_bytes = 4 * floor_bytes, .ns = UINT64_MAX});
}

int nd_lmdb_punch_step(nd_lmdb *io, uint64_t *page)
{
    punching p = {.io = io, .free_bytes = UINT64_MAX, .ns = PUNCH_STEP_NS, .page = *page};
    const int rc = run_punching(&p);
    *page = p.page;
    return rc < 0 ? rc : p.page != 0;
}

bool nd_lmdb_file_usage(nd_lmdb *io, uint64_t *used, uint64_t *allocated)
{
    MDB_txn *txn;
    if (nd_lmdb_shared_read_begin(io, &txn) < 0)
        return false;
    const nd_table_view meta = nd_table_view_of(txn, "meta");
    *used = (meta.pages + nd_table_view_of(txn, "rows").pages + nd_table_view_of(txn, "expiry").pages) * io->page_bytes;
    nd_lmdb_shared_read_end(io, txn);
    const int64_t bytes = meta.map ? nd_file_allocated_bytes(meta.fd) : -1;
    *allocated = (uint64_t)bytes;
    return bytes >= 0;
}

bool nd_lmdb_has_old_reader(nd_lmdb *io)
{
    MDB_txn *txn;
    if (nd_lmdb_shared_read_begin(io, &txn) < 0)
        return false;
    const size_t newest = mdb_txn_id(txn);
    size_t oldest = newest;
    mdb_reader_list(io->env, track_oldest_reader, &oldest);
    nd_lmdb_shared_read_end(io, txn);
    return oldest < newest;
}
