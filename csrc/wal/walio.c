/* walio.c: segments, sequence and free space around one write at a time; the backends make that write durable.
 *
 * An append is encoded when it is submitted, into the segment it will stand in. When that segment is still being made, the
 * encoded append waits (`parked`) and is written as soon as the file is ready: to the caller it is simply in flight longer.
 *
 * With a journal, a small append is written to the segment's page cache and posted there, and is durable when both have
 * ended. The next append that the worker syncs itself covers the cached ones. They are also synced when the journal asks
 * for it, and before the log continues in another segment.
 */
#define _GNU_SOURCE
#include "wal/walio.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/random.h>
#include <sys/statvfs.h>
#include <time.h>
#include <unistd.h>

#include "base/background.h"
#include "wal/walio_impl.h"
#include "wal/walprep.h"

#define SPACE_CHECK_BYTES (1024u * 1024) /* bytes appended between checks of the free space */
#define SPACE_CHECK_US 100000            /* longest time between those checks */
#define PAGE 4096
#define UNSYNCED_BYTES_MAX 262144 /* about what a disk takes in one request */

enum operation { IDLE, CACHING, APPENDING, SYNCING }; /* SYNCING is only for earlier appends */

struct segment {
    nd_wal_segment head;
    int fd; /* -1 while the segment is being prepared */
};

struct nd_walio {
    nd_walio_cfg cfg;
    int dirfd, eventfd, open_flags;
    const nd_walio_ops *ops;
    void *backend;
    nd_walprep *prep;
    struct segment current;
    nd_wal_segment next; /* the requested next segment, which may not be ready */
    uint64_t used;       /* bytes used in the current segment */
    uint8_t *buf;        /* registered; buf_bytes long */
    uint8_t *big;        /* buffer for an append larger than buf_bytes, or NULL */
    uint64_t big_bytes;
    nd_wal_append at;  /* the latest append, in flight or durable */
    uint64_t sequence; /* sequence of the next append */
    uint32_t prev_crc, flags;
    bool in_flight, parked;
    enum operation operation; /* what the backend is doing */
    nd_journal *journal;      /* or NULL */
    bool posted;              /* the append in flight awaits the journal's outcome */
    bool is_mark;             /* it is the mark of a clean shutdown */
    int cached_fd;            /* segment cached_segment, opened without O_DIRECT, or -1 */
    uint64_t cached_segment;
    uint8_t last_page[PAGE]; /* the durable bytes of the page in which the next append begins */
    int fatal;
    uint64_t waiting_since_us; /* as submitted_us, but renewed if the journal declines */
    uint64_t submitted_us, space_checked_us, space_bytes, spare_bytes;
    nd_walio_stats stats;
};

static uint64_t now_us(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (uint64_t)t.tv_sec * 1000000 + (uint64_t)t.tv_nsec / 1000;
}

/* ---- free space ---- */

static void space_check(nd_walio *io)
{
    struct statvfs st;
    uint64_t free_bytes = UINT64_MAX;
    uint32_t before = io->stats.nospace;
    io->space_checked_us = now_us();
    io->space_bytes = 0;
    if (fstatvfs(io->dirfd, &st) == 0)
        free_bytes = (uint64_t)st.f_bavail * st.f_frsize;
    if (io->cfg.fault != NULL && io->cfg.fault->free_bytes != 0)
        free_bytes = io->cfg.fault->free_bytes;
    io->stats.nospace = free_bytes < io->cfg.free_floor_bytes;
    io->spare_bytes = io->stats.nospace ? 0 : free_bytes - io->cfg.free_floor_bytes;
    if (io->stats.nospace != before)
        nd_walprep_set_spares_max(io->prep, io->stats.nospace ? 0 : io->cfg.spares_max);
}

int nd_walio_nospace(nd_walio *io)
{
    if (io->space_bytes >= SPACE_CHECK_BYTES || now_us() - io->space_checked_us >= SPACE_CHECK_US)
        space_check(io);
    return (int)io->stats.nospace;
}

