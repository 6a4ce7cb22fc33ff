/* claim.h: what the rows say of transactions over several groups (groups/txn/coordinator.h): pages beside clients' rows, which go wherever
 * those go: into checkpoints, snapshots and other layouts. FLUSHALL leaves them.
 *
 * Each vShard that was ever claimed has one page: the last transaction that claimed it, and whether that claim is open. vShard 0 has
 * the orders: the newest epoch, which transactions are ordered and not settled, and what each of them writes.
 */
#ifndef ND_CLAIM_H
#define ND_CLAIM_H
#include "sequencer/sequencer.h"
#include "store/store.h"

#define ND_TX_BYTES 16
#define ND_ORDERS_VSHARD 0

/* cffi:begin */
typedef struct nd_claim {
    nd_tx last;
    int64_t now_ms; /* by which its transaction judges expiry here */
    uint64_t open;  /* 1 or 0 */
} nd_claim;

/* 1 = the vShard was claimed, 0 = never (*out is all 0), < 0 = fatal. */
int nd_claim_get(nd_store *s, uint32_t vshard, nd_claim *out);
int64_t nd_orders_epoch(nd_store *s);                   /* the newest; < 0 = fatal */
int nd_orders_raise_epoch(nd_store *s, uint64_t least); /* < 0 = fatal */
/* cffi:end */

/* As arguments carry it; false: these are no such bytes. */
bool nd_tx_take(const nd_arg *arg, nd_tx *tx);
/* Ends the transaction's claim: 1, with its time; 0 = it is not open, and nothing is changed; < 0 = fatal. */
int nd_claim_end(nd_store *s, uint32_t vshard, const nd_tx *tx, int64_t *now_ms);

/* The orders not settled, in a malloc'd table that the caller frees; returns how many, or < 0. *epoch: the newest. */
int nd_orders_kept(nd_store *s, uint64_t *epoch, nd_tx **out);
/* The parts that nd.order was given for the transaction, malloc'd; NULL: it is not there, or *failed < 0. */
uint8_t *nd_order_parts(nd_store *s, const nd_tx *tx, uint64_t *len, int *failed);

/* Calls fn with the name of each of these pages that the vShard has, until it returns less than 0. fn may read the store. */
typedef int (*nd_page_fn)(void *ctx, const nd_arg *name);
int nd_claim_pages(nd_store *s, uint32_t vshard, nd_page_fn fn, void *ctx);
#endif
