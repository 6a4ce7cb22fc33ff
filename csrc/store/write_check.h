/* write_check.h: verifies the structure of the pages that a write will make LMDB change.
 *
 * LMDB copies a page to the heap, and then moves its nodes by the sizes that it finds there. With a damaged page it
 * overwrites the heap, which no trap can undo. A search has seen only a few of the nodes. Nor has it seen the page
 * beside its own, which LMDB uses if a deletion leaves a leaf under a quarter full, or a branch with one child.
 *
 * Invariant: a page is verified before the transaction copies it, so copies are trusted. The check reads no leaf that
 * LMDB would not read, except beside a branch with two children. LMDB's own tables are not verified here: the
 * table of tables is read when the store is opened, and so is the list of free pages (free_list.h).
 */
#ifndef ND_WRITE_CHECK_H
#define ND_WRITE_CHECK_H
#include <lmdb.h>

/* Both return 0 if the write may go ahead, or else an LMDB code. They only read, and trap their faults. */
int nd_check_put(MDB_cursor *cursor, const MDB_val *key); /* moves the cursor to the key's leaf */
int nd_check_deletion(MDB_cursor *cursor);                /* of the row at the cursor */
/* For a walk over all rows of a table: verifies the pages that the cursor has just entered. */
int nd_check_walked_row(MDB_cursor *cursor);
/* Whether the checks can find a cursor's pages with this build of LMDB. The cursor must be at a row. */
bool nd_write_check_knows_layout(MDB_cursor *cursor);
#endif
