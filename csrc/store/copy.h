/* copy.h: copies a snapshot of a worker's data, even while the worker runs.
 *
 * The LMDB environment is opened as a reader, and its lock file preserves the snapshot's pages until the copy ends. The
 * log is read as it is on disk. The worker is neither involved nor delayed.
 */
#ifndef ND_COPY_H
#define ND_COPY_H
#include "base/nd.h"

/* cffi:begin */
/* Writes the environment in directory `path` to the pipe fd, without its free pages: 0 or -errno (-EPIPE: the reader has
 * closed). The snapshot is taken before the first byte. Blocks. -EAGAIN: a process with the same id, in another PID
 * namespace, has it open. */
int nd_store_copy(const char *path, int fd);

#define ND_LOG_ENDS 0  /* nothing follows */
#define ND_LOG_LATER 1 /* an append with an entry stamped at or after the cutoff */
#define ND_LOG_TORN 2  /* an unreadable append, with a valid one somewhere after it */
/* Returns the end of the segment's appends that were stamped before `stamp`; *why says what follows. Stamps from
 * `future` on come from a clock that was ahead, and count as earlier. Pure. */
uint64_t nd_log_offset_at_timestamp(const uint8_t *seg, uint64_t len, uint64_t segment_id, uint64_t stamp,
                                    uint64_t future, uint32_t *why);
/* cffi:end */
#endif
