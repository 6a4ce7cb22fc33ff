/* series_rules.h: compaction rules between time series in different vShards: creating and deleting them, and listing
 * the updates that their targets have yet to receive.
 *
 * TS.CREATERULE and TS.DELETERULE read both series and give each its own command, like an element move
 * (element_move.h).
 */
#ifndef ND_GROUPS_TXN_SERIES_RULES_H
#define ND_GROUPS_TXN_SERIES_RULES_H
#include "groups/txn/element_move.h"

/* cffi:begin */
/* Whether compaction rules may have produced new updates for their target series since the last call. */
int nd_engine_has_series_updates(nd_engine *e);
/* Sets *p and *n to the updates for target series that are pending in the vShards that this worker leads, in the format
 * of series_outbox_collect. Returns the number of updates. *p is valid until the next event-loop iteration. */
uint32_t nd_engine_series_updates(nd_engine *e, const uint8_t **p, uint64_t *n);
/* cffi:end */

/* The series_rule_* functions parse a TS.CREATERULE or TS.DELETERULE, build its reads, and compute its writes, like
 * element_move_parse, element_move_add_reads and element_move_compute_writes (element_move.h). */
bool series_rule_parse(const command *c, element_move *m);
void series_rule_add_reads(const nd_engine *e, const element_move *m, bytes *from, bytes *to);
bool series_rule_compute_writes(nd_engine *e, const element_move *m, const bytes *from, const bytes *to, bytes *source,
                                bytes *target);
#endif
