/* refusal.h: what happens to the commands of a batch that will not commit: they are refused, or tried again. */
#ifndef ND_GROUPS_REFUSAL_H
#define ND_GROUPS_REFUSAL_H
#include "engine/engine.h"
#include "engine/group.h"

/* cffi:begin */
/* Halts the group: from now on, commands for its keys, including reads, get this error, unless they can be forwarded to
 * another replica. Writes that were proposed but not committed get UNKNOWN. Reads that cover the whole group still run.
 * Must not be called while a log append is in flight. */
void nd_engine_halt(nd_engine *e, uint32_t group, const char *text);
/* cffi:end */

/* Requeues the commands of unproposed batches of writes, to be sent to the group's leader, and releases the batches. */
void batches_requeue_for_leader(nd_engine *e, batch *b);
/* Resubmits the batches' commands to the groups that now own their vShards, and releases the batches. */
void batches_resubmit(nd_engine *e, batch *b);
/* Fails the batch's writes with the error `text`. */
void refuse_batch(nd_engine *e, batch *b, const char *text);
/* Handles the proposed batches that can no longer commit, because an entry of this term is committed at this index. None
 * of their commands ran, so they may be retried on the new leader. */
void retry_overwritten_batches(nd_engine *e, group *g, uint64_t index, uint64_t term);
/* Forgets the entries up to `index`, which will never be applied here. Their clients get UNKNOWN. */
void discard_entries_up_to(nd_engine *e, group *g, uint64_t index);
#endif
