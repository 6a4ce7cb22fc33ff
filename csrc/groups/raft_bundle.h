/* raft_bundle.h: the wire format of Raft's fast path, the steady-state replication in C (raft/fast_path.h). A bundle is
 * one message body with the AppendEntries requests and replies of many groups.
 *
 *   u32 number of messages, u32 0
 *   the messages, laid out as nd_fast_path_msg
 *   the entries of the appends, in order, each as u32 bytes, u32 kind, payload (log_tail.h)
 *
 * Integers are little-endian. A peer's bundle is validated before any part of it is used.
 */
#ifndef ND_RAFT_BUNDLE_H
#define ND_RAFT_BUNDLE_H
#include "engine/engine.h"
#include "raft/fast_path.h"

/* cffi:begin */
/* Returns how many of the Raft messages fit into a bundle of bytes_max bytes, and sets *bytes to its size. The first
 * message is included even if it is larger. Returns 0 if some of the first message's entries are not cached in memory
 * (log_tail.h). */
uint32_t nd_raft_bundle_count_fitting(nd_engine *e, const nd_fast_path_msg *msgs, uint32_t n, uint64_t bytes_max,
                                      uint64_t *bytes);
void nd_raft_bundle_write(nd_engine *e, const nd_fast_path_msg *msgs, uint32_t n, uint8_t *out);
/* Validates a received bundle. Returns its number of Raft messages and sets *entries to its number of log entries, or
 * returns -EBADMSG. The functions below require a validated bundle. */
int64_t nd_raft_bundle_check(const uint8_t *body, uint64_t len, uint32_t *entries);
/* Lists the groups that have messages in the bundle but whose Raft state is in Python, not in the C fast path, possibly
 * with duplicates. Returns their number, at most ND_GROUPS_MAX. */
uint32_t nd_raft_bundle_slow_path_groups(const nd_fast_path *s, const uint8_t *body, uint32_t *groups);
/* Passes the Raft messages in a peer's bundle to the C fast path. `recs` must have room for all entries, and receives
 * the *recs_n log records to write in this event-loop iteration; they point into `body`. `left` receives the positions
 * of the messages that the fast path did not accept, and their number is returned. */
uint32_t nd_raft_bundle_process(nd_engine *e, nd_fast_path *s, uint32_t peer, const uint8_t *body, uint64_t turn,
                                uint64_t now_us, nd_wal_rec *recs, uint32_t *recs_n, uint32_t *left);
/* cffi:end */
#endif
