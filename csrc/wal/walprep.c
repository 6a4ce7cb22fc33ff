/* walprep.c: see walprep.h. */
#define _GNU_SOURCE
#include "wal/walprep.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <time.h>
#include <unistd.h>

#include "base/background.h"
#include "base/clock.h"
#include "wal/fill_pace.h"

#define CHUNK_BYTES (256 * 1024)
#define HURRIED_BYTES (2 * 1024 * 1024) /* in one write; with less in flight than the appends have, they outrun it */
#define PAUSE_NS 1000000                /* between chunks: the foreground's syncs come first */
#define RETRY_NS 50000000               /* retry interval while the disk is full */
#define SMALL_BYTES (8u * 1024 * 1024)  /* size of a hurried segment, in addition to the waiting append */
#define SLOW_US 10000000                /* how long one slow write of zeros paces the others */
#define PACE_NS 10000000
#define PACE_PAUSES_MAX 100 /* so that a segment also gets ready under a light load */
#define NAME_BYTES 40

struct nd_walprep {
    nd_walprep_cfg cfg;
    pthread_t thread;
    pthread_mutex_t mutex;
    pthread_cond_t wake;
    nd_background_job turns;
    _Atomic uint64_t log_used, log_size; /* of the current segment; 0 before the first append */
    /* under mutex */
    bool stop, hurry, wanted;
    bool replaces; /* the wanted segment exists, but is too small */
    nd_wal_segment want;
    uint64_t waiting; /* bytes of the append that waits for it, 0 = none */
    int fd;           /* the prepared segment, if >= 0 */
    uint64_t made;    /* bytes of that segment */
    int error;
    uint64_t drop_before, oldest;
    uint32_t spares_max;
    /* private to the thread */
    uint32_t spares;
    uint64_t slow_until_us;   /* the disk counts as slow until then */
    uint64_t write_bytes_max; /* while the disk is slow */
    uint64_t paced_used;      /* log_used when zeros were last paced */
    bool is_log_idle;         /* it did not grow during the last wait */
};

static void segment_name(char *name, uint64_t number)
{
    snprintf(name, NAME_BYTES, "wal-%016llu", (unsigned long long)number);
}
static void spare_name(char *name, uint32_t i) { snprintf(name, NAME_BYTES, "spare-%u", i); }

/* Sleeps unless hurried or stopped: the thread's only way to wait. */
static bool pause_until(nd_walprep *p, long ns)
{
    struct timespec until;
    clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_nsec += ns;
    until.tv_sec += until.tv_nsec / 1000000000;
    until.tv_nsec %= 1000000000;
    pthread_mutex_lock(&p->mutex);
    while (!p->stop && !p->hurry)
        if (pthread_cond_timedwait(&p->wake, &p->mutex, &until) == ETIMEDOUT)
            break;
    bool go_on = !p->stop;
    pthread_mutex_unlock(&p->mutex);
    return go_on;
}

static int write_all(int fd, const uint8_t *buf, size_t len, off_t off)
{
    while (len > 0) {
        ssize_t n = pwrite(fd, buf, len, off);
        if (n < 0 && errno == EINTR)
            continue;
        if (n <= 0)
            return n < 0 ? -errno : -EIO;
        buf += n;
        len -= (size_t)n;
        off += n;
    }
    return 0;
}

static uint64_t expedited_segment_size(uint64_t waiting)
{
    return (ND_WAL_SEGMENT_HEADER_BYTES + waiting + SMALL_BYTES) & ~(uint64_t)4095;
}

/* Returns the segment size that a waiting append needs, or UINT64_MAX if none waits. */
static uint64_t awaited_segment_size(nd_walprep *p)
{
    pthread_mutex_lock(&p->mutex);
    uint64_t bytes = p->waiting != 0 ? expedited_segment_size(p->waiting) : UINT64_MAX;
    pthread_mutex_unlock(&p->mutex);
    return bytes;
}

static int write_zeros(nd_walprep *p, int fd, const uint8_t *zeros, uint64_t off, uint64_t end, uint64_t chunk)
{
    const uint32_t turn = p != NULL ? nd_background_begin_job_turn(&p->turns) : 0;
    int rc = 0;
    for (; rc == 0 && off < end; off += chunk) {
        const uint64_t n = end - off < chunk ? end - off : chunk, began_us = nd_clock_us();
        rc = write_all(fd, zeros, n, (off_t)off);
        const uint64_t took_us = nd_clock_us() - began_us;
        if (p != NULL && fill_write_is_slow(n, took_us, began_us < p->slow_until_us))
            p->slow_until_us = began_us + SLOW_US;
        if (p != NULL)
            p->write_bytes_max = fill_write_bytes_max(n, took_us);
        if (rc == 0 && p != NULL && !pause_until(p, turn != 0 ? 0 : PAUSE_NS))
            rc = -ECANCELED;
    }
    nd_background_end_turn(turn);
    return rc;
}

