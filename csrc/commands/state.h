/* state.h: replicated documents of cluster metadata, such as nodes, users and certificates.
 *
 * Such a document is bytes that Python makes and reads, with a version. It is kept in a page (store.h) of vShard 0, which
 * counts, scans and clients know nothing of, and FLUSHALL leaves; so it is replicated, snapshotted and recovered as rows are.
 * A document is replaced by nd.state.set number version bytes, if its version is still that: 1, else 0. Version -1 stands for
 * any. nd.state.get number known replies with the version, and with the bytes if the version is above the known one.
 */
#ifndef ND_STATE_H
#define ND_STATE_H
#include "commands/cmd.h"
#include "store/store.h"

#define ND_STATE_VSHARD 0

/* cffi:begin */
#define ND_STATE_DOCUMENTS 7

/* Reads this replica's copy of a document. Returns its version, or 0 if there is none. *p is valid until the next store
 * call. */
int64_t nd_state_get(nd_store *s, uint32_t number, const uint8_t **p, uint32_t *len);
int nd_state_put(nd_store *s, uint32_t number, uint64_t version, const uint8_t *p, uint32_t len); /* 0 or -errno */
/* cffi:end */

/* Like nd_store_clear_vshard, but keeps the documents, the fence and the transaction records (txn_records.h). */
int nd_flush_vshard_keeping_metadata(nd_store *s, uint32_t vshard);
void cmd_nd_state_get(nd_cmd *c); /* runs even while the cluster is fenced */
#endif
