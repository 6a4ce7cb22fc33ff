/* staged.h: moves a collection to another vShard page by page, without decoding its elements.
 *
 * The pages arrive in a staging row, and are numbered from 1 without gaps. Until the last has arrived they form no
 * tree, so a flag in the row says that they are deleted by number. docs/internals/formats/collections.md has the bytes.
 */
#ifndef ND_STAGED_H
#define ND_STAGED_H
#include "store/coll.h"

/* Whether the row's elements are in pages. */
bool nd_row_is_paged(const nd_row *row);
bool nd_row_is_staging(const nd_row *row);
/* Sets the roots, heights and page names in *h from a paged row or a staging row. */
void nd_pages_open(nd_coll *h, nd_store *s, uint32_t vshard, const uint8_t *row);
/* Encodes the row of a paged collection, and returns its length. */
uint32_t nd_pages_encode_root_row(const nd_coll *h, uint8_t row[ND_OWNER_BYTES_MAX]);
/* Returns 1 and the page, 0 if the store does not have it, or -errno. */
int nd_pages_get(const nd_coll *h, uint64_t page, nd_row *out);
/* Returns the child that the branch's entry at offset *at names, and advances *at. */
uint64_t nd_branch_child(const uint8_t *branch, uint32_t *at);
void nd_branch_set_child(uint8_t *branch, uint32_t at, uint64_t page);

/* Opens a staging row, expired or not, and returns 1. If there is none, opens an empty one whose pages will be named
 * after `origin`, and returns 0. h->next is the number of the next page. */
int nd_staged_open(nd_coll *h, nd_store *s, uint32_t vshard, const nd_arg *name, nd_origin origin);
/* Adds a page. Returns -EEXIST if another collection has a page of that name. */
int nd_staged_add(nd_coll *h, const nd_arg *page);
int nd_staged_save(nd_coll *h, int64_t expire_ms);
/* Replaces `key` by the staged value, and deletes the staging row. `value` gives the type, the expiry time and the row
 * that describes the trees. If that row is empty, page 1 is the whole value. */
int nd_staged_install(nd_coll *h, const nd_arg *key, const nd_row *value);
/* Deletes up to pages_max pages of the vShard's newest orphan, which is this staging row. */
int nd_staged_free(nd_store *s, uint32_t vshard, const uint8_t *row, uint32_t pages_max);
#endif
