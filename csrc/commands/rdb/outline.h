/* outline.h: what nd.copy and nd.borrow send in place of the dump of a large value (groups/txn/partial.h).
 *
 * An outline is OUTLINE_MARK, u8 type, u8 length of the key's row, u64 estimated size of all pages, the row, and page
 * records for the roots and both ends of the trees. A page record is u64 number, u32 length and the page's bytes.
 * The outline of a string or JSON document has the value's length as its size, and neither a row nor pages.
 */
#ifndef ND_COMMANDS_RDB_OUTLINE_H
#define ND_COMMANDS_RDB_OUTLINE_H
#include "commands/cmd.h"

#define OUTLINE_MARK 'p'
#define OUTLINE_HEADER 11
#define PAGE_RECORD_HEADER 12
#define PAGE_LEFT_OUT UINT32_MAX /* as a record's length: no bytes follow, and the page must be requested */

/* Replies with the outline of argv[1] if that is a collection whose pages exceed bytes_max. Returns false otherwise. */
bool reply_outline_if_large_collection(nd_cmd *c, uint32_t bytes_max);
bool reply_outline_if_large_row(nd_cmd *c, uint32_t bytes_max); /* the same for a string or document */
/* Appends a page record. `row` is NULL to leave the page out. */
void page_record_add(nd_reply *to, uint64_t page, const nd_row *row);
#endif
