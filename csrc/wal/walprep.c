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

#define CHUNK_BYTES (256 * 1024)
#define PAUSE_NS 1000000               /* between chunks: the foreground's syncs come first */
#define RETRY_NS 50000000              /* disk full: look again */
#define SMALL_BYTES (8u * 1024 * 1024) /* of a segment that an append waits for, and the append's */
#define NAME_BYTES 40

struct nd_walprep {
    nd_walprep_cfg cfg;
    pthread_t thread;
    pthread_mutex_t mutex;
    pthread_cond_t wake;
    /* under mutex */
    bool stop, hurry, wanted;
    nd_wal_segment want;
    uint64_t waiting; /* bytes of the append that waits for it, 0 = none */
    int fd;           /* ready: >= 0 */
    uint64_t made;    /* bytes of that segment */
    int error;
    uint64_t drop_before, oldest;
    uint32_t spares_max;
    /* the thread's own */
    uint32_t spares;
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

static uint64_t small_segment(uint64_t waiting)
{
    return (ND_WAL_SEGMENT_HEADER_BYTES + waiting + SMALL_BYTES) & ~(uint64_t)4095;
}

/* As much as an append that waits by now needs, or all. */
static uint64_t bytes_needed(nd_walprep *p)
{
    pthread_mutex_lock(&p->mutex);
    uint64_t bytes = p->waiting != 0 ? small_segment(p->waiting) : UINT64_MAX;
    pthread_mutex_unlock(&p->mutex);
    return bytes;
}

/* Zeros everywhere, so that a later sync has no block to allocate and no extent to convert. p = NULL: no pauses. When an append
 * waits the file ends early: *bytes says where. */
static int zero_fill(nd_walprep *p, int fd, const uint8_t *zeros, uint64_t *bytes_made)
{
    const uint64_t bytes = *bytes_made;
    if (fallocate(fd, 0, 0, (off_t)bytes) != 0 && errno != EOPNOTSUPP && errno != ENOSYS)
        return -errno;
    for (uint64_t off = 0; off < bytes; off += CHUNK_BYTES) {
        uint64_t n = bytes - off < CHUNK_BYTES ? bytes - off : CHUNK_BYTES;
        int rc = write_all(fd, zeros, n, (off_t)off);
        if (rc < 0)
            return rc;
        if (p != NULL && !pause_until(p, PAUSE_NS))
            return -ECANCELED;
        if (p != NULL && off + n < bytes && off + n >= bytes_needed(p)) {
            *bytes_made = off + n;
            return ftruncate(fd, (off_t)*bytes_made) != 0 ? -errno : 0;
        }
    }
    return 0;
}

/* O_DIRECT keeps the zeros from pushing other data out of the page cache; some filesystems refuse it. */
static int open_new(int dirfd, const char *name)
{
    int flags = O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC;
    int fd = openat(dirfd, name, flags | O_DIRECT, 0640);
    if (fd < 0 && errno == EINVAL)
        fd = openat(dirfd, name, flags, 0640);
    return fd < 0 ? -errno : fd;
}

/* Header and contents into the file called `name`, synced. `fresh`: the file is new and must be filled, and seg->bytes may become
 * less (zero_fill). */
static int write_file(nd_walprep *p, int dirfd, const char *name, bool fresh, nd_wal_segment *seg)
{
    uint8_t *zeros = mmap(NULL, CHUNK_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (zeros == MAP_FAILED)
        return -ENOMEM;
    int fd = fresh ? open_new(dirfd, name) : openat(dirfd, name, O_RDWR | O_CLOEXEC);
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
    munmap(zeros, CHUNK_BYTES);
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

/* Never over a file that is there. OpenZFS before 2.2, GlusterFS and others know no flags: there a look comes before the rename,
 * and the directory's lock keeps everybody else from making that name in between. */
static int rename_new(int dirfd, const char *from, const char *to)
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

static int make_from(nd_walprep *p, int dirfd, const char *from, bool fresh, nd_wal_segment *seg, int open_flags)
{
    char name[NAME_BYTES];
    segment_name(name, seg->number);
    int rc = write_file(p, dirfd, from, fresh, seg);
    if (rc == 0)
        rc = rename_new(dirfd, from, name);
    if (rc < 0) {
        unlinkat(dirfd, from, 0);
        return rc;
    }
    return fsync(dirfd) != 0 ? -errno : nd_walprep_open_segment(dirfd, seg->number, open_flags);
}

int nd_walprep_make(int dirfd, const nd_wal_segment *seg, int open_flags)
{
    nd_wal_segment whole = *seg;
    return make_from(NULL, dirfd, "next.tmp", true, &whole, open_flags);
}

/* Without it a file that finds no room in the end would take all there is for a while, again and again. */
static bool has_room(const nd_walprep *p, uint64_t bytes)
{
    struct statvfs fs;
    return fstatvfs(p->cfg.dirfd, &fs) != 0 || (uint64_t)fs.f_bavail * fs.f_frsize >= bytes;
}

static int make_wanted(nd_walprep *p, nd_wal_segment *seg, bool waiting)
{
    if (p->spares > 0 && seg->bytes == p->cfg.spare_bytes) {
        char spare[NAME_BYTES];
        spare_name(spare, --p->spares);
        return make_from(p, p->cfg.dirfd, spare, false, seg, p->cfg.open_flags);
    }
    if (!has_room(p, seg->bytes + (waiting ? 0 : p->cfg.keep_free)))
        return -ENOSPC;
    return make_from(p, p->cfg.dirfd, "next.tmp", true, seg, p->cfg.open_flags);
}

/* While the directory "kept" exists and the disk has room, a segment moves there for mirrors and the archive to read. */
static bool keep_for_receivers(const nd_walprep *p, const char *name)
{
    char kept[NAME_BYTES + 8];
    snprintf(kept, sizeof kept, "kept/%s", name);
    return has_room(p, 4 * p->cfg.keep_free) && renameat(p->cfg.dirfd, name, p->cfg.dirfd, kept) == 0;
}

static int retire_one(nd_walprep *p, uint64_t number, uint32_t spares_max)
{
    char name[NAME_BYTES], spare[NAME_BYTES];
    struct stat st;
    int dirfd = p->cfg.dirfd;
    segment_name(name, number);
    if (keep_for_receivers(p, name))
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

static void finish(nd_walprep *p, int fd, uint64_t bytes)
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

static void work_prepare(nd_walprep *p, const nd_wal_segment *want, uint64_t waiting)
{
    nd_wal_segment seg = *want;
    int fd = make_wanted(p, &seg, waiting != 0);
    uint64_t small = small_segment(waiting);
    if (fd == -ENOSPC && waiting != 0 && small < seg.bytes) {
        seg.bytes = small;
        fd = make_wanted(p, &seg, true);
    }
    if (fd == -ENOSPC || fd == -EDQUOT) {
        pthread_mutex_lock(&p->mutex);
        p->hurry = false; /* or the wait would be none */
        pthread_mutex_unlock(&p->mutex);
        pause_until(p, RETRY_NS);
    } else if (fd != -ECANCELED) {
        finish(p, fd, seg.bytes);
    }
}

static void work_retire(nd_walprep *p, uint64_t number, uint32_t spares_max)
{
    int rc = retire_one(p, number, spares_max);
    pthread_mutex_lock(&p->mutex);
    p->oldest = number + 1;
    pthread_mutex_unlock(&p->mutex);
    if (rc < 0)
        finish(p, rc, 0);
}

static void work_remove_spare(nd_walprep *p)
{
    char spare[NAME_BYTES];
    spare_name(spare, --p->spares);
    if (unlinkat(p->cfg.dirfd, spare, 0) != 0 && errno != ENOENT)
        finish(p, -errno, 0);
}

/* At the loop's own priority: its pauses leave the processor to others, and on a busy machine a lower one would have an append
 * wait for its segment for many seconds. */
static void *prep_main(void *arg)
{
    nd_walprep *p = arg;
    pthread_mutex_lock(&p->mutex);
    while (!p->stop) {
        bool wanted = p->wanted && p->error == 0, retire = p->oldest < p->drop_before && p->error == 0;
        nd_wal_segment seg = p->want;
        uint64_t oldest = p->oldest, waiting = p->waiting;
        uint32_t spares_max = p->spares_max;
        if (!wanted && !retire && (p->spares <= spares_max || p->error != 0)) {
            pthread_cond_wait(&p->wake, &p->mutex);
            continue;
        }
        pthread_mutex_unlock(&p->mutex);
        if (retire) /* first: it frees the room that a new segment may need */
            work_retire(p, oldest, spares_max);
        else if (wanted) /* of a spare, if there is one: that takes no room */
            work_prepare(p, &seg, waiting);
        else
            work_remove_spare(p);
        pthread_mutex_lock(&p->mutex);
    }
    pthread_mutex_unlock(&p->mutex);
    return NULL;
}

/* ---- calls ---- */

/* spare-0, spare-1, … of the right size, from the life before. */
static uint32_t spares_found(const nd_walprep_cfg *cfg)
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
    p->spares = spares_found(cfg);
    pthread_mutex_init(&p->mutex, NULL);
    pthread_condattr_init(&attr);
    pthread_condattr_setclock(&attr, CLOCK_MONOTONIC);
    pthread_cond_init(&p->wake, &attr);
    pthread_condattr_destroy(&attr);
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &old); /* signals are the loop's */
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
    pthread_cond_signal(&p->wake);
    pthread_mutex_unlock(&p->mutex);
    pthread_join(p->thread, NULL);
    if (p->fd >= 0)
        close(p->fd);
    pthread_cond_destroy(&p->wake);
    pthread_mutex_destroy(&p->mutex);
    free(p);
}

void nd_walprep_want(nd_walprep *p, const nd_wal_segment *seg)
{
    pthread_mutex_lock(&p->mutex);
    ND_ASSERT(!p->wanted && p->fd < 0);
    p->want = *seg;
    p->wanted = true;
    pthread_cond_signal(&p->wake);
    pthread_mutex_unlock(&p->mutex);
}

void nd_walprep_hurry(nd_walprep *p, uint64_t bytes)
{
    pthread_mutex_lock(&p->mutex);
    p->hurry = p->wanted;
    p->waiting = p->wanted ? bytes : 0;
    pthread_cond_signal(&p->wake);
    pthread_mutex_unlock(&p->mutex);
}

int nd_walprep_take(nd_walprep *p, int *fd, uint64_t *bytes)
{
    pthread_mutex_lock(&p->mutex);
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

void nd_walprep_keep(nd_walprep *p, uint32_t spares_max)
{
    pthread_mutex_lock(&p->mutex);
    p->spares_max = spares_max;
    pthread_cond_signal(&p->wake);
    pthread_mutex_unlock(&p->mutex);
}

uint64_t nd_walprep_oldest(nd_walprep *p)
{
    pthread_mutex_lock(&p->mutex);
    uint64_t oldest = p->oldest;
    pthread_mutex_unlock(&p->mutex);
    return oldest;
}
