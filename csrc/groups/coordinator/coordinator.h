/* coordinator.h: the coordinator of distributed transactions, which stay strictly serializable through any crash.
 *
 * A transaction is split into commands on one vShard each; those vShards are its participants. The client's own worker
 * coordinates a read-only transaction without locks: it reads all vShards twice, and accepts the results if nothing
 * changed in between. On a single node, one round suffices if no vShard has changed since the read began.
 *
 * After three failed attempts, and whenever a transaction writes or has watched keys, the leader of group 0 coordinates
 * it. That worker locks the vShards (nd.claim), writes the commit record (nd.order) into its group's log, and sends
 * each participant its commands, called its slice. sequencer/sequencer.h decides when each step is due, and locks.h
 * describes the participants' side. The client gets its reply when all slices are applied. Transactions that have to
 * wait for others commit together, as one (batches.h).
 *
 * The phases of a transaction (enum dist_txn_phase in participants.h):
 *
 *     submitted
 *         |
 *         v
 *     UNSEQUENCED ----- both reads agree, or the sequencer's worker has replied -----> done
 *         |
 *         | it writes, watches, or failed to read three times
 *         v
 *     LOCKING --------- nothing to write, CONFLICT_WATCH, an error or the deadline --> done, locks released
 *       |  ^
 *       |  | a lock is late or void: the commit record is revoked, and a new attempt begins
 *       v  |
 *     LOGGING           the commit record is written once all locks are held, or at once (batches.h)
 *         |
 *         | the commit record is committed and all locks are held
 *         v
 *     APPLYING -------- all slices are applied: reply, then delete the commit record --------> done
 *
 * A new leader of group 0 finds unfinished commit records in the rows and completes them; a conditional one may
 * have to be revoked. When a coordinator loses its leadership, it hands transactions before LOGGING to its successor.
 * Later ones are in doubt, and get their replies from the successor (txn/commit_receipts.h). A client gets UNKNOWN if
 * its results were lost, as when an unreplicated participant crashes.
 */
#ifndef ND_GROUPS_TXN_COORDINATOR_H
#define ND_GROUPS_TXN_COORDINATOR_H
#include "engine/engine.h"
#include "groups/requests/request.h"

/* cffi:begin */
/* To take a snapshot in which no distributed transaction is partly applied, a reader pauses the sequencer, which orders
 * these transactions (workers/sidecar/moments.py). It compares this position before and after the snapshot: the
 * two differ if a transaction began, the sequencer restarted, or another worker was the coordinator meanwhile. */
typedef struct nd_position {
    uint64_t life, term, leader_generation, begun;
} nd_position;
/* Returns 1 and the sequencer's position, or -1 if this worker cannot be sure that it is the coordinator. */
int nd_engine_position(nd_engine *e, nd_position *position);
/* Keeps new distributed transactions from starting for at most duration_ms; the same token continues a pause. Returns 1
 * and the sequencer's position when no transaction is under way, 0 while some are, and -1 if this worker is not the
 * coordinator (the leader of group 0). */
int nd_engine_pause_transactions(nd_engine *e, uint64_t token, uint32_t duration_ms, nd_position *position);
/* Lets distributed transactions start again. Returns 1 and the sequencer's position, or -1 if this worker cannot be
 * sure that it is still the coordinator. */
int nd_engine_resume_transactions(nd_engine *e, uint64_t token, nd_position *position);
/* cffi:end */

#define LOCK_REPLY_BYTES 17 /* header size of the reply to a lock request; the read results follow */

void coordinator_init(nd_engine *e);
void coordinator_free(nd_engine *e);

/* Handles the reply to an internal request of the transaction protocol, which participants_send_request sent. */
void coordinator_on_reply(nd_engine *e, const dest *to, const uint8_t *p, size_t n);
void coordinator_tick(nd_engine *e); /* handles timeouts and retries; call about every 100 ms */
void coordinator_peer_died(nd_engine *e, uint32_t worker);
/* Handles a request to the transaction coordinator: to run a distributed transaction (nd.spread), to report its outcome
 * (nd.fate), or to log one of the coordinator's own records. Returns false for any other command. */
bool coordinator_handle_request(nd_engine *e, const vshard_request *req);
void coordinator_on_leader_change(
    nd_engine *e); /* call when the leader or term of group 0, which coordinates, may have changed */
void coordinator_advance(nd_engine *e); /* advances distributed transactions; call after commands and after commits */
#endif
