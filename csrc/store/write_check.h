/* write_check.h: verifies the structure of the pages that a write will make LMDB change.
 *
 * LMDB copies a page to the heap, and then moves its nodes by the sizes that it finds there. With a damaged page it
 * overwrites the heap, which no trap can undo. A search has seen only a few of the nodes. Nor has it seen the page
 * beside its own, which LMDB uses if a deletion leaves a leaf under a quarter full, or a branch with one child.
 *
 * Invariant: a page is verified before the transaction copies it, so copies are trusted. The check reads no leaf that
 * LMDB would not read, except beside a branch with two children. LMDB's own tables, the list of free pages and the
 * table of tables, are not verified.
 */
#ifndef ND_WRITE_CHECK_H
#define ND_WRITE_CHECK_H
#include <lmdb.h>

/* Both return 0 if the write may go ahead, or else an LMDB code. They only read, and trap their faults. */
int nd_check_put(MDB_cursor *cursor, const MDB_val *key); /* moves the cursor to the key's leaf */
int nd_check_deletion(MDB_cursor *cursor);                /* of the row at the cursor */
#endif