static bool has_other_jobs(nd_walprep *p)
{
    pthread_mutex_lock(&p->mutex);
    const bool has = p->oldest < p->drop_before || p->spares > p->spares_max;
    pthread_mutex_unlock(&p->mutex);
    return has;
}

/* Waits until more zeros are due on a slow disk, and returns how many. */
static uint64_t wait_for_paced_step(nd_walprep *p, uint64_t filled, uint64_t bytes)
{
    for (int pauses = 0; awaited_segment_size(p) == UINT64_MAX; pauses++) {
        const uint64_t used = p->log_used, appended = used < p->paced_used ? used : used - p->paced_used;
        const uint64_t due = used ? fill_bytes_due(filled, bytes, used, p->log_size, appended) : 0;
        p->is_log_idle = !appended && (p->is_log_idle || !used || pauses == PACE_PAUSES_MAX);
        if (due || p->is_log_idle || pauses == PACE_PAUSES_MAX || has_other_jobs(p) || !pause_until(p, PACE_NS)) {
            p->paced_used = used;
            return !due ? FILL_STEP_BYTES : due < HURRIED_BYTES ? due : HURRIED_BYTES;
        }
    }
    return HURRIED_BYTES;
}

/* Fills the file with zeros, so that a later sync has no block to allocate and no extent to convert. Does not pause if
 * p is NULL. If an append is waiting, the file ends early, at *bytes_made. On a slow disk even that would take seconds,
 * so the rest is then only allocated. */
static int zero_fill(nd_walprep *p, int fd, const uint8_t *zeros, uint64_t *bytes_made)
{
    const uint64_t bytes = *bytes_made;
    const bool is_allocated = fallocate(fd, 0, 0, (off_t)bytes) == 0;
    if (!is_allocated && errno != EOPNOTSUPP && errno != ENOSYS)
        return -errno;
    for (uint64_t off = 0, n; off < bytes; off += n) {
        uint64_t step = ND_BACKGROUND_TURN_BYTES, chunk = CHUNK_BYTES;
        if (p != NULL && nd_clock_us() < p->slow_until_us) {
            step = wait_for_paced_step(p, off, bytes);
            step = chunk = step < p->write_bytes_max ? step : p->write_bytes_max;
        } else if (p != NULL) {
            p->paced_used = p->log_used;
            if (p->turns.urgent)
                step = chunk = HURRIED_BYTES;
        }
        n = bytes - off < step ? bytes - off : step;
        int rc = write_zeros(p, fd, zeros, off, off + n, chunk);
        if (rc < 0)
            return rc;
        const uint64_t awaited = p != NULL && off + n < bytes ? awaited_segment_size(p) : UINT64_MAX;
        if (awaited != UINT64_MAX && (off + n >= awaited || (is_allocated && nd_clock_us() < p->slow_until_us))) {
            *bytes_made = off + n > awaited ? off + n : awaited < bytes ? awaited : bytes;
            return ftruncate(fd, (off_t)*bytes_made) != 0 ? -errno : 0;
        }
    }
    return 0;
}

/* O_DIRECT keeps the zeros from pushing other data out of the page cache; some filesystems refuse it. */
static int create_file_for_direct_io(int dirfd, const char *name)
{
    int flags = O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC;
    int fd = openat(dirfd, name, flags | O_DIRECT, 0640);
    if (fd < 0 && errno == EINVAL)
        fd = openat(dirfd, name, flags, 0640);
    return fd < 0 ? -errno : fd;
}

