/* mirror.h: on a mirror (a read-only copy of another cluster), runs the commands that the source cluster has logged. A
 * fence on each vShard (key partition) refuses all other writes.
 *
 * A record is one command with everything that its result depends on (little-endian, unaligned):
 *
 *   offset size
 *        0    4  bytes of the record
 *        4    8  index of its entry in the source's log
 *       12    8  timestamp of that entry
 *       20    8  time that the command uses for key expiry
 *       28    8  random seed of the entry, or of the slice (a distributed transaction's commands for one vShard)
 *       36    4  number of the command in the entry; in a slice, 2^31 + its number there
 *       40    2  apply level (log format version) of the entry
 *       42       the command, as in an entry (batch.c)
 *
 * nd.mirror token staged records   runs the records, if the fence has this token (0 without a fence). `staged` is the
 *                                  number of pages "staged/0", "staged/1" … whose records run first. They are deleted.
 * nd.mirror.rows chunk             stores rows given in the snapshot format (store.h). It only occurs in records.
 * nd.fence token how               changes the fence; see fence_apply.
 *
 * The process that receives the source's stream sets a new fencing token before it reads its saved position in that
 * stream. Records from an earlier receiver are refused from then on, so no record is applied twice.
 */
#ifndef ND_GROUPS_MIRROR_H
#define ND_GROUPS_MIRROR_H
#include "engine/engine.h"

/* cffi:begin */
/* Whether this worker has applied every write acknowledged so far for the group: the group is not halted, and is either
 * unreplicated or led here with a valid lease. */
bool nd_engine_is_up_to_date(nd_engine *e, uint32_t group);
/* Looks up a page (an internal row) by name in a vShard that this worker owns. Returns 1 if found, 0 if absent, or
 * -errno. The value is valid until the next call to the store. *hash is the page's contribution to nd_store_hash. */
int nd_store_peek_page(nd_store *s, uint32_t vshard, const uint8_t *name, uint32_t name_len, const uint8_t **val,
                       uint32_t *len, uint64_t *hash);
/* Whether the vShard has pages of deleted collections that are not freed yet. */
bool nd_has_orphan_pages(nd_store *s, uint32_t vshard);
/* cffi:end */

/* Applies nd.mirror, which runs commands from the source cluster, or nd.fence, which changes the write fence. */
void mirror_apply(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, nd_reply *reply);
#endif
