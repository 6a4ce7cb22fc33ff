/* state.h: what all nodes of a cluster agree on beside clients' rows: its nodes, its users, its certificates.
 *
 * Such a document is bytes that Python makes and reads, with a version. It is kept in a page (store.h) of vShard 0, which
 * counts, scans and clients know nothing of, and FLUSHALL leaves; so it is replicated, snapshotted and recovered as rows are.
 * A document is replaced by nd.state.set number version bytes, if its version is still that: 1, else 0. Version -1 stands for
 * any.
 */
#ifndef ND_STATE_H
#define ND_STATE_H
#include "store/store.h"

#define ND_STATE_VSHARD 0

/* cffi:begin */
#define ND_STATE_DOCUMENTS 7

/* A document as this replica has it: its version, 0 = there is none; *p is valid until the next call on the store. */
int64_t nd_state_get(nd_store *s, uint32_t number, const uint8_t **p, uint32_t *len);
/* cffi:end */

int nd_state_put(nd_store *s, uint32_t number, uint64_t version, const uint8_t *p, uint32_t len); /* 0 or -errno */
/* As nd_store_flush, but for the documents, the fence, and what is known of transactions (claim.h). */
int nd_state_flush(nd_store *s, uint32_t vshard);
#endif