uint64_t nd_walio_spare_bytes(nd_walio *io) { return io->spare_bytes; }

/* ---- segments ---- */

static int segment_describe(nd_walio *io, uint64_t number, uint64_t bytes, nd_wal_segment *seg)
{
    *seg = (nd_wal_segment){.version = ND_WAL_VERSION, .log_id = io->cfg.log_id, .number = number, .bytes = bytes};
    while (seg->segment_id == 0) /* 0 would match unwritten bytes */
        if (getrandom(&seg->segment_id, sizeof(seg->segment_id), 0) != sizeof(seg->segment_id))
            return -errno;
    return 0;
}

static int request_next_segment(nd_walio *io)
{
    ND_ASSERT(io->current.head.number < UINT32_MAX);
    const uint64_t doubled = 2 * io->current.head.bytes, most = io->cfg.segment_bytes;
    int rc = segment_describe(io, io->current.head.number + 1, doubled < most ? doubled : most, &io->next);
    if (rc == 0)
        nd_walprep_request_segment(io->prep, &io->next);
    return rc;
}

/* Switches to the next segment, ready or not, for an append of this size. Another is requested once it is ready. */
static int rotate_segment(nd_walio *io, uint64_t append_bytes)
{
    int fd = -1, rc = nd_walprep_take_segment(io->prep, append_bytes, &fd, &io->next.bytes);
    if (rc < 0)
        return rc;
    close(io->current.fd);
    io->current = (struct segment){.head = io->next, .fd = fd};
    io->used = ND_WAL_SEGMENT_HEADER_BYTES;
    if (rc == 1)
        return request_next_segment(io);
    io->stats.waits++;
    return 0;
}

/* ---- appending ---- */

static uint64_t append_bytes_max(const nd_walio *io)
{
    uint64_t room = io->cfg.segment_bytes - ND_WAL_SEGMENT_HEADER_BYTES;
    return room < ND_WAL_APPEND_BYTES_MAX ? room : ND_WAL_APPEND_BYTES_MAX;
}

