/* sequencer.h: orders conflicting distributed transactions, and decides which locks, commit records and slices are
 * due. It is pure: it handles no messages, sockets or clocks. The leader of group 0 runs it, and
 * groups/coordinator/coordinator.c builds and sends the requests.
 *
 * A transaction locks each of its vShards with an entry in that group's log. When all locks are held and its
 * conditions are met, a commit record in group 0's log commits it; from then on only that log decides the outcome.
 * Each vShard then gets its slice (its share of the commands), which releases the lock. Slices are resent until all
 * are applied, whatever crashes meanwhile. Finally the transaction is settled: its commit record is deleted.
 *
 * A transaction that writes unconditionally has no conditions to check. Its commit record is logged while its locks
 * are being taken, and its slices are sent when both are done. Until it holds all its locks, no transaction with a
 * higher number may lock one of its vShards, because its own lock would then be rejected as outdated. If the locks
 * do not arrive in time, the commit record is revoked, as if it had never been logged.
 *
 * Such an early record is *conditional*: the transaction commits only if no lock is *void*, and otherwise its record is
 * revoked. Any lock that a successor takes anew is void, so the successor finds the same outcome, and completes nothing
 * that later commands could have passed. Only the early records of former releases lack that condition.
 *
 * A transaction with watches may log its record just as early. Each participant then logs their outcome with its lock,
 * which is void unless they hold.
 *
 * There are no deadlocks. A transaction requests locks only when every earlier one that shares a vShard is past the
 * commit stage, so two conflicting transactions have the same order everywhere. A transaction that does not get all
 * its locks within ND_HOLD_MS releases them and retries with a new number and a longer timeout, until its deadline.
 * So a worker that is down does not keep other workers' keys locked for long. Where answers are slow in general,
 * both this timeout and the one for resending a request grow with their measured time.
 */
#ifndef ND_SEQUENCER_H
#define ND_SEQUENCER_H
#include "base/nd.h"

#define ND_HOLD_MS 300    /* time to get all locks before they are released; longer on retries */
#define ND_AGAIN_MS 500   /* a request without a reply is resent after this time */
#define ND_LATER_MS 50    /* a step that failed is retried after this time */
#define ND_PAUSES_MAX 256 /* concurrent pauses */
/* A finished transaction's commit record is deleted in the same append as the next commit record, or after this
 * time. */
#define ND_SETTLE_MS 50

/* cffi:begin */
/* A transaction's number: the coordinator's epoch and a counter. Each coordinator has a higher epoch than the last. */
typedef struct nd_tx {
    uint64_t epoch, count;
} nd_tx;
/* cffi:end */

static inline int nd_tx_cmp(const nd_tx *a, const nd_tx *b)
{
    return a->epoch != b->epoch ? (a->epoch > b->epoch ? 1 : -1) : (a->count > b->count) - (a->count < b->count);
}

typedef struct nd_sequencer nd_sequencer;

/* The steps that may be due. A step's `part` is an index into the transaction's vShards, in the order given. */
enum nd_due {
    ND_DUE_LOCK = 1, /* lock the part; answer ND_DONE, ND_VOID, or ND_REFUSED if this lock was already released */
    ND_DUE_JUDGE,    /* all locks are held: call nd_sequencer_commit_or_abort or nd_sequencer_request_more_locks now */
    ND_DUE_COMMIT,   /* log the commit record; answer ND_DONE */
    ND_DUE_SLICE,    /* send the part its slice; answer ND_DONE */
    ND_DUE_RESULT,   /* all slices are applied: reply to the client */
    ND_DUE_SETTLE,   /* delete the commit record; answer ND_DONE */
    ND_DUE_FREE,     /* release the part's lock without applying anything; answer ND_DONE */
    ND_DUE_REFUSE,   /* the deadline has passed and nothing was applied: send the client an error */
    ND_DUE_FORGET    /* the transaction is over, and its id may be reused */
};

enum nd_answer {
    ND_LATER,   /* the step failed, or its result is unknown: retry */
    ND_DONE,    /* the step succeeded */
    ND_REFUSED, /* the lock cannot be taken under this transaction number */
    ND_VOID     /* the lock is held, but the conditional commit record must be revoked; ND_DUE_REFUSE follows */
};

typedef struct nd_due_step {
    enum nd_due what;
    uint32_t id, part;
    nd_tx tx;
} nd_due_step;

nd_sequencer *nd_sequencer_new(void);
void nd_sequencer_free(nd_sequencer *o);
/* Starts sequencing, once the log entry that gave this coordinator its epoch is applied. No step is due before. */
void nd_sequencer_lead(nd_sequencer *o, uint64_t epoch);
/* Stops sequencing and forgets all transactions. The next coordinator finds the committed ones in the log. */
void nd_sequencer_resign(nd_sequencer *o);
bool nd_sequencer_leads(const nd_sequencer *o);
uint32_t nd_sequencer_txn_count(const nd_sequencer *o); /* returns the number of transactions not yet forgotten */

/* Adds a client's transaction on these distinct vShards. It is refused if it does not hold its locks by until_ms.
 * at_once means that its commit record is logged while its locks are being taken, so ND_DUE_JUDGE is skipped. */
