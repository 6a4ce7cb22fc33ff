/* participants.h: the state of one distributed transaction, and its requests to the participating vShards.
 *
 * coordinator.h describes the protocol and has the state diagram. Requests are internal commands, even those to this
 * worker. Their replies arrive at coordinator_on_reply: `to.conn` is CONN_CALL plus the transaction's id, and `to.seq`
 * identifies the request as u16 attempt, u5 kind, u11 participant.
 */
#ifndef ND_GROUPS_TXN_PARTICIPANTS_H
#define ND_GROUPS_TXN_PARTICIPANTS_H
#include <string.h>

#include "groups/requests/encoding.h"
#include "groups/txn/element_move.h"
#include "groups/rows/key_sets.h"
#include "groups/requests/validation.h"
#include "groups/txn/workspace.h"

#define DIST_TXN_TOO_LARGE "ERR this is more than 17 MiB of writes at once: send it in several parts"
#define PART_HEADER 8 /* size of each participant's header in a commit record (commit_record.h) */
#define DAMAGE_TEXT_BYTES (2 * WORKSPACE_ERROR_BYTES)

typedef struct participant { /* one vShard of a transaction; the fields that a batch of commands uses come first */
    uint16_t vshard;
    bool awaited;      /* a request to this vShard has not been answered yet */
    bool applied;      /* the vShard has applied its commands, and their results have arrived */
    bool lost;         /* the vShard has applied its commands, but their results were lost */
    bool is_carried;   /* the step that falls due next is already in a group request (coordinator/group_requests.h) */
    uint8_t last_step; /* the kind of its last request as enum nd_due, or 0 */
    uint16_t group_request; /* if that was a group request: the participant that its replies name; else 0 */
    uint16_t group_end;     /* if it has begun a group request: the index after that group's participants */
    int64_t now_ms;         /* when the lock was taken, by the time that judges key expiry */
    uint64_t asked_ms;      /* since when lock requests have gone unanswered, or 0 */
    uint64_t heard_ms;      /* when it last granted or released a lock, applied a slice or sent a progress notice */
    uint64_t owed_ms;       /* since when it has been silent about a request, or 0 */
    uint64_t version;       /* version of the vShard's rows, to validate cached copies (txn/key_cache.h) */
    nd_arg slice;           /* its commands in the commit record, which it applies after the commit */
    nd_arg counts;          /* in a batch: how many of those commands each member has, as u32 values */
    bytes results;          /* replies to `reads` or to `slice` */
    size_t at;              /* offset of the next unread reply in `results` */
    bytes watches, reads;   /* watched keys to check and commands to read, once the vShard is locked */
    requested_keys keys;    /* the keys to lock, if the transaction locks by key */
    bytes commands;         /* collects its slice, unless the transaction is a batch of commands */
    read_mark seen;
    uint32_t changes; /* this worker's count of the vShard's writes when the optimistic read began */
} participant;

typedef struct distributed_batch distributed_batch;

/* How far a transaction has come; see the diagram in coordinator.h. Phases compare in this order. */
enum dist_txn_phase {
    PHASE_UNSEQUENCED, /* reading without locks, or waiting for the coordinator's worker */
    PHASE_LOCKING,     /* waiting for earlier transactions, or taking locks */
    PHASE_LOGGING,     /* the commit record was submitted to the log, and may commit even if this worker dies */
    PHASE_APPLYING     /* the participants were sent their commands; later transactions on them may begin */
};

/* Where a transaction's commands run. */
enum dist_txn_kind {
    KIND_PER_VSHARD, /* each command runs at the participants that have its keys */
    /* An optimistic read needs several vShards at once, so all commands run on copies of the values (workspace.h). */
    KIND_WORKSPACE,
    KIND_ELEMENT_MOVE, /* one LMOVE, SMOVE or similar command, described by `move` (element_move.h) */
    KIND_SCRIPTS       /* several scripts that commit together, in `scripts` (scripts/distributed.h) */
};

/* The kind of conflict that the current attempt has detected. */
enum dist_txn_conflict {
    CONFLICT_NONE,
    CONFLICT_READ, /* a vShard changed between the two lock-free reads: the attempt is repeated */
    CONFLICT_WATCH /* a watched key changed: the client gets a null reply */
};

