/* readahead.h: asks the kernel for the pages of an LMDB table before LMDB reads them.
 *
 * The map has no readahead, because the pages of an old table are scattered. So LMDB alone reads one memory page at a time.
 * This code descends the branch pages itself, to request whole pages, and several at once. A request is only a hint: nothing
 * that is read here reaches a row, and a damaged page ends the call without an error.
 */
#ifndef ND_READAHEAD_H
#define ND_READAHEAD_H
#include <lmdb.h>

#include "base/nd.h"

#define ND_REMEMBERED_LEVELS 4

/* A table as of one transaction. It is valid until that ends or the map moves. Without a map, it makes no requests. */
typedef struct nd_table_view {
    const uint8_t *map;
    uint64_t root, pages, branch_pages, file_pages;
    uint32_t depth, page_bytes;
    int fd;
    uint64_t requested[ND_REMEMBERED_LEVELS]; /* the last page that nd_request_leaf has requested at each level */
} nd_table_view;

/* The table must have been opened. A write transaction must have changed nothing yet. */
nd_table_view nd_table_view_of(MDB_txn *txn, const char *table);
/* Requests the leaf of a key. It waits for the branches above it, but not for the leaf. Keys in order cost one
 * request for each page. */
void nd_request_leaf(nd_table_view *view, const MDB_val *key);
/* Requests some of the pages that a walk from this key needs for so many rows or bytes, and waits for none. Returns
 * the number of the first that is not in the page cache, or 0 if all are. */
uint64_t nd_request_range(const nd_table_view *view, const MDB_val *from, uint64_t rows, uint64_t bytes, bool values);

/* Keeps the requests ahead of a cursor. Set the first two fields, and zero the others. */
typedef struct nd_readahead {
    nd_table_view view;
    bool values;         /* large values are read whole, not only their beginnings */
    uint64_t leaf;       /* the cursor's page */
    uint32_t steps_left; /* leaves and large values until the next requests */
} nd_readahead;

/* Call it with each row that the cursor reaches. Returns the bytes of the pages that the cursor has thereby entered. */
uint64_t nd_readahead_advance(nd_readahead *ahead, const MDB_val *key, const MDB_val *value);
/* Whether this thread has read from a disk, or requested to, since its last call with this counter. */
bool nd_thread_has_read_disk(long *reads);
void nd_request_file_bytes(int fd, uint64_t at, uint64_t bytes);
#endif
