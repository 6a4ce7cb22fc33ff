/* due.h: a priority queue of the table segments that hold expiring rows, earliest check first. It is a pairing heap
 * whose links are in the segments, so no call can fail. NULL is the empty heap. A segment is in at most one heap. */
#ifndef ND_DUE_H
#define ND_DUE_H
#include "store/memtable.h"

#define ND_DUE_NEVER INT64_MAX /* due time of a segment that is in no heap */

/* Schedules the segment for at_ms or earlier: inserts it, or moves it towards the top. */
void nd_expiry_heap_schedule(nd_seg **heap, nd_seg *seg, int64_t at_ms);
/* Removes the segment from the heap, if it is there. */
void nd_expiry_heap_remove(nd_seg **heap, nd_seg *seg);
/* Schedules `half`, which was split from `seg`, for the same time. */
void nd_expiry_heap_split_segment(nd_seg *seg, nd_seg *half);
#endif
