/* coordinator_state.h: a worker's state as the coordinator of distributed transactions (coordinator/coordinator.h). */
#ifndef ND_GROUPS_TXN_COORDINATOR_STATE_H
#define ND_GROUPS_TXN_COORDINATOR_STATE_H
#include "base/slab.h"
#include "engine/engine.h"
#include "groups/txn/cluster_gathering.h"
#include "groups/txn/gathering.h"
#include "groups/txn/key_cache.h"

/* cffi:begin */
uint64_t nd_engine_transactions_moved_ms(const nd_engine *e); /* when a transaction last made progress here */
/* Sets the size above which a collection is copied page by page (partial.h). */
void nd_engine_set_partial_copy_threshold(nd_engine *e, uint32_t bytes_max);
/* cffi:end */

#define SPARE_ARRAYS 8
#define SCRATCH_BYTES_KEPT 1048576

struct dist_txn;

typedef struct batch_uses { /* what makes a later member wait for some earlier ones */
    vshard_bits vshards;
    bool finds_keys;
} batch_uses;

typedef struct blocked_members { /* those at the queue's front that need no look until what blocks them changes */
    struct batch_member *last;   /* NULL if there are none */
    batch_uses busy;             /* what blocks them */
    batch_uses blocked;          /* that, and what they use */
    bool takes_commands;
} blocked_members;

typedef struct batch_queue { /* the transactions that wait for a batch (batches.h) */
    struct batch_member *first, *last;
    blocked_members front;
    vshard_bits troubled; /* vShards that wait for a group that does not answer, as of the last tick */
    vshard_bits away;     /* those of them that have left a lock request and its release unanswered */
    bool ticked;          /* a tick has yet to be handled */
    uint64_t moved_ms;    /* when any transaction last made progress */
    vshard_bits stuck;    /* vShards on which nothing has moved for long, as of the last tick (txn_progress.h) */
    uint64_t renewed_ms;  /* when the deadlines were last renewed */
    uint32_t judged_left; /* so many batches with watches are judged before the next has a conditional commit record */
    gathering gathering;
    cluster_gathering cluster_gathering;
} batch_queue;

typedef struct spare_arrays { /* the participants of finished transactions, whose buffers are used again */
    struct spare_array {
        struct participant *parts;
        uint32_t cap;
    } v[SPARE_ARRAYS];
    uint32_t n;
} spare_arrays;

typedef struct share_results {       /* the results of a transaction's shares (shares.h) */
    const uint8_t *next[ND_VSHARDS]; /* by vShard: the result of its next command, after its u32 length */
} share_results;

typedef struct bundle_head { /* what the steps of a bundle have in common (coordinator/bundles.h) */
    uint32_t size;           /* of the bundle, with this head */
    uint32_t id;             /* of the transaction */
    nd_tx tx;
    int64_t time_ms;
    uint8_t what, resp;
    bool lacks_time; /* slices must begin with `time_ms` */
} bundle_head;

typedef struct outgoing_bundles {
    bytes all;
    bundle_head head; /* of the last one, while it takes steps; else its size is 0 */
} outgoing_bundles;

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
    void (*forward)(nd_engine *e, uint32_t worker, const vshard_request *req);
    key_cache key_cache; /* cached copies of keys' values, on which distributed scripts run */
    workspace workspace; /* scratch store for commands that span vShards (workspace_acquire) */
    batch_queue queue;
    nd_slab members;         /* memory of the batches' members, which malloc would scatter */
    spare_arrays spares[2];  /* with room for few participants, and for many */
    list due_scripts;        /* ids of the optimistic scripts that can go on */
    list timed;              /* ids of the transactions whose time a successor would have to read from their locks */
    struct dist_txn *joined; /* the transaction whose client reply is being assembled, or NULL */
    share_results *merged;   /* likewise, for a member of a batch of commands */
    struct unsettled_txn *unsettled; /* as a replica of group 0: commit records that list members (commit_receipts.h) */
    outgoing_bundles bundles[ND_WORKERS_MAX]; /* by worker */
    bytes timed_slice;                        /* a slice of a received bundle, until it is submitted */
    bytes joined_steps, joined_counts;        /* the arguments of a group step, until it is in a bundle */
    bytes shares;  /* those of a client's transaction, until they are sent (turn/divided.h) */
    bytes results; /* a member's results, until they are sent */
    uint16_t
        place[ND_VSHARDS]; /* by vShard: participant index + 1 in one transaction (participant_index_table), or 0 */
    const nd_cmdrow *commit_row, *settled_row, *epoch_row, *bundle_row;
    const nd_cmdrow *restore_row; /* the RESTORE command, which writes back keys changed in the scratch store */
    const nd_cmdrow *popped_row, *silent_restore_row, *silent_delete_row;
    uint32_t copy_bytes_max;
    struct transfer *transfers; /* oldest first (transfer.h) */
    uint32_t last_transfer;     /* the newest id */
    uint32_t stage_bytes;       /* larger results are staged (scripts/large_results.h) */
    const nd_cmdrow *install_row;
} coordinator;

/* Empties a buffer that is used again and again, and frees it if it has grown large. */
static inline void scratch_clear(bytes *b)
{
    b->len = 0;
    if (b->cap <= SCRATCH_BYTES_KEPT)
        return;
    free(b->p);
    *b = (bytes){0};
}
#endif
