/* receipts.h: the replies to recent writes of other nodes, from which a new leader answers for the old one.
 *
 * A forwarded write is logged with its sender's tag (trailer.h), and each replica that applies it keeps a receipt. They
 * are only in memory, and applying never reads them, so they cannot make replicas differ. Their memory is bounded: the
 * group that holds most loses its oldest. Large replies have a pool of their own, so that they displace no tags.
 *
 * A write without a receipt was not applied, provided that it was sent within the time for which the vShard's receipts
 * are complete. A start, a snapshot's install and an eviction shorten that time.
 */
#ifndef ND_GROUPS_LOG_RECEIPTS_H
#define ND_GROUPS_LOG_RECEIPTS_H
#include "engine/group.h"

#define RECEIPT_POOL_BYTES (8u << 20) /* of each of the two pools; a larger reply is not kept */

enum receipt_form { /* the values are in the log and travel between nodes */
                    RECEIPT_NONE = 'n',
                    RECEIPT_REPLY = 'r',
                    RECEIPT_RESULTS = 'd', /* a transaction's results, which its sender merges (txn/shares.h) */
                    RECEIPT_LOST = 'l'     /* the write was applied, but its reply is not known */
};

typedef struct receipt {
    uint64_t tag;
    enum receipt_form form;
    nd_arg reply;
} receipt;

typedef struct receipt_search {
    receipt found; /* the caller sets the tag; the reply is valid until the next receipt is kept */
    uint32_t vshard;
    void *owner;
} receipt_search;

void receipts_init(nd_engine *e);
void receipts_free(nd_engine *e);
void receipts_keep(nd_engine *e, const group *g, const receipt *r);
/* Looks for all n tags in one pass, and sorts `searches` by tag. */
void receipts_find(const nd_engine *e, receipt_search *searches, uint32_t n);
uint64_t receipts_complete_for_us(const nd_engine *e, uint32_t vshard);
/* Call when the group's rows have got writes for which no receipts were kept. */
void receipts_mark_incomplete(nd_engine *e, const group *g);
#endif
