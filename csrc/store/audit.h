/* audit.h: reads every stored row of a vShard, and compares them with the count and the hash in its header.
 *
 * The header's hash is kept up to date by each change, so an audit also finds rows that have vanished or gone back to an older
 * version, which their checksums cannot. A scrub is an audit by the worker that has the store open, and marks what it finds.
 */
#ifndef ND_AUDIT_H
#define ND_AUDIT_H
#include "store/store.h"

/* cffi:begin */
typedef struct nd_audit nd_audit;

/* Opens the environment as a reader, in a process that has not opened that store. Returns 0, or -errno as lmdbio.h has them.
 * -ENOENT: nothing was ever stored there. */
int nd_audit_open(const char *path, nd_audit **out);
void nd_audit_close(nd_audit *a);
/* Reads one vShard as of one moment, and adds the size of its rows to *bytes. Returns 1 if it is damaged or marked so, 0 if not, or
 * -errno. */
int nd_audit_vshard(nd_audit *a, uint32_t vshard, uint64_t *bytes);

/* The calls below are for one background thread, which must end before the store is closed. */

typedef struct nd_scrubbed {
    uint64_t read_bytes;
    uint64_t data_bytes, hash; /* of the vShard's stored rows, if they are intact */
    nd_table_usage tables;
} nd_scrubbed;

/* As nd_audit_vshard. With add_checksums, an intact vShard's rows that lack them are written again. */
int nd_scrub_vshard(nd_store *s, uint32_t vshard, bool add_checksums, nd_scrubbed *out);
/* Makes the running and all later calls of nd_scrub_vshard return -ECANCELED. Thread-safe. */
void nd_scrub_cancel(nd_store *s);
/* From any thread: whether the store writes checksums, but older rows may lack them. */
bool nd_scrub_lacks_checksums(const nd_store *s);
/* Returns 1 if no install or merge is under way, which could bring rows without checksums into a vShard; else 0 or -errno. */
int nd_scrub_no_install_or_merge_pending(nd_store *s);
/* Records that all rows have checksums. The scrub must have begun after nd_scrub_no_install_or_merge_pending returned
 * 1. */
int nd_scrub_checksums_added(nd_store *s);
/* cffi:end */
#endif
