/* stalled_writes.h: keeps other commands from the keys of writes that are stuck on their way into the log.
 *
 * A batch cannot drop a write, even if its client has got UNKNOWN, as when the disk hangs. A read of its key would find
 * the old value, and the write would land afterwards. So, before the deadline of a batch that makes no progress, its keys
 * count as locked (queues/lock_table.h) until it is applied or given up, even if the log moves again.
 */
#ifndef ND_GROUPS_TXN_STALLED_WRITES_H
#define ND_GROUPS_TXN_STALLED_WRITES_H
#include "engine/engine.h"

/* Call before a turn's commands, and before waiting commands resume. Overwrites e->argv. */
void stalled_writes_update(nd_engine *e);
#endif
