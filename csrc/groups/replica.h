/* replica.h: what Raft tells the worker about a group's replica: its role, other leaders' entries, and snapshots. */
#ifndef ND_GROUPS_REPLICA_H
#define ND_GROUPS_REPLICA_H
#include "engine/engine.h"

/* cffi:begin */
/* Sets whether the group has members on other nodes. If so, its entries are cached from now on; otherwise its cache is
 * freed. */
void nd_engine_set_replicated(nd_engine *e, uint32_t group, uint32_t shared);
/* Sets the replica's role. If `leads` is set, the replica accepts commands, and serves reads until its lease ends at
 * lease_us (CLOCK_BOOTTIME). `leader` is the leading member, or 0 if none is known. The leader and the term are
 * published in the metrics at once, where routing reads them. */
void nd_engine_set_role(nd_engine *e, uint32_t group, uint32_t leads, uint64_t lease_us, uint64_t term,
                        uint32_t leader);
/* Copies a log entry that did not come from this worker's batches of writes, such as another leader's entry, into the
 * cache. It replaces all cached entries from its index on. */
void nd_engine_cache_entry(nd_engine *e, uint32_t group, uint64_t index, uint64_t term, uint32_t kind, const uint8_t *p,
                           uint32_t len);
/* Records that a snapshot has replaced the log up to `index`. Pending writes that were proposed up to that index get
 * the error UNKNOWN, as they may or may not have been committed. */
void nd_engine_snapshot_installed(nd_engine *e, uint32_t group, uint64_t index, uint64_t term);
/* cffi:end */
#endif
