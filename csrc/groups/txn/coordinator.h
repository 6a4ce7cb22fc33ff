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
 *       |  | not all locks came in time: the commit record is revoked, and a new attempt begins
 *       v  |
 *     LOGGING           the commit record is written once all locks are held, or at once for unconditional writes
 *         |
 *         | the commit record is committed and all locks are held
 *         v
 *     APPLYING -------- all slices are applied: reply, then delete the commit record --------> done
 *
 * A new leader of group 0 finds unfinished commit records in the rows and completes them; they enter at LOCKING and
 * skip LOGGING. When a coordinator loses its leadership, it hands transactions before LOGGING to its successor. Clients
 * of later ones get UNKNOWN, as do clients whose results were lost in a crash.
 */
#ifndef ND_GROUPS_TXN_COORDINATOR_H
#define ND_GROUPS_TXN_COORDINATOR_H
#include "groups/requests/encoding.h"
#include "groups/scripts/key_cache.h"
#include "groups/txn/gathering.h"
#include "sequencer/sequencer.h"

/* cffi:begin */
/* To take a snapshot in which no distributed transaction is partly applied, SQL pauses the sequencer, which orders
 * these transactions (workers/engines/sql/run/isolation.py). SQL compares this position before and after the snapshot: the
 * two differ if a transaction began, the sequencer restarted, or another worker was the coordinator meanwhile. */
typedef struct nd_position {
    uint64_t life, term, leader_generation, begun;
} nd_position;
/* Keeps new distributed transactions from starting for at most duration_ms; the same token continues a pause. Returns 1
 * and the sequencer's position when no transaction is under way, 0 while some are, and -1 if this worker is not the
 * coordinator (the leader of group 0). */
int nd_engine_pause_transactions(nd_engine *e, uint64_t token, uint32_t duration_ms, nd_position *position);
/* Lets distributed transactions start again. Returns 1 and the sequencer's position, or -1 if this worker cannot be
 * sure that it is still the coordinator. */
int nd_engine_resume_transactions(nd_engine *e, uint64_t token, nd_position *position);
uint64_t nd_engine_transactions_moved_ms(const nd_engine *e); /* when a transaction last made progress here */
/* Sets the size above which a collection is copied page by page (partial.h). */
void nd_engine_set_partial_copy_threshold(nd_engine *e, uint32_t bytes_max);
void nd_engine_set_staging_threshold(nd_engine *e, uint32_t size); /* sets [clients] stage_bytes */
/* cffi:end */

#define LOCK_REPLY_BYTES 17 /* header size of the reply to a lock request; the read results follow */

#define SPARE_ARRAYS 8

struct dist_txn;
struct script_call;

typedef struct batch_queue { /* the transactions that wait for a batch (batches.h) */
    struct batch_member *first, *last;
    vshard_bits troubled; /* vShards that wait for a group that does not answer, as of the last tick */
    vshard_bits away;     /* those of them that have left a lock request and its release unanswered */
    bool ticked;          /* a tick has yet to be handled */
    uint64_t moved_ms;    /* when any transaction last made progress */
    vshard_bits stuck;    /* vShards on which nothing has moved for long, as of the last tick (txn_progress.h) */
    uint64_t renewed_ms;  /* when the deadlines were last renewed */
    gathering gathering;
} batch_queue;

typedef struct coordinator { /* a worker's state as coordinator of distributed transactions */
    struct dist_txn **v;     /* hash table of transactions, indexed by the low bits of their ids */
    uint32_t cap, n, last_id;
    nd_sequencer *sequencer; /* NULL if this worker has no replica of group 0 */
    bool begins;             /* the log entry that starts this coordinator's epoch is in flight */
    bool due;                /* the sequencer may have protocol steps ready to run */
    bool looked;             /* the store was searched for commit records left by a restart or a former leader */
    bool stale;              /* the log rejected a commit record, because a newer coordinator exists */
    uint64_t term; /* Raft term of group 0 while this worker coordinates; 0 otherwise, or if group 0 is unreplicated */
    uint32_t leader_generation; /* counts this worker's resignations as coordinator, to detect stale replies */
    /* Sends a command to another worker of this node (peer.c). */
    void (*forward)(nd_engine *e, uint32_t worker, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                    uint32_t argc, const dest *to);
    key_cache key_cache; /* cached copies of keys' values, on which distributed scripts run */
    workspace workspace; /* scratch store for commands that span vShards (workspace_acquire) */
    batch_queue queue;
    /* The participants of finished transactions, whose buffers are used again. */
    struct spare_array {
        struct participant *parts;
        uint32_t cap;
    } spares[SPARE_ARRAYS];
    uint32_t spares_n;
    list due_scripts;        /* ids of the optimistic scripts that can go on */
    list timed;              /* ids of the transactions whose time a successor would have to read from their locks */
    struct dist_txn *joined; /* the transaction whose client reply is being assembled, or NULL */
    uint16_t
        place[ND_VSHARDS]; /* by vShard: participant index + 1 in one transaction (participant_index_table), or 0 */
    const nd_cmdrow *commit_row, *settled_row, *epoch_row;
    const nd_cmdrow *restore_row; /* the RESTORE command, which writes back keys changed in the scratch store */
    const nd_cmdrow *popped_row, *silent_restore_row, *silent_delete_row;
    uint32_t copy_bytes_max;
    struct transfer *transfers; /* oldest first (transfer.h) */
    uint32_t last_transfer;     /* the newest id */
    uint32_t stage_bytes;       /* larger results are staged (scripts/large_results.h) */
    const nd_cmdrow *install_row;
} coordinator;

void coordinator_init(nd_engine *e);
void coordinator_free(nd_engine *e);

/* Returns the coordinating worker: group 0's worker if the transaction writes or watches keys, else this worker. */
uint32_t coordinator_worker(const nd_engine *e, bool writes, const txn_request *ask);
/* Starts a distributed transaction, whose reply goes to `to`. */
void coordinator_submit(nd_engine *e, const txn_request *ask, bool writes, const dest *to);
/* Starts a script whose keys span workers or groups. `found` is a key that the script needs but did not declare, or
 * NULL. */
void coordinator_submit_script(nd_engine *e, const struct script_call *call, const nd_arg *found, const dest *to);
/* Runs WATCH on keys of several workers, and replies with the keys' current versions, encoded as txn_request.watches. */
void coordinator_run_watch_command(nd_engine *e, const nd_arg *keys, uint32_t n, const dest *to);
/* Sends at most ND_VSHARDS commands, encoded as in a log entry, to their leaders at once. They are no transaction. The
 * reply is an error, or "+" and then each command's reply after its u32 length. */
void coordinator_send_each(nd_engine *e, const nd_arg *commands, const dest *to);
/* Sends a command to the leader of its vShard, and drops the reply. */
void coordinator_send_without_reply(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                    uint32_t argc);
/* Handles the reply to an internal request of the transaction protocol, which participants_send_request sent. */
void coordinator_on_reply(nd_engine *e, const dest *to, const uint8_t *p, size_t n);
/* Appends one command's reply, from a participant's results or the scratch store, while a distributed transaction's
 * reply is being assembled. Returns false if the command has no key, in which case the caller runs it. */
bool coordinator_reply(nd_engine *e, const command *c, nd_reply *reply);
/* Asks the coordinator for the outcome of a transaction that has held the vShard's lock for too long. */
void coordinator_query_outcome(nd_engine *e, uint32_t vshard, const nd_tx *tx);
void coordinator_tick(nd_engine *e); /* handles timeouts and retries; call about every 100 ms */
void coordinator_peer_died(nd_engine *e, uint32_t worker);
#endif
