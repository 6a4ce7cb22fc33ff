/* free_list.h: reads and verifies LMDB's list of free pages.
 *
 * LMDB overwrites the pages that the list names, and trusts its counts and their order. So the list is verified before a
 * store's first write, and before holes are punched by it.
 */
#ifndef ND_FREE_LIST_H
#define ND_FREE_LIST_H
#include <lmdb.h>

#include "base/nd.h"

typedef struct nd_page_set {
    uint8_t *bits; /* one for each page of the file */
    size_t pages;
} nd_page_set;

static inline bool nd_page_set_has(const nd_page_set *set, size_t page)
{
    return page < set->pages && set->bits[page / 8] >> page % 8 & 1;
}

/* Collects the pages that were freed by transactions before `txn_end`. `txn` must be a read transaction. Returns 0, ENOMEM,
 * or an LMDB code if that part of the list is damaged. The caller frees out->bits in any case. */
int nd_read_free_list(MDB_txn *txn, size_t txn_end, nd_page_set *out);
#endif
