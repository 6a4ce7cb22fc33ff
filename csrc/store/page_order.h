/* page_order.h: where the pages of collections lie in the store's file.
 *
 * A slice has one of two orders for as long as it lives. In the first, all pages lie by the hash of their names. In the second,
 * a collection's pages lie next to each other, in the order in which they were made. Older versions know only the first.
 */
#ifndef ND_PAGE_ORDER_H
#define ND_PAGE_ORDER_H
#include "store/store.h"

/* cffi:begin */
/* Sets whether new slices keep a collection's pages adjacent. The default is false. */
void nd_store_set_adjacent_pages(nd_store *s, bool adjacent);
/* cffi:end */
#endif
