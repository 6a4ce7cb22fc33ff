/* large_results.h: writes back the values of a distributed script or command that are too large for a commit record.
 *
 * Such a value is staged in its key's vShard (transfer.h), and the transaction commits only the command that installs
 * it. A computed value is staged under the transaction's locks. A value that is merely renamed or copied is first
 * staged without them: the script gives up its locks, waits in the queue, and runs again. If the value then differs
 * from the staged one, it is staged once more, under the locks.
 */
#ifndef ND_GROUPS_SCRIPTS_LARGE_RESULTS_H
#define ND_GROUPS_SCRIPTS_LARGE_RESULTS_H
#include "groups/txn/key_cache.h"
#include "groups/txn/participants.h"

/* cffi:begin */
void nd_engine_set_staging_threshold(nd_engine *e, uint32_t size); /* sets [clients] stage_bytes */
/* cffi:end */

#define INSTALL_BYTES 192 /* at least the size of the command that installs a value, without its key */

typedef struct large_results large_results; /* the transfers of one batch member, which outlast its batches */

enum large_step {
    LARGE_STAGES,  /* keep the locks, and call large_results_finish_staging later */
    LARGE_REPEATS, /* release the locks, and queue the script again */
    LARGE_FAILS,   /* fail the script with s->error */
    LARGE_COMMITS  /* the slices are complete */
};

/* Whether the key's value must be staged. If not, adds its size to *logged, the total of the batch's other values. */
bool large_results_must_stage(nd_engine *e, const dist_txn *s, const key_copy *key, size_t *logged);
/* Returns why staging was refused, once so many bytes are fetched that the values cannot be logged either. Otherwise
 * returns NULL. `r` may be NULL. */
const char *large_results_refusal(const large_results *r, uint64_t fetched);
/* Starts the transfers for these indexes into the key cache, which must still have the run's changes. */
enum large_step large_results_begin_transfers(nd_engine *e, dist_txn *s, const list *keys);
enum large_step large_results_finish_staging(nd_engine *e, dist_txn *s);
/* Whether a transfer is still running. Here and in large_results_free, `r` may be NULL. */
bool large_results_are_staging(const large_results *r);
void large_results_free(nd_engine *e, large_results *r);
#endif
