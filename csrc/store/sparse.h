/* sparse.h: partial copies of large strings and JSON documents, in a private store (groups/txn/partial.h).
 *
 * The key of such a copy has a sparse row, which holds only the value's type and length. The bytes are in pages of
 * ND_SPARSE_PAGE_BYTES, numbered by their position, and every lookup of one passes the page hook (pages.h).
 *
 * An ordinary lookup needs all pages, and replaces the sparse row by the whole value. Commands that need less use
 * nd_store_get_header, nd_store_load_range and nd_store_edit_begin (store.h). These do not fail if a page is absent:
 * they take it for zeros, so that one run reveals all absent pages to the hook.
 */
#ifndef ND_STORE_SPARSE_H
#define ND_STORE_SPARSE_H
#include "store/pages.h"

#define ND_SPARSE_PAGE_BYTES 1024 /* page numbers travel between nodes, so this must not change */

static inline bool nd_sparse_supports_type(uint8_t type) { return type == ND_TYPE_STRING || type == ND_TYPE_JSON; }
static inline uint32_t nd_sparse_page_count(uint32_t len)
{
    return (len + ND_SPARSE_PAGE_BYTES - 1) / ND_SPARSE_PAGE_BYTES;
}

/* Sets *page to one page of a real value. Returns false if the value has no such page. */
bool nd_sparse_page_of(const nd_row *value, uint64_t number, nd_row *page);
/* Stores a sparse row with the type, length and expiry time of `header`. Its pages are named after `origin`. Returns 0 or
 * -errno. */
int nd_sparse_put(nd_store *s, const nd_arg *key, const nd_row *header, const nd_page_id *origin);

/* ---- for store.c and store_pages.c; `row` is the key's sparse row ---- */

void nd_sparse_describe(nd_row *row); /* gives the row its value's type and length, and no bytes */
/* Replaces the row by the whole value, and returns as nd_store_get does. Without a page hook, it leaves the row alone. */
int nd_sparse_load_whole(nd_store *s, const nd_arg *key, nd_row *row);
int nd_sparse_edit_begin(nd_store *s, const nd_arg *key, uint32_t lo, uint32_t hi, uint32_t len_new, uint8_t **p);
void nd_sparse_edit_end(nd_store *s);
#endif