/* Writes and syncs the segment file `name`. A `fresh` file is filled with zeros, which may reduce seg->bytes. */
static int write_file(nd_walprep *p, int dirfd, const char *name, bool fresh, nd_wal_segment *seg)
{
    uint8_t *zeros = mmap(NULL, HURRIED_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (zeros == MAP_FAILED)
        return -ENOMEM;
    int fd = fresh ? create_file_for_direct_io(dirfd, name) : openat(dirfd, name, O_RDWR | O_CLOEXEC);
    int rc = fd < 0 ? (fresh ? fd : -errno) : 0;
    if (rc == 0 && fresh)
        rc = zero_fill(p, fd, zeros, &seg->bytes);
    if (rc == 0) {
        nd_wal_segment_encode(zeros, seg);
        rc = write_all(fd, zeros, ND_WAL_SEGMENT_HEADER_BYTES, 0);
    }
    if (rc == 0 && fsync(fd) != 0)
        rc = -errno;
    if (fd >= 0)
        close(fd);
    munmap(zeros, HURRIED_BYTES);
    return rc;
}

int nd_walprep_open_segment(int dirfd, uint64_t number, int open_flags)
{
    char name[NAME_BYTES];
    segment_name(name, number);
    int fd = openat(dirfd, name, open_flags | O_CLOEXEC);
    if (fd < 0 || flock(fd, LOCK_EX) == 0)
        return fd < 0 ? -errno : fd;
    int rc = -errno;
    close(fd);
    return rc;
}

int nd_walprep_open_cached(int dirfd, uint64_t number)
{
    char name[NAME_BYTES];
    segment_name(name, number);
    int fd = openat(dirfd, name, O_WRONLY | O_CLOEXEC);
    if (fd < 0 || fcntl(fd, F_OFD_SETLK, &(struct flock){.l_type = F_WRLCK}) == 0)
        return fd < 0 ? -errno : fd;
    int rc = -errno;
    close(fd);
    return rc;
}

/* Renames without replacing an existing file. OpenZFS before 2.2, GlusterFS and others lack RENAME_NOREPLACE. There we
 * check first, and the directory's lock keeps others from creating the name in between. */
static int rename_no_replace(int dirfd, const char *from, const char *to)
{
    struct stat st;
    if (renameat2(dirfd, from, dirfd, to, RENAME_NOREPLACE) == 0)
        return 0;
    if (errno != EINVAL && errno != ENOSYS && errno != EOPNOTSUPP)
        return -errno;
    if (fstatat(dirfd, to, &st, AT_SYMLINK_NOFOLLOW) == 0)
        return -EEXIST;
    return errno != ENOENT || renameat(dirfd, from, dirfd, to) != 0 ? -errno : 0;
}

static int create_segment_from(nd_walprep *p, int dirfd, const char *from, bool fresh, nd_wal_segment *seg,
                               int open_flags)
{
    char name[NAME_BYTES];
    segment_name(name, seg->number);
    int rc = write_file(p, dirfd, from, fresh, seg);
    if (rc == 0)
        rc = rename_no_replace(dirfd, from, name);
    if (rc < 0) {
        unlinkat(dirfd, from, 0);
        return rc;
    }
    return fsync(dirfd) != 0 ? -errno : nd_walprep_open_segment(dirfd, seg->number, open_flags);
}

int nd_walprep_create_segment(int dirfd, const nd_wal_segment *seg, int open_flags)
{
    nd_wal_segment whole = *seg;
    return create_segment_from(NULL, dirfd, "next.tmp", true, &whole, open_flags);
}

/* Without this check, each attempt at a file that cannot fit would briefly fill the disk. */
static bool has_disk_space(const nd_walprep *p, uint64_t bytes)
{
    struct statvfs fs;
    return fstatvfs(p->cfg.dirfd, &fs) != 0 || (uint64_t)fs.f_bavail * fs.f_frsize >= bytes;
}

static int create_requested_segment(nd_walprep *p, nd_wal_segment *seg, bool waiting)
{
    if (p->spares > 0) {
        char spare[NAME_BYTES];
        seg->bytes = p->cfg.spare_bytes;
        spare_name(spare, --p->spares);
        return create_segment_from(p, p->cfg.dirfd, spare, false, seg, p->cfg.open_flags);
    }
    if (!has_disk_space(p, seg->bytes + (waiting ? 0 : p->cfg.keep_free)))
        return -ENOSPC;
    return create_segment_from(p, p->cfg.dirfd, "next.tmp", true, seg, p->cfg.open_flags);
}

/* While the directory "kept" exists and the disk has room, a segment moves there for mirrors and the archive to read. */
static bool retain_for_mirrors(const nd_walprep *p, const char *name)
{
    char kept[NAME_BYTES + 8];
    snprintf(kept, sizeof kept, "kept/%s", name);
    return has_disk_space(p, 4 * p->cfg.keep_free) && renameat(p->cfg.dirfd, name, p->cfg.dirfd, kept) == 0;
}

static int retire_segment(nd_walprep *p, uint64_t number, uint32_t spares_max)
{
    char name[NAME_BYTES], spare[NAME_BYTES];
    struct stat st;
    int dirfd = p->cfg.dirfd;
    segment_name(name, number);
    if (retain_for_mirrors(p, name))
        return fsync(dirfd) != 0 ? -errno : 0;
    spare_name(spare, p->spares);
    bool keep = p->spares < spares_max && fstatat(dirfd, name, &st, AT_SYMLINK_NOFOLLOW) == 0 &&
                (uint64_t)st.st_size == p->cfg.spare_bytes;
    int rc = keep ? renameat(dirfd, name, dirfd, spare) : unlinkat(dirfd, name, 0);
    if (rc != 0 && errno != ENOENT)
        return -errno;
    if (fsync(dirfd) != 0)
        return -errno;
    p->spares += keep;
    return 0;
}

/* ---- the thread ---- */

static void publish_result(nd_walprep *p, int fd, uint64_t bytes)
{
    uint64_t one = 1;
    pthread_mutex_lock(&p->mutex);
    p->wanted = false;
    p->hurry = false;
    p->waiting = 0;
    p->made = bytes;
    if (fd >= 0)
        p->fd = fd;
    else
        p->error = fd;
    pthread_mutex_unlock(&p->mutex);
    if (write(p->cfg.eventfd, &one, sizeof(one)) != sizeof(one))
        ND_ASSERT(errno == EAGAIN);
}

static void run_prepare_segment_job(nd_walprep *p, const nd_wal_segment *want, uint64_t waiting, bool replaces)
{
    nd_wal_segment seg = *want;
    char name[NAME_BYTES];
    segment_name(name, seg.number);
    if (replaces)
        unlinkat(p->cfg.dirfd, name, 0); /* if this fails, so does the creation */
    int fd = create_requested_segment(p, &seg, waiting != 0);
    uint64_t small = expedited_segment_size(waiting);
    if (fd == -ENOSPC && waiting != 0 && small < seg.bytes) {
        seg.bytes = small;
        fd = create_requested_segment(p, &seg, true);
    }
    if (fd == -ENOSPC || fd == -EDQUOT) {
        pthread_mutex_lock(&p->mutex);
        p->hurry = false; /* otherwise the pause would end at once */
        pthread_mutex_unlock(&p->mutex);
        pause_until(p, RETRY_NS);
    } else if (fd != -ECANCELED) {
        publish_result(p, fd, seg.bytes);
    }
}

static void run_retire_segment_job(nd_walprep *p, uint64_t number, uint32_t spares_max)
{
    int rc = retire_segment(p, number, spares_max);
    pthread_mutex_lock(&p->mutex);
    p->oldest = number + 1;
    pthread_mutex_unlock(&p->mutex);
    if (rc < 0)
        publish_result(p, rc, 0);
}

static void work_remove_spare(nd_walprep *p)
{
    char spare[NAME_BYTES];
    spare_name(spare, --p->spares);
    if (unlinkat(p->cfg.dirfd, spare, 0) != 0 && errno != ENOENT)
        publish_result(p, -errno, 0);
}

/* Runs at the event loop's priority. Its pauses already yield the CPU, and on a busy machine a lower priority would
 * make an append wait many seconds for its segment. */
static void *prep_main(void *arg)
{
    nd_walprep *p = arg;
    pthread_mutex_lock(&p->mutex);
    while (!p->stop) {
        bool wanted = p->wanted && p->error == 0, retire = p->oldest < p->drop_before && p->error == 0;
        nd_wal_segment seg = p->want;
        const bool replaces = p->replaces;
        uint64_t oldest = p->oldest, waiting = p->waiting;
        uint32_t spares_max = p->spares_max;
        if (!wanted && !retire && (p->spares <= spares_max || p->error != 0)) {
            pthread_cond_wait(&p->wake, &p->mutex);
            continue;
        }
        pthread_mutex_unlock(&p->mutex);
        if (retire) /* first: it frees the room that a new segment may need */
            run_retire_segment_job(p, oldest, spares_max);
        else if (wanted) /* reuses a spare file if there is one, which needs no space */
            run_prepare_segment_job(p, &seg, waiting, replaces);
        else
            work_remove_spare(p);
        pthread_mutex_lock(&p->mutex);
    }
    pthread_mutex_unlock(&p->mutex);
    return NULL;
}

/* ---- calls ---- */

/* Counts the files spare-0, spare-1, … of the right size that the previous process left. */
static uint32_t count_spare_files(const nd_walprep_cfg *cfg)
{
    char name[NAME_BYTES];
    struct stat st;
    uint32_t n = 0;
    for (; n < cfg->spares_max; n++) {
        spare_name(name, n);
        if (fstatat(cfg->dirfd, name, &st, AT_SYMLINK_NOFOLLOW) != 0 || (uint64_t)st.st_size != cfg->spare_bytes)
            break;
    }
    return n;
}

int nd_walprep_open(const nd_walprep_cfg *cfg, nd_walprep **out)
{
    pthread_condattr_t attr;
    sigset_t all, old;
    nd_walprep *p = calloc(1, sizeof(*p));
    if (p == NULL)
        return -ENOMEM;
    p->cfg = *cfg;
    p->fd = -1;
    p->oldest = cfg->oldest;
    p->spares_max = cfg->spares_max;
    p->spares = count_spare_files(cfg);
    pthread_mutex_init(&p->mutex, NULL);
    pthread_condattr_init(&attr);
    pthread_condattr_setclock(&attr, CLOCK_MONOTONIC);
    pthread_cond_init(&p->wake, &attr);
    pthread_condattr_destroy(&attr);
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &old); /* only the loop thread handles signals */
    int rc = pthread_create(&p->thread, NULL, prep_main, p);
    pthread_sigmask(SIG_SETMASK, &old, NULL);
    if (rc != 0) {
        free(p);
        return -rc;
    }
    *out = p;
    return 0;
}

