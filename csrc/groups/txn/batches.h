/* batches.h: transactions that wait at the coordinator commit together.
 *
 * A batch is one transaction of the protocol (coordinator.h). Each of its slices has the members' commands for that
 * vShard, in the members' order, so logs, recovery, splits, backups and mirrors know nothing of batches. A transaction
 * starts at once unless an earlier batch is still locking or committing one of its vShards. All that waited then form
 * the next batch. On a single node, commands on other vShards also wait briefly for an unconditional batch's locks.
 *
 * A batch has one time, the latest of its locks. By that time all its commands and watched keys judge expiry.
 *
 * If a member watches keys or moves an element, the batch is judged under its locks (batch_conditions.c). Otherwise its
 * commit record is logged while the locks are being taken.
 *
 * Scripts wait in the same queue, but form batches of their own, because they run at the coordinator
 * (scripts/distributed.h). A script never overtakes one that shares a vShard or its connection. Scripts with
 * undeclared keys may share any vShard, so they all count as conflicting, and form common batches.
 *
 * A member's failure is its own:
 * - If a lock is refused, as by a full disk, the members start again, each in a batch of its own.
 * - If a group does not answer, the batch is dissolved, and the members that need that group are kept apart.
 * - A member that needs a vShard which is known to be away takes no locks, and holds back only its own connection.
 * - After the commit, a member is answered within a tick once its own vShards have applied their slices.
 * - Deadlines and output_bytes_max count for each member.
 */
#ifndef ND_GROUPS_TXN_BATCHES_H
#define ND_GROUPS_TXN_BATCHES_H
#include "groups/txn/participants.h"

#define SLOW_STEP_MS 30000 /* after progress with large values, the coordinator extends a deadline by this time */

typedef struct member_share { /* a member's part of one participant */
    uint16_t vshard;
    uint16_t part;     /* index of the participant in the member's current batch */
    uint32_t commands; /* how many of the slice's commands are the member's */
} member_share;

typedef struct batch_member { /* a client's transaction or script */
    struct batch_member *next;
    dest to;
    txn_request ask;     /* its buffers are allocated directly after this struct */
    uint64_t began_ms;   /* start of the member's deadline */
    uint64_t renewed_ms; /* when its client was last sent a progress notice, or 0 */
    size_t size;         /* bytes that it adds to a commit record, at most; without an element that it moves */
    bool writes, needs_space;
    bool alone;    /* must not share a batch */
    bool answered; /* its client has the reply, or waits for another attempt */
    bool is_move;  /* the transaction is the one command in `move` */
    vshard_bits vshards;
    member_share *shares; /* one for each of `vshards`; a move has its source first */
    uint32_t n_shares;
    element_move move;
    bool is_script;                 /* it is `call`, or a transaction that runs like a script; it has no shares */
    struct script_call *call;       /* NULL if the member is the transaction in `ask` */
    bytes found;                    /* an undeclared key that the script is known to need */
    struct script_history *history; /* of its first script, or NULL */
    bool finds_keys;                /* it is batched with all other scripts that use undeclared keys */
    bool watch_failed;              /* the locks of its batch of scripts have found a watched key changed */
    bool deferred; /* it is left to the next batch, because an earlier script may write a key that it watches */
    uint32_t operations_max;     /* where a run of this merged pipeline has stopped, or 0 */
    uint64_t pipeline;           /* a hash of the connection, if the order of its scripts must be kept; else 0 */
    size_t held_bytes;           /* the member's part of e->gathered_bytes */
    bytes reply;                 /* the reply to a move or script, or to a member that its batch has rejected */
    struct large_results *large; /* NULL unless it has staged values (scripts/large_results.h) */
} batch_member;

typedef struct batch_uses { /* what makes a later member wait for some earlier ones */
    vshard_bits vshards;
    key_filter pipelines;
    bool finds_keys;
} batch_uses;

