/* tree_tail.h: lets an install append rows in the middle of the LMDB tree.
 *
 * LMDB fills its pages only with rows that are appended at the very end, and otherwise leaves them half empty. The keys of a new
 * slice sort before the pages of all slices, but those are often few. So a write transaction may remove the rows after the slice
 * (the tail), append its own, and restore the tail byte for byte. No reader sees the state in between.
 */
#ifndef ND_TREE_TAIL_H
#define ND_TREE_TAIL_H
#include "store/lmdbio.h"

typedef struct nd_tree_tail nd_tree_tail;

/* Moves the rows of all slices after `slice` into *out, unless they exceed bytes_max or one is damaged. Returns 0 or -errno.
 * nd_tree_tail_restore must follow in either case. */
int nd_tree_tail_remove(const nd_lmdb *io, nd_wtx *w, uint32_t slice, uint64_t bytes_max, nd_tree_tail **out);
/* Frees the tail, after writing it back if `rc`, the transaction's result so far, is 0. Returns the new result. */
int nd_tree_tail_restore(nd_wtx *w, nd_tree_tail *tail, int rc);
#endif