void nd_walprep_close(nd_walprep *p)
{
    pthread_mutex_lock(&p->mutex);
    p->stop = true;
    p->turns.urgent = true;
    pthread_cond_signal(&p->wake);
    pthread_mutex_unlock(&p->mutex);
    pthread_join(p->thread, NULL);
    if (p->fd >= 0)
        close(p->fd);
    pthread_cond_destroy(&p->wake);
    pthread_mutex_destroy(&p->mutex);
    free(p);
}

void nd_walprep_request_segment(nd_walprep *p, const nd_wal_segment *seg)
{
    pthread_mutex_lock(&p->mutex);
    ND_ASSERT(!p->wanted && p->fd < 0);
    p->want = *seg;
    p->replaces = false;
    p->turns.urgent = false;
    p->wanted = true;
    pthread_cond_signal(&p->wake);
    pthread_mutex_unlock(&p->mutex);
}

void nd_walprep_on_append(nd_walprep *p, uint64_t used, uint64_t size)
{
    p->log_size = size;
    p->log_used = used;
    if (used > size / 2)
        p->turns.urgent = true;
}

int nd_walprep_take_segment(nd_walprep *p, uint64_t append_bytes, int *fd, uint64_t *bytes)
{
    pthread_mutex_lock(&p->mutex);
    if (p->fd >= 0 && p->made < ND_WAL_SEGMENT_HEADER_BYTES + append_bytes) {
        const uint64_t needed = expedited_segment_size(append_bytes);
        close(p->fd);
        p->fd = -1;
        p->wanted = p->replaces = true;
        *bytes = p->want.bytes = needed < p->cfg.spare_bytes ? needed : p->cfg.spare_bytes;
    }
    if (p->wanted && p->waiting == 0) {
        p->turns.urgent = true;
        p->hurry = true;
        p->waiting = append_bytes;
        pthread_cond_signal(&p->wake);
    }
    int rc = p->error != 0 ? p->error : p->fd >= 0;
    if (rc == 1) {
        *fd = p->fd;
        *bytes = p->made;
        p->fd = -1;
    }
    pthread_mutex_unlock(&p->mutex);
    return rc;
}

void nd_walprep_drop_before(nd_walprep *p, uint64_t number)
{
    pthread_mutex_lock(&p->mutex);
    if (number > p->drop_before)
        p->drop_before = number;
    pthread_cond_signal(&p->wake);
    pthread_mutex_unlock(&p->mutex);
}

void nd_walprep_set_spares_max(nd_walprep *p, uint32_t spares_max)
{
    pthread_mutex_lock(&p->mutex);
    p->spares_max = spares_max;
    pthread_cond_signal(&p->wake);
    pthread_mutex_unlock(&p->mutex);
}

uint64_t nd_walprep_oldest_segment(nd_walprep *p)
{
    pthread_mutex_lock(&p->mutex);
    uint64_t oldest = p->oldest;
    pthread_mutex_unlock(&p->mutex);
    return oldest;
}
