/* check.h: finds and repairs damage in one collection.
 *
 * The leaves of the main tree are the truth. The counts in branches, and the tree of a sorted set's members, follow from them and
 * can be rewritten. A page that is missing or malformed cannot. A repair depends only on the stored bytes, so replicas that differ
 * only in their counts are equal afterwards.
 */
#ifndef ND_CHECK_H
#define ND_CHECK_H
#include "store/coll.h"

/* cffi:begin */
/* Kinds of damage, as bits. */
#define ND_DAMAGE_COUNTS 1  /* a branch's count differs from the number of elements below it */
#define ND_DAMAGE_MEMBERS 2 /* the two trees of a sorted set disagree */
#define ND_DAMAGE_PAGES 4   /* a page is missing or malformed */
#define ND_DAMAGE_KEY 8     /* the key itself is malformed (base/database.h); commands/cmd_check.h finds this */
/* cffi:end */

/* Returns true if the row holds all elements of its collection, and they are well-formed. Such a row needs no further check. */
bool nd_coll_is_valid_inline_row(const nd_row *row);
/* Checks the next slice of a collection and returns the damage found in it. *cursor is 0 at the beginning and at the end. The
 * collection may change between calls. *work grows by the number of pages read. */
uint32_t nd_coll_check(nd_coll *h, uint64_t *cursor, uint64_t *work);
/* Repairs the given kinds of damage in the whole collection and returns those that it found. If that includes ND_DAMAGE_PAGES,
 * the repair stopped there. The handle is not valid afterwards. */
uint32_t nd_coll_repair(nd_coll *h, uint32_t kinds);
#endif
