/* txn_records.h: the stored state of distributed transactions (groups/coordinator/coordinator.h). It is kept in pages next
 * to the clients' rows, and goes with them into checkpoints, snapshots and new layouts. FLUSHALL does not delete it.
 *
 * Each vShard that was ever locked has one page, with the last transaction that locked it and whether that lock is
 * still open. vShard 0 also has the newest coordinator epoch and the commit records: the transactions that are
 * committed but not yet settled, with their writes.
 */
#ifndef ND_TXN_RECORDS_H
#define ND_TXN_RECORDS_H
#include "sequencer/sequencer.h"
#include "store/store.h"

#define ND_TX_BYTES 16
#define ND_UNFINISHED_MAX 255 /* earlier lock times that a vShard keeps */
#define ND_COORDINATOR_VSHARD 0

#define ND_LOCK_OPEN 1
#define ND_LOCK_VOID 2  /* open, but its transaction's conditional commit record must be revoked */
#define ND_TERMS_VOID 8 /* in the first byte of a lock request's terms: a lock that it takes is void */

/* cffi:begin */
typedef struct nd_lock {
    nd_tx last;
    int64_t now_ms; /* the time that the transaction uses for key expiry in this vShard */
    uint64_t open;  /* 0, ND_LOCK_OPEN or ND_LOCK_VOID */
} nd_lock;

/* Reads the vShard's lock record. Returns 1, 0 if it was never locked (*out is zeroed), or < 0 on a fatal error. */
int nd_lock_get(nd_store *s, uint32_t vshard, nd_lock *out);
int64_t nd_coordinator_epoch(nd_store *s);                   /* returns the newest epoch, or < 0 on a fatal error */
int nd_coordinator_raise_epoch(nd_store *s, uint64_t least); /* returns < 0 on a fatal error */
/* cffi:end */

void nd_lock_list_for_prefetch(nd_store *s, nd_prefetch_list *l, uint32_t vshard);
/* Decodes a transaction number from a command argument. Returns false if the length is wrong. */
bool nd_tx_decode(const nd_arg *arg, nd_tx *tx);
/* Returns the transactions whose lock times must outlive this lock request, as an array of nd_tx. They follow the first
 * two bytes of its terms (groups/rows/key_sets.h), of which the second is their number. */
nd_arg nd_lock_request_unfinished_txns(const nd_arg *terms);
/* Returns the time of the transaction's lock, 0 if a later lock has replaced it without keeping that time, or < 0 on a
 * fatal error. */
int64_t nd_lock_timestamp_of_txn(nd_store *s, uint32_t vshard, const nd_tx *tx);
/* Releases the transaction's lock, stores the lock's time in *now_ms and returns 1. Returns 0 and changes nothing if
 * that lock is not open, or < 0 on a fatal error. */
int nd_lock_release(nd_store *s, uint32_t vshard, const nd_tx *tx, int64_t *now_ms);

/* Lists the transactions that have a commit record, in an array that the caller frees, and sets *epoch to the newest
 * epoch. Returns their number, or < 0 on a fatal error. */
int nd_list_commit_records(nd_store *s, uint64_t *epoch, nd_tx **out);
/* Returns a malloc'd copy of the commit record as nd.order received it, or NULL if there is none. *failed is < 0 on
 * a fatal error. */
uint8_t *nd_read_commit_record(nd_store *s, const nd_tx *tx, uint64_t *len, int *failed);

/* Calls fn with the name of each of the vShard's lock and commit record pages, until fn returns less than 0. fn may
 * read the store. */
typedef int (*nd_page_fn)(void *ctx, const nd_arg *name);
int nd_visit_txn_record_pages(nd_store *s, uint32_t vshard, nd_page_fn fn, void *ctx);
#endif