typedef struct dist_txn {
    uint32_t id;
    dest to;
    txn_request ask; /* the request; its buffers are allocated directly after this struct */
    nd_tx tx;
    enum dist_txn_phase phase;
    enum dist_txn_kind kind;
    enum dist_txn_conflict conflict;
    bool writes;
    bool needs_space; /* has a command that is refused when memory or disk is full */
    bool fenced;      /* a participant is a read-only mirror, so the coordinator must refuse writes that it computes */
    bool answered;    /* the client was sent its reply, which may happen in any phase */
    bool lacks_time;  /* the commit record does not have the slices' common time, so they are sent with `time_ms` */
    bool is_conditional; /* it has a conditional commit record (sequencer/sequencer.h) */
    bool
        voids_new_locks; /* that record is inherited, so a lock that its first coordinator did not get comes too late */
    /* The locks cover only the participants' `keys`, not their whole vShards. These keys must not grow within an attempt,
     * because a mirror applies a slice ahead of the writes that have passed its lock. */
    bool by_key;
    bool by_worker;      /* each participant has the reads of a whole worker, and names one of its vShards (reads.h) */
    uint16_t timekeeper; /* the vShard with the latest lock, or ND_VSHARD_NONE for any (lock_times.h) */
    uint16_t tries;
    uint16_t failed_attempts; /* since it last held all its locks */
    uint32_t n, cap, left;    /* participants: count, capacity, and replies outstanding */
    /* If the commands ran at the coordinator: how many of the writes sent to the participants are expected to reply
     * with an error. */
    uint32_t failing_writes;
    uint64_t began_ms;           /* start of its deadline */
    uint64_t heard_ms, moved_ms; /* its latest answer or notice, and its latest progress (txn_progress.h) */
    int64_t time_ms;             /* the latest time of the locks, once the slices are due */
    validation validation;       /* of its optimistic reads */
    size_t size;
    char error[WORKSPACE_ERROR_BYTES]; /* why the transaction must fail, or "" */
    participant *parts;
    bytes receipts;     /* the list of its members, for their receipts (commit_receipts.h) */
    uint64_t listed_us; /* when this attempt built that */
    bytes record;       /* the commit record, once it is built (commit_record.h) */
    borrowed_keys keys;
    element_move move;
    bytes reply;                          /* the client's reply, if the commands ran at the coordinator */
    struct distributed_batch *scripts;    /* the scripts to run, if `kind` is KIND_SCRIPTS (scripts/distributed.h) */
    struct optimistic_script *optimistic; /* set if this is a script without locks (scripts/optimistic.h) */
    struct txn_batch *batch;              /* the clients' transactions, if this is a batch (batches.h) */
} dist_txn;

static inline uint8_t *dist_txn_buffers(dist_txn *s) { return (uint8_t *)(s + 1); } /* those of `ask`, commands first */
static inline bool dist_txn_is_sequenced(const dist_txn *s) { return s->phase != PHASE_UNSEQUENCED; }
static inline bool dist_txn_may_commit(const dist_txn *s) { return s->phase >= PHASE_LOGGING; }
static inline bool dist_txn_runs_on_coordinator(const dist_txn *s) { return s->kind != KIND_PER_VSHARD; }
static inline bool dist_txn_batches_commands(const dist_txn *s) { return s->batch && !s->scripts; }
static inline uint64_t dist_txn_now(const nd_engine *e) { return e->now_us / 1000; }
/* Returns the time by which a transaction must hold its locks. */
static inline uint64_t dist_txn_deadline(const nd_engine *e, uint64_t began_ms)
{
    return began_ms + e->waits.timeouts.locks_ms;
}

/* Returns the time from which the coordinator counts for a request that it takes. A grace period does not lengthen its
 * wait for locks. */
uint64_t dist_txn_request_start_ms(const nd_engine *e, const dest *to);
/* Creates a transaction with a copy of `ask`. The transaction counts in e->pending until its client has a reply. */
dist_txn *dist_txn_begin(nd_engine *e, const txn_request *ask, bool writes, const dest *to);
dist_txn *dist_txn_find(const nd_engine *e, uint32_t id); /* returns NULL if the transaction was freed */
void dist_txn_mark_answered(nd_engine *e, dist_txn *s);   /* records that the client has received its reply */
/* Frees the transaction. Its `scripts`, `optimistic` and `batch` belong to higher layers, which free them first. */
void dist_txn_forget(nd_engine *e, dist_txn *s);
void dist_txns_free_spares(nd_engine *e); /* frees the arrays of participants that are kept for reuse */
void dist_txns_free(nd_engine *e);        /* frees the table, once all transactions are forgotten */

