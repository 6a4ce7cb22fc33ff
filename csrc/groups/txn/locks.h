/* locks.h: the vShard locks of distributed transactions (coordinator.h), at the worker that owns the rows.
 *
 * The command nd.claim takes a lock. From the time a lock is submitted to the log until the transaction's commands for
 * that vShard (its slice) are applied, nothing else writes the keys that it uses, or reads those that it writes. Such
 * commands, and the next lock, are queued here in order and resume afterwards. Commands on other keys pass. The request
 * names the keys in filters (key_sets.h), which are not stored: a reloaded lock covers all keys.
 *
 * FLUSHALL waits until no vShard of the group is locked, and later locks in the group wait behind it. Held locks are
 * stored with the rows (commands/txn_records.h) and reloaded after a start. If a lock is held for too long, the
 * coordinator is asked for the transaction's outcome.
 *
 * In a cluster, the group's leader does all this. It loads the stored locks once its first log entry is applied, and
 * enforces them for as long as it leads in that term. Commands that still wait when it steps down go to the next
 * leader.
 */
#ifndef ND_GROUPS_TXN_LOCKS_H
#define ND_GROUPS_TXN_LOCKS_H
#include "groups/requests/group_steps.h"
#include "groups/requests/request.h"
#include "groups/rows/entry_time.h"

/* The results of a slice travel in one message, together with the errors for those that are left out. */
#define RESULTS_BYTES_MAX (ND_RING_MESSAGE_BYTES_MAX - (16u << 20))

/* The status byte of a reply to a lock request (nd.claim) or to a request to apply and unlock (nd.slice). The values
 * travel between nodes and must not change. */
enum lock_reply {
    LOCK_HELD = 'h',          /* nd.claim: lock granted; the results of the reads follow */
    LOCK_FENCED = 'f',        /* nd.claim: lock granted, but the vShard is a read-only mirror */
    LOCK_WATCH_CHANGED = 'w', /* nd.claim: lock granted, but it is void or a watched key has changed */
    LOCK_BUSY = 'b',          /* nd.claim: an earlier transaction still holds the lock; retry */
    LOCK_OVER = 'o',          /* either request: the lock was already released, or can no longer be taken */
    LOCK_APPLIED = 'd'        /* nd.slice: the commands ran and the lock is released; results follow */
};

/* Whether a lock request (nd.claim), apply request (nd.slice), group step or optimistic read (nd.glance) from another
 * node is well formed. */
bool locks_are_well_formed(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc);
/* Returns the row of the command at offset *at, and advances *at. Returns NULL unless it is validly encoded, as in a log
 * entry, and can run in this vShard. */
const nd_cmdrow *locks_check_next_command(nd_engine *e, const nd_arg *commands, size_t *at, uint32_t vshard);
/* Applies a committed command of the distributed transaction protocol, such as a lock request (nd.claim). */
void locks_apply_protocol_command(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                  uint32_t argc, const entry_time *when, nd_reply *reply);
/* Applies one vShard's part of the group step in `argv`, and appends its reply. */
void locks_apply_vshard_step(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, const vshard_step *step,
                             const entry_time *when, nd_reply *reply);
void locks_tick(nd_engine *e); /* asks the coordinator for the outcome of transactions that hold locks too long */
/* Handles a distributed transaction's request from any worker: nd.claim (lock a vShard), nd.slice (write to it and
 * unlock), a group step of either, or nd.glance (optimistic read). Returns false for any other command. */
bool locks_handle_request(nd_engine *e, const vshard_request *req);
/* Lists the rows that a batch's lock requests and slices will use, before it is applied. */
void locks_list_rows_for_prefetch(nd_engine *e, const batch *b, nd_prefetch_list *rows);
/* Prefetches the rows that a group step will use in the vShards before `end`. Overwrites e->argv. */
void locks_prefetch_group_step(nd_engine *e, step_walk w, uint32_t end);
#endif
