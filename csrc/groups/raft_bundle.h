/* raft_bundle.h: the wire format of Raft's fast path (raft/fast_path.h): the appends and replies of many groups in one
 * message body.
 *
 *   u32 number of messages, u32 0
 *   the messages, laid out as nd_fast_path_msg
 *   the entries of the appends, in order, each as u32 bytes, u32 kind, payload (log_tail.h)
 *
 * Integers are little-endian. A peer's bundle is validated before any part of it is used.
 */
#ifndef ND_RAFT_BUNDLE_H
#define ND_RAFT_BUNDLE_H
#include "groups/log_tail.h"
#include "raft/fast_path.h"

/* cffi:begin */
/* How many of the messages go into one body of at most bytes_max, one at least, and its *bytes. 0: the tail has not all entries of
 * the first one. */
uint32_t nd_raft_bundle_fit(nd_engine *e, const nd_fast_path_msg *msgs, uint32_t n, uint64_t bytes_max,
                            uint64_t *bytes);
void nd_raft_bundle_write(nd_engine *e, const nd_fast_path_msg *msgs, uint32_t n, uint8_t *out);
/* The number of messages and of *entries, or -EBADMSG. The functions below want a body that was checked. */
int64_t nd_raft_bundle_check(const uint8_t *body, uint64_t len, uint32_t *entries);
/* Groups that the body speaks of and s does not hold, perhaps repeated: how many of at most ND_GROUPS_MAX. */
uint32_t nd_raft_bundle_unheld(const nd_fast_path *s, const uint8_t *body, uint32_t *groups);
/* Give s what it takes of peer's body. recs: room for all entries; gets those to be written with the turn, which point into the body,
 * and *recs_n is their number. left: numbers of the messages that s does not take; returns how many. */
uint32_t nd_raft_bundle_take(nd_engine *e, nd_fast_path *s, uint32_t peer, const uint8_t *body, uint64_t turn,
                             uint64_t now_us, nd_wal_rec *recs, uint32_t *recs_n, uint32_t *left);
/* cffi:end */
#endif
