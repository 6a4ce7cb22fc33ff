/* journal.h: makes the small appends of all workers durable with shared disk requests. For walio.c, on the loop thread.
 *
 * A worker posts a copy of its append in shared memory. The first to post becomes the leader: it writes all posted copies
 * to the node's journal as one batch, and wakes their owners. docs/internals/formats/wal.md has the file and its replay.
 *
 * Nothing here locks or waits, so a worker may stop or die at any instruction. An append that gets no answer in time, or
 * finds no room, is declined, and its owner syncs its own segment. The file consists of chunks. Only the worker that owns a
 * chunk writes to it, and a chunk is reused only when all appends in it are synced in their segments.
 */
#ifndef ND_JOURNAL_H
#define ND_JOURNAL_H
#include "base/metrics.h"
#include "base/nd.h"

/* cffi:begin */
#define ND_JOURNAL_APPEND_BYTES_MAX 32768 /* a larger append is worth a request of its own */

typedef struct nd_journal_cfg {
    void *shared;     /* nd_journal_shared_bytes that all workers map, zeros at the node's start */
    const int *bells; /* an eventfd for each worker; they are never read, so watch them edge-triggered */
    int timer;        /* this worker's timerfd (CLOCK_BOOTTIME), watched in the same way */
    int fd;           /* the journal's file; no write of an earlier process of this worker may be in flight */
    uint32_t worker, workers;
    uint32_t always;  /* 1 = also while the appends do not queue at the disk */
    uint64_t session; /* random and not 0: marks the records of this process */
    nd_metrics *metrics;
} nd_journal_cfg; /* everything in it is borrowed until the log is closed */

uint64_t nd_journal_shared_bytes(uint32_t workers);
uint64_t nd_journal_file_bytes(uint32_t workers);
int nd_journal_create_timer(void); /* a descriptor, or -errno */
/* cffi:end */

typedef struct nd_journal nd_journal;
struct nd_walio_ops;
enum { ND_JOURNAL_PENDING, ND_JOURNAL_DURABLE, ND_JOURNAL_DECLINED };

/* The worker's segments must be synced, with everything that the journal had for them. Finished batches signal
 * `eventfd`. Returns 0 or -errno. */
int nd_journal_open(const nd_journal_cfg *cfg, const struct nd_walio_ops *ops, int eventfd, nd_journal **out);
void nd_journal_close(nd_journal *j);
bool nd_journal_takes_appends(const nd_journal *j);
/* Posts a copy of an encoded append. The outcome of the previous one must have been taken. */
void nd_journal_post(nd_journal *j, uint64_t segment, uint64_t off, const uint8_t *append, uint32_t bytes);
/* Does what is due: finishes or starts a batch, or gives up waiting. Call it after a post and after every wake-up. */
void nd_journal_run(nd_journal *j);
int nd_journal_take_outcome(nd_journal *j);      /* ND_JOURNAL_*, or the -errno with which the batch failed */
bool nd_journal_has_news(const nd_journal *j);   /* whether the posted append waits only for this worker to run */
bool nd_journal_wants_sync(const nd_journal *j); /* whether chunks wait for this worker to sync its segment */
void nd_journal_on_synced(nd_journal *j);        /* all posted appends are durable in their segments */
/* These enclose a small append that the worker writes itself, to measure the disk. */
void nd_journal_on_own_write(nd_journal *j);
void nd_journal_on_own_write_done(nd_journal *j);
#endif
