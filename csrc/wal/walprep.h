/* walprep.h: prepares segment files in advance, and removes those that compaction has released, on a thread of its own.
 *
 * A segment appears under its name only when it is whole: written under another name, synced, renamed, directory
 * synced. So a named file with a damaged header is damage, never a crash. A released file waits as spare-N and becomes
 * a later segment, perhaps after a restart: its bytes are allocated and written already, so only the header is renewed.
 * Segments are removed oldest first, with the directory synced after each, so that a gap in the numbers is never our
 * doing. Calls come from the loop thread; none of them waits for the disk except open and close.
 */
#ifndef ND_WALPREP_H
#define ND_WALPREP_H
#include "base/nd.h"
#include "wal/wal.h"

typedef struct nd_walprep nd_walprep;

typedef struct nd_walprep_cfg {
    int dirfd;            /* borrowed until close */
    int eventfd;          /* borrowed; signalled when a segment got ready or failed */
    int open_flags;       /* flags of the returned descriptors; never O_CREAT */
    uint64_t oldest;      /* number of the oldest segment file there is */
    uint32_t spares_max;  /* initial value; see nd_walprep_set_spares_max */
    uint64_t spare_bytes; /* the largest segment; only files of this size are kept as spares */
    uint64_t keep_free;   /* disk space that a segment leaves free as long as no append waits for it */
} nd_walprep_cfg;

/* Creates a segment in the calling thread. Returns its descriptor, or -errno with no file left behind. */
int nd_walprep_create_segment(int dirfd, const nd_wal_segment *seg, int open_flags);
/* Opens an existing segment for appending. Returns its descriptor, or -errno. It has the file's exclusive flock: a
 * write in flight keeps the descriptor, and so the lock, when the process is dead already. Whoever opens the log next
 * waits for that lock. */
int nd_walprep_open_segment(int dirfd, uint64_t number, int open_flags);
/* Opens it again, for writes to the page cache. This descriptor has a record lock (fcntl), for the same purpose. */
int nd_walprep_open_cached(int dirfd, uint64_t number);
int nd_walprep_open(const nd_walprep_cfg *cfg, nd_walprep **out);
void nd_walprep_close(nd_walprep *p); /* stops the thread, and removes an unfinished file */
void nd_walprep_request_segment(nd_walprep *p,
                                const nd_wal_segment *seg); /* requests a segment, once the last was taken */
/* Reports how full the current segment is. That paces the next (fill_pace.h), which takes no turns (base/background.h)
 * once it is half full. */
void nd_walprep_on_append(nd_walprep *p, uint64_t used, uint64_t size);
/* Returns 1 and gives the caller the requested segment's *fd and size, 0 if it is not ready (the thread retries while
 * the disk is full), or -errno after a permanent failure. While the append waits, the thread stops pausing, and makes a
 * segment only a little larger than the append, which is ready sooner and fits on a fuller disk. On a slow disk, it does not
 * finish the zeros either, so appends to that segment also update the file's metadata. */
int nd_walprep_take_segment(nd_walprep *p, uint64_t append_bytes, int *fd, uint64_t *bytes);
void nd_walprep_drop_before(nd_walprep *p, uint64_t number);
void nd_walprep_set_spares_max(nd_walprep *p, uint32_t spares_max); /* spare files above that many are removed */
uint64_t nd_walprep_oldest_segment(nd_walprep *p);                  /* oldest segment file that is still there */
#endif