/* Gives a transaction that will have n participants, and has none yet, the array of an earlier one of its size. */
void participants_reserve(nd_engine *e, dist_txn *s, uint32_t n);
participant *participant_new(dist_txn *s, uint32_t vshard);
/* Returns a table that maps each vShard to its participant's index + 1, or 0. Valid until the next call. */
uint16_t *participant_index_table(nd_engine *e, const dist_txn *s);
/* Returns the vShard's participant, and adds one if there is none. */
participant *participant_of(dist_txn *s, uint16_t *places, uint32_t vshard);
/* Distributes the commands and watched keys among the participants. Returns the size of the commit record. */
size_t participants_assign_commands(nd_engine *e, dist_txn *s);
void participants_regroup_by_vshard(nd_engine *e, dist_txn *s); /* ends s->by_worker */
void participant_results(participant *p, const uint8_t *from, size_t n);
nd_arg next_result(participant *p);
bool is_left_out_of_txn_error(const nd_arg *result);      /* whether the result was dropped for its size */
bool result_is_refusal(const nd_arg *result);             /* whether the result is any other error */
int64_t participants_latest_lock_time(const dist_txn *s); /* returns the latest time of the locks */
void log_refused_write(nd_engine *e, uint32_t vshard, const nd_arg *key);
/* Counts a transaction of which a participant has refused a write, and returns the client's error, in `text`. */
const char *report_partial_commit(nd_engine *e, const nd_arg *refusal, char text[DAMAGE_TEXT_BYTES]);

/* Gives each watched key to the participant for its vShard. */
void participants_add_watches(dist_txn *s, uint16_t *places, const txn_request *ask);
/* Whether this worker leads group 0 and has applied all that was committed in earlier terms. */
bool is_coordinator(const nd_engine *e);
/* Hands the transaction to the sequencer for locking. This worker must be the coordinator. */
void dist_txn_submit_to_sequencer(nd_engine *e, dist_txn *s);
/* Sends a request to the worker that owns the vShard. `s` is NULL if the request belongs to no transaction. */
void participants_send_request(nd_engine *e, const dist_txn *s, uint32_t what, uint32_t number, const nd_cmdrow *row,
                               uint32_t vshard, const nd_arg *argv, uint32_t argc);
/* Like participants_send_request, but the caller chooses where the reply goes. */
void participants_send_with_reply_dest(nd_engine *e, const vshard_request *req);

void dist_txn_fail(nd_engine *e, dist_txn *s, const char *error);
void dist_txn_send_reply(nd_engine *e, dist_txn *s); /* sends s->reply to the client */
/* Sends s->reply once all participants have applied their writes. If one refused a write, sends an error that the
 * transaction was only partly applied instead. */
void dist_txn_reply_applied(nd_engine *e, dist_txn *s);
/* Assembles the participants' results into one reply, and sends it to the client. */
void participants_merge_replies(nd_engine *e, dist_txn *s);
/* Runs a read on the values that the participants have sent, and replies. Returns false instead if it needs locks, to
 * fetch pages of a large collection. */
bool dist_txn_read_fetched_values(nd_engine *e, dist_txn *s);
/* Turns an element move into writes for both participants. Replies at once if nothing changes or it is refused. */
void dist_txn_plan_element_move(nd_engine *e, dist_txn *s);
/* Sends a command to the leader of its vShard, and drops the reply. */
void coordinator_send_without_reply(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                    uint32_t argc);
/* Appends one command's reply, from a participant's results or the scratch store, while a distributed transaction's
 * reply is being assembled. Returns false if the command has no key, in which case the caller runs it. */
bool coordinator_reply(nd_engine *e, const command *c, nd_reply *reply);
/* Asks the coordinator for the outcome of a transaction that has held the vShard's lock for too long. */
void coordinator_query_outcome(nd_engine *e, uint32_t vshard, const nd_tx *tx);
/* Whether the transaction's commit record is logged while its locks are being taken. */
bool logs_commit_early(const dist_txn *s);
#endif