/* A buffer has a spare page on each side, for submit_cached_write. */
static uint8_t *map_buffer(uint64_t bytes)
{
    uint8_t *p = mmap(NULL, bytes + 2 * PAGE, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    return p == MAP_FAILED ? NULL : p + PAGE;
}

static void unmap_buffer(uint8_t *buf, uint64_t bytes)
{
    if (buf != NULL)
        munmap(buf - PAGE, bytes + 2 * PAGE);
}

static uint8_t *encoded_append(const nd_walio *io) { return io->big != NULL ? io->big : io->buf; }

static uint8_t *append_buffer(nd_walio *io, uint64_t bytes)
{
    if (bytes <= io->cfg.buffer_bytes)
        return io->buf;
    io->big = map_buffer(bytes);
    io->big_bytes = bytes;
    return io->big;
}

static void free_large_buffer(nd_walio *io)
{
    unmap_buffer(io->big, io->big_bytes);
    io->big = NULL;
}

static void inject_write_faults(nd_walio *io, nd_walio_write *w)
{
    const nd_walio_fault *f = io->cfg.fault;
    uint64_t n = io->stats.appends + 1;
    w->delay_us = f->delay_us;
    w->write_error = f->write_fail_at == n ? -f->error : 0;
    w->sync_error = f->sync_fail_at == n ? -f->error : 0;
    w->len_first = f->short_write_at == n ? w->len / 2 / ND_WAL_ALIGN * ND_WAL_ALIGN : 0;
}

static int submit(nd_walio *io, enum operation operation, nd_walio_write w)
{
    if (io->cfg.fault != NULL)
        inject_write_faults(io, &w);
    io->operation = operation;
    return io->ops->submit(io->backend, &w);
}

static int submit_sync(nd_walio *io, enum operation operation)
{
    return submit(io, operation, (nd_walio_write){.fd = io->cached_fd, .sync = true});
}

/* Writes the append to the page cache as whole pages, so that the kernel need not read any. */
static int submit_cached_write(nd_walio *io, enum operation operation)
{
    const uint64_t before = io->at.off % PAGE, after = -(io->at.off + io->at.bytes) % PAGE;
    uint8_t *append = encoded_append(io);
    memcpy(append - before, io->last_page, before);
    memset(append + io->at.bytes, 0, after);
    io->stats.unsynced_bytes += io->at.bytes;
    const nd_walio_write w = {.fd = io->cached_fd,
                              .buf = append - before,
                              .len = before + io->at.bytes + after,
                              .off = io->at.off - before,
                              .sync = operation == APPENDING};
    return submit(io, operation, w);
}

static void remember_last_page(nd_walio *io)
{
    const uint64_t used = io->used % PAGE, added = io->at.bytes < used ? io->at.bytes : used;
    memcpy(io->last_page + used - added, encoded_append(io) + io->at.bytes - added, added);
}

/* A clean shutdown leaves nothing in the journal, and a segment in use never looks empty without it. */
static bool may_post(nd_walio *io)
{
    if (io->is_mark || io->at.off == ND_WAL_SEGMENT_HEADER_BYTES || !nd_journal_takes_appends(io->journal) ||
        io->stats.unsynced_bytes + io->at.bytes > UNSYNCED_BYTES_MAX)
        return false;
    if (io->cached_fd < 0) {
        io->cached_segment = io->current.head.number;
        io->cached_fd = nd_walprep_open_cached(io->dirfd, io->cached_segment);
    }
    return io->cached_fd >= 0;
}

static int submit_append(nd_walio *io)
{
    const bool fits_journal = io->journal != NULL && io->at.bytes <= ND_JOURNAL_APPEND_BYTES_MAX;
    if (fits_journal && may_post(io)) {
        io->posted = true;
        nd_journal_post(io->journal, io->current.head.number, io->at.off, encoded_append(io), (uint32_t)io->at.bytes);
        return submit_cached_write(io, CACHING);
    }
    if (io->stats.unsynced_bytes != 0)
        return submit_cached_write(io, APPENDING);
    if (fits_journal)
        nd_journal_on_own_write(io->journal);
    const nd_walio_write w = {.fd = io->current.fd,
                              .buf = encoded_append(io),
                              .len = io->at.bytes,
                              .off = io->at.off,
                              .registered = io->big == NULL,
                              .sync = io->stats.direct == 0};
    return submit(io, APPENDING, w);
}

/* Submits the encoded append if the backend is free, the previous segment is synced and its own is ready. */
static int submit_parked_append(nd_walio *io)
{
    if (io->operation != IDLE)
        return 0;
    if (io->cached_fd >= 0 && io->cached_segment != io->current.head.number) {
        if (io->stats.unsynced_bytes != 0)
            return submit_sync(io, SYNCING);
        close(io->cached_fd);
        io->cached_fd = -1;
    }
    if (io->current.fd < 0) {
        int rc = nd_walprep_take_segment(io->prep, io->at.bytes, &io->current.fd, &io->current.head.bytes);
        if (rc <= 0 || (rc = request_next_segment(io)) < 0)
            return rc;
    }
    nd_walprep_on_append(io->prep, io->used, io->current.head.bytes);
    io->parked = false;
    return submit_append(io);
}

/* -ENOSPC means "refused, nothing written" to callers; a write that was begun and found no space is a failed disk. */
static int64_t record_failure(nd_walio *io, int rc)
{
    io->fatal = rc == -ENOSPC ? -EIO : rc;
    return io->fatal;
}

static int encode_append(nd_walio *io, const nd_wal_rec *recs, uint32_t n, uint64_t bytes)
{
    uint8_t *buf = append_buffer(io, bytes);
    if (buf == NULL)
        return -ENOMEM;
    io->at = (nd_wal_append){.segment_id = io->current.head.segment_id,
                             .sequence = io->sequence,
                             .off = io->used,
                             .prev_crc = io->prev_crc,
                             .flags = io->flags,
                             .sector = io->cfg.sector_bytes};
    int64_t rc = nd_wal_append_encode(buf, bytes, &io->at, recs, n);
    ND_ASSERT(rc == (int64_t)bytes);
    io->used += bytes;
    io->sequence++;
    io->prev_crc = io->at.crc;
    io->flags = 0;
    return 0;
}

int64_t nd_walio_append(nd_walio *io, const nd_wal_rec *recs, uint32_t n, int reserve)
{
    if (io->fatal != 0)
        return io->fatal;
    if (io->in_flight)
        return -EBUSY;
    ND_ASSERT(n > 0);
    nd_wal_append shape = {.flags = io->flags, .sector = io->cfg.sector_bytes};
    uint64_t bytes = nd_wal_append_bytes(&shape, recs, n);
    if (bytes > append_bytes_max(io))
        return -EMSGSIZE;
    if (!reserve && nd_walio_nospace(io))
        return -ENOSPC;
    int rc = bytes > io->current.head.bytes - io->used ? rotate_segment(io, bytes) : 0;
    if (rc == 0)
        rc = encode_append(io, recs, n, bytes);
    if (rc < 0)
        return record_failure(io, rc);
    io->space_bytes += bytes;
    io->in_flight = true;
    io->submitted_us = io->waiting_since_us = now_us();
    io->is_mark = recs[0].type == ND_WAL_MARK;
    io->parked = true;
    if ((rc = submit_parked_append(io)) < 0)
        return record_failure(io, rc);
    if (io->posted)
        nd_journal_run(io->journal);
    return (int64_t)io->at.sequence;
}

/* This and the next two return 1 if the append in flight has become durable, 0 if not, or -errno. */
static int poll_backend(nd_walio *io)
{
    const enum operation operation = io->operation;
    const int rc = operation == IDLE ? 0 : io->ops->poll(io->backend);
    if (rc <= 0)
        return rc;
    io->operation = IDLE;
    if (io->journal != NULL && operation != CACHING) {
        if (io->stats.unsynced_bytes != 0)
            nd_journal_on_synced(io->journal);
        io->stats.unsynced_bytes = 0;
        nd_journal_on_own_write_done(io->journal);
    }
    return operation == APPENDING;
}

static int poll_journal(nd_walio *io)
{
    const int outcome = nd_journal_take_outcome(io->journal);
    io->posted = outcome == ND_JOURNAL_PENDING;
    if (outcome != ND_JOURNAL_DECLINED)
        return outcome < 0 ? outcome : outcome == ND_JOURNAL_DURABLE;
    io->waiting_since_us = now_us();
    return submit_sync(io, APPENDING);
}

static int advance(nd_walio *io)
{
    int rc = poll_backend(io);
    if (rc == 0 && io->parked)
        rc = submit_parked_append(io);
    if (rc < 0 || io->journal == NULL)
        return rc;
    nd_journal_run(io->journal);
    if (io->operation != IDLE)
        return rc;
    if (io->posted)
        return poll_journal(io);
    return !io->in_flight && nd_journal_wants_sync(io->journal) ? submit_sync(io, SYNCING) : rc;
}

int nd_walio_reap(nd_walio *io, uint64_t *seq)
{
    uint64_t rung;
    if (read(io->eventfd, &rung, sizeof(rung)) < 0)
        ND_ASSERT(errno == EAGAIN || errno == EINTR);
    if (io->fatal != 0)
        return io->fatal;
    const int rc = advance(io);
    if (rc < 0)
        return (int)record_failure(io, rc);
    if (rc == 0)
        return 0;
    io->in_flight = false;
    remember_last_page(io);
    free_large_buffer(io);
    io->stats.appends++;
    io->stats.bytes += io->at.bytes;
    io->stats.last_us = now_us() - io->submitted_us;
    if (io->at.bytes <= ND_JOURNAL_APPEND_BYTES_MAX)
        nd_background_on_append(io->stats.last_us);
    if (io->cfg.sync_us != NULL)
        nd_hist_add(io->cfg.sync_us, io->stats.last_us);
    *seq = io->at.sequence;
    return 1;
}

int nd_walio_wait(nd_walio *io, uint64_t *seq, uint32_t timeout_ms)
{
    uint64_t end = now_us() + (uint64_t)timeout_ms * 1000;
    for (;;) {
        int rc = nd_walio_reap(io, seq);
        uint64_t now = now_us();
        if (rc != 0 || !io->in_flight || now >= end)
            return rc;
        struct pollfd pfd = {.fd = io->eventfd, .events = POLLIN};
        /* An early return is harmless. The journal signals other descriptors, which belong to the event loop. */
        (void)poll(&pfd, 1, io->posted ? 1 : (int)((end - now) / 1000 + 1));
    }
}

/* ---- statistics ---- */

int nd_walio_fd(nd_walio *io) { return io->eventfd; }
uint64_t nd_walio_last_append_us(nd_walio *io) { return io->stats.last_us; }
uint64_t nd_walio_segment(nd_walio *io) { return io->current.head.number; }
uint64_t nd_walio_append_off(nd_walio *io) { return io->at.off; }

/* Polls the eventfd, so that a stalled event loop does not mistake a finished append for a slow one. */
uint64_t nd_walio_inflight_us(nd_walio *io)
{
    struct pollfd pfd = {.fd = io->eventfd, .events = POLLIN};
    if (io->posted && io->operation == IDLE && nd_journal_has_news(io->journal))
        return 0;
    return io->in_flight && poll(&pfd, 1, 0) == 0 ? now_us() - io->waiting_since_us : 0;
}

uint64_t nd_walio_append_bytes_max(nd_walio *io) { return append_bytes_max(io); }

void nd_walio_drop_before(nd_walio *io, uint64_t number)
{
    ND_ASSERT(number <= io->current.head.number);
    nd_walprep_drop_before(io->prep, number);
}

void nd_walio_stats_get(nd_walio *io, nd_walio_stats *out)
{
    *out = io->stats;
    out->segment = io->current.head.number;
    out->oldest_segment = nd_walprep_oldest_segment(io->prep);
    out->segments = io->current.head.number - out->oldest_segment + 1;
    out->segment_bytes = io->current.head.bytes;
}

/* ---- opening and closing ---- */

/* Uses io_uring if it is available, and the thread backend if a container forbids it (EPERM, ENOSYS). */
static int backend_open(nd_walio *io)
{
    int rc = -EPERM;
    if (io->cfg.backend != ND_WALIO_THREAD) {
        io->ops = &nd_walio_uring_ops;
        rc = io->ops->open(&io->backend, io->eventfd, io->buf, io->cfg.buffer_bytes);
        if (rc < 0)
            io->stats.uring_error = -rc;
    }
    if (rc < 0 && io->cfg.backend != ND_WALIO_URING) {
        io->ops = &nd_walio_thread_ops;
        rc = io->ops->open(&io->backend, io->eventfd, io->buf, io->cfg.buffer_bytes);
    }
    if (rc < 0)
        io->ops = NULL;
    else
        io->stats.backend = io->ops->id;
    return rc;
}

/* A disk with sectors above 512 bytes accepts O_DIRECT on open but refuses appends. Test by writing zeros over
 * zeros. */
static int probe_direct_io(nd_walio *io, int fd)
{
    if (pwrite(fd, io->buf, ND_WAL_ALIGN, ND_WAL_SEGMENT_HEADER_BYTES) >= 0)
        return fd;
    int rc = -errno;
    close(fd);
    return rc;
}

static int create_first_segment(nd_walio *io)
{
    int rc = segment_describe(io, io->cfg.next_segment, io->cfg.first_segment_bytes, &io->current.head);
    if (rc < 0)
        return rc;
    io->open_flags = O_WRONLY | (io->cfg.direct ? O_DIRECT | O_DSYNC : 0);
    int fd = nd_walprep_create_segment(io->dirfd, &io->current.head, io->open_flags);
    if (fd >= 0 && io->cfg.direct)
        fd = probe_direct_io(io, fd);
    if (fd == -EINVAL && io->cfg.direct) { /* the file exists, but O_DIRECT does not work: reopen it buffered */
        io->open_flags = O_WRONLY;
        fd = nd_walprep_open_segment(io->dirfd, io->cfg.next_segment, io->open_flags);
    }
    if (fd < 0)
        return fd;
    io->stats.direct = (io->open_flags & O_DIRECT) != 0;
    io->current.fd = fd;
    io->used = ND_WAL_SEGMENT_HEADER_BYTES;
    return 0;
}

static int open_resources(nd_walio *io)
{
    io->eventfd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    io->dirfd = open(io->cfg.dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (io->eventfd < 0 || io->dirfd < 0)
        return -errno;
    if ((io->buf = map_buffer(io->cfg.buffer_bytes)) == NULL)
        return -ENOMEM;
    int rc = create_first_segment(io);
    if (rc == 0)
        rc = backend_open(io);
    if (rc < 0)
        return rc;
    nd_walprep_cfg prep = {.dirfd = io->dirfd,
                           .eventfd = io->eventfd,
                           .open_flags = io->open_flags,
                           .oldest = io->cfg.oldest_segment,
                           .spares_max = io->cfg.spares_max,
                           .spare_bytes = io->cfg.segment_bytes,
                           .keep_free = io->cfg.free_floor_bytes / 2};
    rc = nd_walprep_open(&prep, &io->prep);
    if (rc < 0)
        return rc;
    space_check(io);
    return request_next_segment(io);
}

int nd_walio_open(const nd_walio_cfg *cfg, nd_walio **out)
{
    ND_ASSERT(cfg->first_segment_bytes % 4096 == 0 && cfg->segment_bytes % 4096 == 0);
    ND_ASSERT(cfg->first_segment_bytes >= 8192 && cfg->segment_bytes >= 8192 && cfg->segment_bytes <= UINT32_MAX);
    nd_walio *io = calloc(1, sizeof(*io));
    if (io == NULL)
        return -ENOMEM;
    io->cfg = *cfg;
    io->cfg.dir = strdup(cfg->dir);
    io->eventfd = io->dirfd = io->current.fd = io->cached_fd = -1;
    io->sequence = cfg->next_sequence;
    io->prev_crc = cfg->prev_crc;
    io->flags = cfg->flags_first;
    int rc = io->cfg.dir == NULL ? -ENOMEM : open_resources(io);
    if (rc < 0) {
        nd_walio_close(io);
        return rc;
    }
    *out = io;
    return 0;
}

int nd_walio_join_journal(nd_walio *io, const nd_journal_cfg *cfg)
{
    ND_ASSERT(io->journal == NULL);
    return nd_journal_open(cfg, io->ops, io->eventfd, &io->journal);
}

void nd_walio_close(nd_walio *io)
{
    if (io->journal != NULL)
        nd_journal_close(io->journal);
    if (io->ops != NULL)
        io->ops->close(io->backend);
    if (io->prep != NULL)
        nd_walprep_close(io->prep);
    int fds[] = {io->current.fd, io->eventfd, io->dirfd, io->cached_fd};
    for (unsigned i = 0; i < sizeof fds / sizeof *fds; i++)
        if (fds[i] >= 0)
            close(fds[i]);
    free_large_buffer(io);
    unmap_buffer(io->buf, io->cfg.buffer_bytes);
    free((char *)io->cfg.dir);
    free(io);
}
