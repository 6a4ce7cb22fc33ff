/* test_walio.c: both backends on real files: durable appends, rotation, large appends, faults, floor, recycling. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <liburing.h>
#include <limits.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "base/background.h"
#include "base/clock.h"
#include "wal_kit.h"
#include "wal/walio.h"

#define SEGMENT (64 * 1024)
#define WAIT_MS 20000

static char dir[PATH_MAX];
static bool no_rename_flags; /* as OpenZFS before 2.2 and GlusterFS */

/* Takes the place of libc's. */
int renameat2(int from_dir, const char *from, int to_dir, const char *to, unsigned flags)
{
    if (flags != 0 && no_rename_flags) {
        errno = EINVAL;
        return -1;
    }
    return (int)syscall(SYS_renameat2, from_dir, from, to_dir, to, flags);
}

static _Atomic uint64_t slow_clock_us, slow_bytes; /* while the clock is not 0, a byte of zeros takes a microsecond */

/* Takes the place of libc's. */
ssize_t pwrite(int fd, const void *p, size_t n, off_t at)
{
    if (slow_clock_us && n >= 65536 && !memcmp(p, &(uint64_t){0}, 8)) {
        slow_bytes += n;
        nd_clock_set(slow_clock_us += n);
    }
    return syscall(SYS_pwrite64, fd, p, n, at);
}

/* Takes the place of the library's: nothing is asked that came after Linux 5.4. */
int io_uring_submit(struct io_uring *ring)
{
    static int (*next)(struct io_uring *);
    if (!next)
        next = (int (*)(struct io_uring *))dlsym(RTLD_NEXT, "io_uring_submit");
    for (unsigned i = ring->sq.sqe_head; i != ring->sq.sqe_tail; i++)
        ND_ASSERT(ring->sq.sqes[i & (ring->sq.ring_entries - 1)].opcode <= IORING_OP_TIMEOUT);
    return next(ring);
}

static void clear(void)
{
    char cmd[2 * PATH_MAX + 64];
    snprintf(cmd, sizeof cmd, "rm -rf '%s' && mkdir '%s'", dir, dir);
    ND_ASSERT(system(cmd) == 0);
}

static nd_walio_cfg config(uint32_t backend, uint32_t direct, nd_walio_fault *fault)
{
    return (nd_walio_cfg){.dir = dir,
                          .backend = backend,
                          .direct = direct,
                          .log_id = 5,
                          .oldest_segment = 1,
                          .next_segment = 1,
                          .next_sequence = 1,
                          .first_segment_bytes = SEGMENT,
                          .segment_bytes = SEGMENT,
                          .buffer_bytes = 8192,
                          .spares_max = 2,
                          .fault = fault};
}

static nd_walio *start(uint32_t backend, uint32_t direct, nd_walio_fault *fault)
{
    nd_walio_cfg cfg = config(backend, direct, fault);
    nd_walio *io = NULL;
    clear();
    ND_ASSERT(nd_walio_open(&cfg, &io) == 0);
    return io;
}

static int64_t append(nd_walio *io, uint64_t index, uint32_t len, int reserve)
{
    uint8_t *data = malloc(len + 1);
    ND_ASSERT(data != NULL);
    memset(data, (int)index, len);
    nd_wal_rec rec = {
        .type = ND_WAL_ENTRY, .kind = ND_WAL_DATA, .group = 1, .term = 1, .index = index, .data = data, .len = len};
    int64_t seq = nd_walio_append(io, &rec, 1, reserve);
    free(data);
    return seq;
}

static void append_durably(nd_walio *io, uint64_t index, uint32_t len)
{
    uint64_t seq = 0;
    int64_t want = append(io, index, len, 0);
    ND_ASSERT(want > 0);
    ND_ASSERT(nd_walio_wait(io, &seq, WAIT_MS) == 1 && seq == (uint64_t)want);
    ND_ASSERT(nd_walio_inflight_us(io) == 0);
}

/* What the files hold, from `oldest` on: the number of live entries of group 1. */
static uint64_t entries_on_disk(uint64_t oldest, uint64_t newest)
{
    static uint64_t last[ND_GROUPS_MAX];
    nd_wal_index_end end;
    nd_wal_index *b = nd_wal_index_new();
    for (uint64_t number = oldest; number <= newest; number++) {
        char name[PATH_MAX + 32];
        nd_wal_segment seg;
        uint8_t *bytes = malloc(SEGMENT);
        snprintf(name, sizeof name, "%s/wal-%016llu", dir, (unsigned long long)number);
        int fd = open(name, O_RDONLY);
        ND_ASSERT(fd >= 0 && bytes != NULL && read(fd, bytes, SEGMENT) == SEGMENT);
        close(fd);
        ND_ASSERT(nd_wal_segment_read(bytes, SEGMENT, &seg) == 0 && seg.number == number && seg.bytes == SEGMENT);
        ND_ASSERT(nd_wal_index_segment(b, &seg, bytes, SEGMENT, last, &end) == 0);
        free(bytes);
    }
    const nd_wal_index_group *g = nd_wal_index_group_get(b, 1);
    uint64_t live = g->last + 1 - g->first;
    nd_wal_index_free(b);
    return live;
}