void nd_sequencer_add(nd_sequencer *o, uint32_t id, const uint16_t *vshards, uint32_t n, uint64_t until_ms,
                      bool at_once);
/* Adds a transaction whose commit record a former coordinator logged. at_once must be as it was originally. */
void nd_sequencer_add_recovered(nd_sequencer *o, uint32_t id, nd_tx tx, const uint16_t *vshards, uint32_t n,
                                bool at_once);
/* Likewise for a conditional commit record. If a lock is already released, ND_DUE_COMMIT precedes the slices, and must
 * succeed only if the record is still stored: a later coordinator may have revoked it. */
void nd_sequencer_add_recovered_conditional(nd_sequencer *o, uint32_t id, nd_tx tx, const uint16_t *vshards,
                                            uint32_t n);

/* nd_sequencer_run calls fn once for each step that is due; fn may call the functions below. It returns true if it
 * should be run again immediately. */
typedef void (*nd_due_fn)(void *ctx, const nd_due_step *step);
bool nd_sequencer_run(nd_sequencer *o, uint64_t now_ms, nd_due_fn fn, void *ctx);
/* Answers ND_DUE_JUDGE. If goes_on, the transaction is committed; otherwise it is unlocked and forgotten. */
void nd_sequencer_commit_or_abort(nd_sequencer *o, uint32_t id, bool goes_on);
/* Answers ND_DUE_JUDGE when the transaction needs more: adds `vshards` as further parts, and repeats the lock
 * requests of the parts in `again`. The transaction keeps its locks, unless an earlier one has one of the new
 * vShards; then it releases them and starts over. */
void nd_sequencer_request_more_locks(nd_sequencer *o, uint32_t id, const uint16_t *again, uint32_t again_n,
                                     const uint16_t *vshards, uint32_t n);
/* Call after nd_sequencer_request_more_locks if the locks do not suffice: releases them, and begins a new attempt
 * without delay. */
void nd_sequencer_restart_txn(nd_sequencer *o, uint32_t id);
/* Call when the transaction has made progress: replaces its deadline, and restarts the timeout of its attempt. */
void nd_sequencer_extend_deadline(nd_sequencer *o, uint32_t id, uint64_t now_ms, uint64_t until_ms);
/* Counts the time until the step's request is resent from from_ms, because it is known to be under way. */
void nd_sequencer_delay_resend(nd_sequencer *o, const nd_due_step *step, uint64_t from_ms);
/* Makes a participant's step due again at once, because its request has had no effect. */
void nd_sequencer_resend_step(nd_sequencer *o, const nd_due_step *step);
/* Whether the transaction waits for earlier ones, a pause or the epoch, before its first or a later attempt. */
bool nd_sequencer_is_waiting(const nd_sequencer *o, uint32_t id);
/* If a former coordinator committed the transaction and it lacks a lock, adds the vShards that it keeps from later ones
 * to the bitmap. */
void nd_sequencer_add_inherited_vshards(const nd_sequencer *o, uint32_t id, uint64_t vshards[ND_VSHARDS / 64]);
/* Whether the transaction has given up an attempt, and only waits until its locks are released. */
bool nd_sequencer_is_releasing(const nd_sequencer *o, uint32_t id);
uint64_t nd_sequencer_lock_timeout_ms(const nd_sequencer *o); /* at least ND_HOLD_MS */
/* Aborts a transaction that does not hold all its locks yet. Returns true if it ends as after a negative
 * nd_sequencer_commit_or_abort. Returns false if its commit record must be revoked first, in which case ND_DUE_REFUSE follows,
 * or if a former coordinator committed it, in which case it must complete. */
bool nd_sequencer_try_abort_txn(nd_sequencer *o, uint32_t id);
/* Whether the sequencer still waits for the answer to this step. */
bool nd_sequencer_awaits_step(const nd_sequencer *o, const nd_due_step *step);
/* Reports the result of a step. Late and duplicate answers are ignored. */
void nd_sequencer_report_step_result(nd_sequencer *o, const nd_due_step *step, enum nd_answer answer, uint64_t now_ms);
/* Makes the outstanding requests to these vShards due again, after their worker has died. */
void nd_sequencer_resend_requests(nd_sequencer *o, uint32_t vshard_first, uint32_t vshard_last);
/* While this is set, committed transactions that have sent no slice yet keep their locks and wait. */
void nd_sequencer_delay_slices(nd_sequencer *o, bool delays);
/* Handles a participant's query about an open lock. Returns true if the transaction never committed and the
 * sequencer will not release the lock, so the caller must. */
bool nd_sequencer_is_abandoned(nd_sequencer *o, nd_tx tx, uint32_t vshard);

/* Until until_ms, transactions that are added after this call do not begin. Calling it again with the same token
 * renews the pause. Returns true when all transactions are over or held back, so that none is partly applied. */
bool nd_sequencer_pause(nd_sequencer *o, uint64_t token, uint64_t now_ms, uint64_t until_ms);
void nd_sequencer_resume(nd_sequencer *o, uint64_t token);
bool nd_sequencer_has_pause(const nd_sequencer *o); /* an expired pause counts until the next run */
/* Returns how many attempts this coordinator has begun. If the count is the same as when a pause returned true,
 * nothing was applied since. */
uint64_t nd_sequencer_attempt_count(const nd_sequencer *o);
#endif