typedef struct txn_batch {
    batch_member *first;
    batch_member *left; /* the first script that did not run for lack of time, or NULL */
    uint32_t n;         /* the batch's initial number of members */
    batch_uses uses;
    uint64_t started_ms;
    uint64_t slow_until_ms; /* until then it counts as slow, but making progress (txn_batch_renew_deadline) */
    bool judged;            /* some member watches keys, moves an element or is a script */
    bool checks_each_watch; /* its lock requests have TERMS_EACH_WATCH */
    bool dissolved;         /* the batch was aborted, though no member is at fault */
    bool troubled;          /* all its members wait for a group that does not answer, so dissolving it would not help */
    bool stranded;          /* it only waits for the release of a lock whose vShard is away, as of the last tick */
} txn_batch;

/* Queues a transaction at the coordinator. Returns false if it cannot be in a batch: it has no key, needs several
 * vShards at once, or has commands of backups or mirrors, or the cluster's level is below ND_LEVEL_BATCHES. */
bool txn_batches_try_enqueue(nd_engine *e, const txn_request *ask, bool writes, const dest *to, uint64_t began_ms);
/* Creates a member with copies of `ask` and of `call`, which may be NULL. Set its vShards before queueing it. */
batch_member *batch_member_new(nd_engine *e, const txn_request *ask, const struct script_call *call, const dest *to);
void txn_batches_add(nd_engine *e, batch_member *m); /* queues a member */
void txn_batches_start(nd_engine *e);   /* starts batches for the queued transactions that nothing blocks */
void txn_batches_forward(nd_engine *e); /* forwards the queued transactions to the new coordinator */
void txn_batches_free(nd_engine *e);    /* frees the queued transactions */

/* Decides which members commit, once all locks are held. Sets s->answered if nothing remains to be committed. */
void txn_batch_decide_commits(nd_engine *e, dist_txn *s);
void txn_batch_finish(nd_engine *e, dist_txn *s); /* answers the members, after all slices are applied */
/* Takes a result for the whole batch, and answers its members or queues them again. The result is "+" if its scripts
 * have succeeded, and otherwise the reply that reports the failure. */
void txn_batch_ended(nd_engine *e, dist_txn *s, const uint8_t *result, size_t n);
/* Reports that a batch is making progress with large values. Its deadline restarts, as does that of the members that
 * wait for it, and these do not hold back others. A batch that has only just begun is left alone, unless
 * `at_once` says that a long computation may follow. */
void txn_batch_renew_deadline(nd_engine *e, dist_txn *s, bool at_once);
/* Whether the batch has reported progress, and the deadline that this gave it has not passed. */
bool txn_batch_is_slow(const nd_engine *e, const dist_txn *s);
void txn_batch_on_coordinator_resign(nd_engine *e, dist_txn *s); /* ends a batch when this worker stops coordinating */
void txn_batch_free(nd_engine *e, txn_batch *b);

/* Consumes the member's entries in the lock replies, and returns whether a key that it watches has changed by now_ms.
 * Call for each member in order, after participant_index_table. */
bool batch_member_watch_failed(const nd_engine *e, dist_txn *s, const batch_member *m, int64_t now_ms);
bool batch_member_watches_any(const batch_member *m, const write_set *written);

/* ---- between batches.c and batch_conditions.c ---- */

/* Appends the member's commands to the slices. `places` is the table of participant_index_table. */
void txn_batch_add_commands(nd_engine *e, dist_txn *s, const uint16_t *places, const batch_member *m);
/* Adds the watched keys, and the reads that the moves need, to the lock requests. */
void txn_batch_request_conditions(nd_engine *e, dist_txn *s);
/* Fills the slices from the replies to the lock requests. Takes out of the batch the members that are `rejected`, whose
 * reply it sets, and those that are `deferred` to a later batch, as they depend on an earlier member's writes. */
void txn_batch_check_conditions(nd_engine *e, dist_txn *s, batch_member **rejected, batch_member **deferred);
#endif