static void appends_rotate_and_stay(uint32_t backend, uint32_t direct)
{
    nd_walio *io = start(backend, direct, NULL);
    nd_walio_stats stats;
    uint64_t i;
    for (i = 1; i <= 60; i++)
        append_durably(io, i, (uint32_t)(i * 331 % 12000)); /* above and below the buffer's size */
    nd_walio_stats_get(io, &stats);
    ND_ASSERT(stats.appends == 60 && stats.segment > 4 && stats.backend == backend && stats.direct == direct);
    ND_ASSERT(append(io, i, SEGMENT, 0) == -EMSGSIZE);
    ND_ASSERT(append(io, i, 100, 0) > 0 && append(io, i + 1, 100, 0) == -EBUSY);
    nd_walio_close(io); /* with one in flight */
    ND_ASSERT(entries_on_disk(1, stats.segment) == 61);
}

static void dropped_files_are_used_again(uint32_t backend)
{
    nd_walio *io = start(backend, 1, NULL);
    nd_walio_stats stats;
    for (uint64_t i = 1; i <= 100; i++) {
        append_durably(io, i, 30000);
        nd_walio_drop_before(io, nd_walio_segment(io));
    }
    nd_walio_stats_get(io, &stats);
    nd_walio_close(io);
    ND_ASSERT(stats.segment == 50 && entries_on_disk(stats.segment, stats.segment) == 2);
}

static void short_writes_go_on(uint32_t backend)
{
    nd_walio_fault fault = {.short_write_at = 2};
    nd_walio *io = start(backend, 0, &fault);
    for (uint64_t i = 1; i <= 3; i++)
        append_durably(io, i, 5000);
    nd_walio_close(io);
    ND_ASSERT(entries_on_disk(1, 1) == 3);
}

static void failures_are_final(uint32_t backend, bool in_sync, int error, int seen)
{
    nd_walio_fault fault = {.error = error};
    *(in_sync ? &fault.sync_fail_at : &fault.write_fail_at) = 3;
    nd_walio *io = start(backend, 0, &fault);
    uint64_t seq;
    append_durably(io, 1, 10);
    append_durably(io, 2, 10);
    ND_ASSERT(append(io, 3, 10, 0) == 3);
    ND_ASSERT(nd_walio_wait(io, &seq, WAIT_MS) == seen);
    fault = (nd_walio_fault){0}; /* the disk is well again, and it is not believed */
    ND_ASSERT(append(io, 4, 10, 0) == seen && nd_walio_reap(io, &seq) == seen);
    nd_walio_close(io);
}

static void floor_refuses_all_but_the_reserve(uint32_t backend)
{
    nd_walio_fault fault = {.free_bytes = 1 << 20};
    nd_walio_cfg cfg = config(backend, 1, &fault);
    nd_walio *io;
    uint64_t seq;
    cfg.free_floor_bytes = 2 << 20;
    clear();
    ND_ASSERT(nd_walio_open(&cfg, &io) == 0);
    ND_ASSERT(append(io, 1, 10, 0) == -ENOSPC && nd_walio_nospace(io) == 1);
    ND_ASSERT(append(io, 1, 10, 1) == 1 && nd_walio_wait(io, &seq, WAIT_MS) == 1);
    fault.free_bytes = 3 << 20;
    while (nd_walio_nospace(io)) /* asked again within 100 ms */
        usleep(1000);
    append_durably(io, 2, 10);
    nd_walio_close(io);
}

static int spares(void)
{
    char name[PATH_MAX + 32];
    int n = 0;
    for (int i = 0; i < 3; i++) {
        snprintf(name, sizeof name, "%s/spare-%d", dir, i);
        n += access(name, F_OK) == 0;
    }
    return n;
}

static void spares_go_below_the_floor(uint32_t backend)
{
    nd_walio_fault fault = {.free_bytes = 3 << 20};
    nd_walio_cfg cfg = config(backend, 1, &fault);
    nd_walio *io;
    cfg.free_floor_bytes = 2 << 20;
    clear();
    ND_ASSERT(nd_walio_open(&cfg, &io) == 0);
    for (uint64_t i = 1; i <= 10; i++)
        append_durably(io, i, 30000);
    nd_walio_drop_before(io, nd_walio_segment(io));
    while (spares() < 2)
        usleep(1000);
    fault.free_bytes = 1 << 20;
    while (!nd_walio_nospace(io) || spares() > 0)
        usleep(1000);
    nd_walio_close(io);
}

