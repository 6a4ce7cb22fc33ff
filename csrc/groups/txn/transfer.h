/* transfer.h: copies one large value into a hidden staging row of a vShard, a chunk at a time.
 *
 * The coordinator walks the value's trees breadth first, and numbers the pages in that order. It takes a page from its
 * scratch store if it is there, and otherwise from the source key (nd.export). Each chunk is an ordinary write in the
 * target's log (nd.stage). Both commands pass all locks, and may be repeated. A transfer fails if the source
 * changes, or if nothing progresses for [clients] deadline_ms.
 *
 * large_results.h decides when transfers run, and commits their results.
 */
#ifndef ND_GROUPS_TXN_TRANSFER_H
#define ND_GROUPS_TXN_TRANSFER_H
#include "engine/engine.h"

typedef struct transfer transfer;

enum transfer_state {
    TRANSFER_RUNNING,
    TRANSFER_DONE,
    TRANSFER_OUTDATED, /* the source has changed, or the staging row is gone; a new transfer may succeed */
    TRANSFER_FAILED
};

/* Starts to copy the collection at `source`, as its owner has it. */
transfer *transfer_start_from_key(nd_engine *e, uint32_t vshard, const nd_arg *source);
/* Starts to copy a row of the scratch store, which may change afterwards. `source` has the pages that the store lacks;
 * it is NULL if there are none. */
transfer *transfer_start_from_value(nd_engine *e, uint32_t vshard, nd_store *scratch, const nd_row *row,
                                    const nd_arg *source);
/* Returns true if a finished transfer_start_from_key has copied what transfer_start_from_value would copy with these arguments. The transfer
 * then runs again, only to verify that its source is unchanged and its staging row still exists. */
bool transfer_reuse_if_same_value(nd_engine *e, transfer *t, uint32_t vshard, nd_store *scratch, const nd_row *row,
                                  const nd_arg *source);
enum transfer_state transfer_state(const transfer *t);
const char *transfer_error(const transfer *t);
/* Appends the command that gives `key` the staged value. From then on, transfer_free leaves the staging row alone. */
void transfer_append_install_command(const nd_engine *e, transfer *t, const nd_arg *key, bytes *writes);
/* Ends the transfer. Its staging row is deleted in the background. */
void transfer_free(nd_engine *e, transfer *t);

void transfers_run(nd_engine *e); /* sends the requests that are due */
void transfers_on_reply(nd_engine *e, const dest *to, const uint8_t *p, size_t n);
void transfers_free(nd_engine *e);
#endif
