/* batch_members.h: a batch of transactions or scripts, and its members. coordinator/batches.h schedules the batches. */
#ifndef ND_GROUPS_TXN_BATCH_MEMBERS_H
#define ND_GROUPS_TXN_BATCH_MEMBERS_H
#include "engine/engine.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/participants.h"
#include "groups/txn/shares.h"

#define SLOW_STEP_MS 30000 /* after progress with large values, the coordinator extends a deadline by this time */

typedef struct batch_member { /* a client's transaction or script */
    struct batch_member *next;
    dest to;
    txn_request ask;     /* its buffers are allocated directly after this struct */
    uint64_t own_tag;    /* of its receipt, if its client is on this node and its batch has a commit record */
    uint64_t began_ms;   /* start of the member's deadline */
    uint64_t renewed_ms; /* when its client was last sent a progress notice, or 0 */
    size_t size;         /* bytes that it adds to a commit record, at most; without an element that it moves */
    bool writes, needs_space;
    bool alone;         /* must not share a batch */
    bool met_void_lock; /* so its next batch is judged */
    bool answered;      /* its client has the reply, or waits for another attempt */
    bool is_move;       /* the transaction is the one command in `move` */
    vshard_bits vshards;
    member_share *shares; /* for the vShards with commands, in ascending order; a move has its source first */
    uint32_t n_shares;
    bytes encoded_shares; /* what they point into, unless `ask` came divided; for a move, its two writes */
    element_move move;
    bool is_script;                 /* it is `call`, or a transaction that runs like a script; it has no shares */
    struct script_call *call;       /* NULL if the member is the transaction in `ask` */
    bytes found;                    /* an undeclared key that the script is known to need */
    struct script_history *history; /* of its first script, or NULL */
    bool finds_keys;                /* it is batched with all other scripts that use undeclared keys */
    bool mixes;                     /* it may share a batch with unrelated scripts, as of the last look at the queue */
    uint8_t mixes_left;             /* how many more such batches it may join */
    bool publishes;                 /* its run has published a message */
    bool watch_failed;              /* the locks of its batch of scripts have found a watched key changed */
    bool deferred; /* it is left to the next batch, because an earlier script may write a key that it watches */
    uint32_t operations_max;     /* where a run of this merged pipeline has stopped, or 0 */
    size_t allocated;            /* its size in the slab */
    size_t held_bytes;           /* the member's part of e->gathered_bytes */
    bytes reply;                 /* the reply to a move or script, or to a member that its batch has rejected */
    struct large_results *large; /* NULL unless it has staged values (scripts/large_results.h) */
} batch_member;

typedef struct txn_batch {
    batch_member *first;
    batch_member *left; /* the first script that did not run for lack of time, or NULL */
    uint32_t n;         /* the batch's initial number of members */
    batch_uses uses;
    uint64_t started_ms;
    uint64_t slow_until_ms; /* until then it counts as slow, but making progress (txn_batch_renew_deadline) */
    bool judged;            /* its commit record waits for what its locks find */
    bool mixes;             /* so do all its members */
    bool has_unrelated;     /* a script has joined it that conflicts with no earlier one */
    bool dissolved;         /* the batch was aborted, though no member is at fault */
    bool troubled;          /* all its members wait for a group that does not answer, so dissolving it would not help */
    bool stranded;          /* it only waits for the release of a lock whose vShard is away, as of the last tick */
} txn_batch;

/* Creates a member with a copy of `ask`. Set its vShards before queueing it. */
batch_member *batch_member_new(nd_engine *e, const txn_request *ask, const dest *to);
void batch_member_add_watched_vshards(batch_member *m);
void txn_batches_add(nd_engine *e, batch_member *m); /* queues a member */
/* Reports that a batch is making progress with large values. Its deadline restarts, as does that of the members that
 * wait for it, and these do not hold back others. A batch that has only just begun is left alone, unless
 * `at_once` says that a long computation may follow. */
void txn_batch_renew_deadline(nd_engine *e, dist_txn *s, bool at_once);
/* Whether the batch has reported progress, and the deadline that this gave it has not passed. */
bool txn_batch_is_slow(const nd_engine *e, const dist_txn *s);
/* Restarts the member's deadline, here and at its client's worker. Returns false if that is not due yet. */
bool batch_member_renew_deadline(nd_engine *e, batch_member *m, bool at_once);

/* ---- batch_conditions.c ---- */

/* Consumes the member's entries in the lock replies, and returns whether a key that it watches has changed by now_ms.
 * Call for each member in order, after participant_index_table. */
bool batch_member_watch_failed(const nd_engine *e, dist_txn *s, const batch_member *m, int64_t now_ms);
bool batch_member_watches_any(const batch_member *m, const write_set *written);
/* Whether a conditional commit record could decide the batch: all members write, with commands that are known before
 * the locks, none has met a void lock, and none watches what an earlier one writes. */
bool txn_batch_depends_only_on_watches(const txn_batch *b);
/* Adds the watched keys, and the reads that the moves need, to the lock requests. */
void txn_batch_request_conditions(nd_engine *e, dist_txn *s);
/* Judges the members by the replies to the lock requests, and gives the moves their writes. Takes out of the batch the
 * members that are `rejected`, whose reply it sets, and those that are `deferred` to a later batch, as they depend on an
 * earlier member's writes. */
void txn_batch_check_conditions(nd_engine *e, dist_txn *s, batch_member **rejected, batch_member **deferred);
#endif