static void slow_appends_show_their_age(uint32_t backend)
{
    nd_walio_fault fault = {.delay_us = 50000};
    nd_walio *io = start(backend, 1, &fault);
    uint64_t seq;
    ND_ASSERT(append(io, 1, 10, 0) == 1 && nd_walio_reap(io, &seq) == 0);
    ND_ASSERT(nd_walio_wait(io, &seq, 1) == 0 && nd_walio_inflight_us(io) >= 1000);
    while (nd_walio_inflight_us(io) > 0) /* it ends by itself: a late loop does not take it for a disk that hangs */
        usleep(1000);
    ND_ASSERT(nd_walio_wait(io, &seq, WAIT_MS) == 1 && nd_walio_last_append_us(io) >= 50000);
    nd_walio_close(io);
}

/* Proves: S25 */
/* A file system without rename flags carries a log; a segment that is there is never replaced. */
static void rename_flags_may_be_missing(uint32_t backend)
{
    no_rename_flags = true;
    appends_rotate_and_stay(backend, 1);
    nd_walio_cfg cfg = config(backend, 1, NULL);
    nd_walio *io = start(backend, 1, NULL);
    append_durably(io, 1, 100);
    nd_walio_close(io);
    ND_ASSERT(nd_walio_open(&cfg, &io) == -EEXIST);
    ND_ASSERT(entries_on_disk(1, 1) == 1);
    no_rename_flags = false;
}

/* An append that waits for a segment waits for the part that it needs, not for all of a large one. */
static void who_waits_gets_what_is_ready(uint32_t backend, bool is_slow)
{
    nd_walio_cfg cfg = config(backend, 1, NULL);
    nd_walio_stats stats;
    nd_walio *io = NULL;
    const int turns = memfd_create("turns", 0);
    cfg.first_segment_bytes = 11u << 20;
    cfg.segment_bytes = 22u << 20;
    nd_clock_set(1000000);
    ND_ASSERT(ftruncate(turns, ND_BACKGROUND_SHARED_BYTES) == 0 && nd_background_attach(turns) == 0);
    nd_background_on_append(1000000);
    const uint32_t turn = nd_background_begin_turn(); /* the next segment makes no progress until it is needed */
    clear();
    ND_ASSERT(turn != 0 && nd_walio_open(&cfg, &io) == 0);
    slow_bytes = 0;
    slow_clock_us = is_slow ? nd_clock_us() : 0;
    append_durably(io, 1, 11u << 20);
    slow_clock_us = 0;
    ND_ASSERT(!is_slow || (slow_bytes > 0 && slow_bytes < 8u << 20)); /* the rest is only allocated */
    nd_walio_stats_get(io, &stats);
    ND_ASSERT(stats.waits == 1 && stats.segment == 2);
    ND_ASSERT(stats.segment_bytes > 11u << 20 && stats.segment_bytes < cfg.segment_bytes);
    nd_background_end_turn(turn);
    nd_clock_set(0);
    close(turns);
    nd_walio_close(io);
}

int main(void)
{
    char cwd[PATH_MAX / 2];
    ND_ASSERT(getcwd(cwd, sizeof cwd) != NULL);
    snprintf(dir, sizeof dir, "%s/walio-%d", cwd, (int)getpid());
    nd_walio_cfg cfg = config(ND_WALIO_URING, 0, NULL);
    nd_walio *io = NULL;
    clear();
    uint32_t backends =
        nd_walio_open(&cfg, &io) == 0 ? ND_WALIO_URING : ND_WALIO_THREAD; /* where io_uring is forbidden */
    if (backends == ND_WALIO_URING)
        nd_walio_close(io);
    for (uint32_t backend = ND_WALIO_THREAD; backend <= backends; backend++) {
        appends_rotate_and_stay(backend, 0);
        appends_rotate_and_stay(backend, 1);
        rename_flags_may_be_missing(backend);
        who_waits_gets_what_is_ready(backend, false);
        who_waits_gets_what_is_ready(backend, true);
        dropped_files_are_used_again(backend);
        short_writes_go_on(backend);
        failures_are_final(backend, false, EIO, -EIO);
        failures_are_final(backend, true, EIO, -EIO);
        failures_are_final(backend, false, ENOSPC, -EIO);
        floor_refuses_all_but_the_reserve(backend);
        spares_go_below_the_floor(backend);
        slow_appends_show_their_age(backend);
    }
    clear();
    rmdir(dir);
    return 0;
}
