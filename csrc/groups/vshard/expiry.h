/* expiry.h: deletes expired keys and the pages of deleted collections, through the log. */
#ifndef ND_GROUPS_VSHARD_EXPIRY_H
#define ND_GROUPS_VSHARD_EXPIRY_H
#include "engine/engine.h"

/* cffi:begin */
/* Submits deletes for expired rows: about due_max of the rows in memory, and up to rows_max of those that are only on
 * disk. Returns the number of expired rows found, which is at least the limit if work is left. */
int nd_engine_sweep_expired(nd_engine *e, uint64_t stamp, uint64_t now_us, uint32_t due_max, uint32_t rows_max);
/* cffi:end */

/* Submits a background write that frees a limited number of storage pages of deleted collections, in one vShard (key
 * partition). Called after each commit. */
void submit_orphan_page_cleanup(nd_engine *e);
#endif
