/* sequencer.c: see sequencer.h. */
#include "sequencer/sequencer.h"

#include <stdlib.h>
#include <string.h>

#define WORDS (ND_VSHARDS / 64)
#define TRIES_MAX 3       /* the lock timeout doubles on a retry, at most this many times */
#define ANSWER_MS_MAX 600 /* a slower answer counts as this in the average, since it probably met an outage */

/* The stage of a transaction. Up to and including LOGS, it blocks later transactions that share a vShard. */
enum stage {
    WAITS,   /* waiting for earlier transactions, or for a retry */
    LOCKS,   /* taking its locks */
    HOLDS,   /* taking its locks while its commit record is being logged, or is logged already */
    REVOKES, /* deleting that commit record, because not all locks came in time, or one is void */
    LOGS,    /* logging its commit record */
    SLICES,  /* applying its slices */
    SETTLES, /* deleting its commit record after all slices are applied */
    FREES,   /* releasing its locks before a retry */
    ENDS     /* releasing its locks for good */
};

typedef struct part {
    uint16_t vshard;
    bool asked; /* a request was sent under the current transaction number */
    bool done;  /* the current stage's request has succeeded */
    uint64_t sent_ms, again_ms;
} part;

typedef struct txn {
    struct txn *next;
    uint32_t id, n;
    uint32_t tries;   /* attempts that timed out; retries get longer, as large values take time */
    uint64_t arrival; /* number of transactions added before this one */
    nd_tx tx;
    enum stage stage;
    bool at_once;                          /* the commit record is logged while the locks are being taken */
    bool logged;                           /* the early commit record is in the log; in REVOKES, it may be */
    bool restarts;                         /* the next attempt follows without delay */
    bool found;                            /* a former coordinator committed it, and may have sent slices */
    bool is_conditional;                   /* it was found with a conditional commit record, so it may be revoked */
    bool has_void_lock, has_released_lock; /* what the lock requests of HOLDS have met */
    uint64_t since_ms, until_ms, again_ms; /* again_ms: when to retry a step that is not per vShard */
    uint64_t vshards[WORDS]; /* those of `parts`, unless they have applied the slice of a former coordinator */
    part *parts;
} txn;

typedef struct paused {
    uint64_t token, until_ms;
    uint64_t arrival; /* arrival number of the first transaction that this pause holds back */
} paused;

struct nd_sequencer {
    uint64_t epoch, count; /* epoch is 0 while this worker does not coordinate */
    uint32_t n;
    txn *first, **end; /* the transactions, in order of arrival */
    bool more;
    bool delays_slices;
    bool logs; /* a commit record was just submitted, so the next run adds pending deletions to its append */
    uint64_t arrivals;
    uint64_t ran_ms;    /* the time of the last run */
    uint64_t answer_ms; /* moving average of the time that participants take to answer */
    uint32_t pauses_n;
    paused pauses[ND_PAUSES_MAX]; /* oldest first */
};

nd_sequencer *nd_sequencer_new(void)
{
    nd_sequencer *o = calloc(1, sizeof *o);
    ND_ASSERT(o);
    o->end = &o->first;
    return o;
}

static void free_txn(txn *t)
{
    free(t->parts);
    free(t);
}

void nd_sequencer_resign(nd_sequencer *o)
{
    while (o->first) {
        txn *next = o->first->next;
        free_txn(o->first);
        o->first = next;
    }
    *o = (nd_sequencer){.end = &o->first};
}

void nd_sequencer_free(nd_sequencer *o)
{
    nd_sequencer_resign(o);
    free(o);
}

void nd_sequencer_lead(nd_sequencer *o, uint64_t epoch)
{
    ND_ASSERT(epoch > o->epoch);
    o->epoch = epoch;
    o->count = 0;
    o->more = true;
}

bool nd_sequencer_leads(const nd_sequencer *o) { return o->epoch != 0; }

uint32_t nd_sequencer_txn_count(const nd_sequencer *o) { return o->n; }

static bool has_vshard(const txn *t, uint32_t vshard) { return t->vshards[vshard / 64] >> (vshard % 64) & 1; }

static void add_participants(txn *t, const uint16_t *vshards, uint32_t n)
{
    t->parts = realloc(t->parts, (t->n + n) * sizeof *t->parts);
    ND_ASSERT(t->parts && n > 0 && t->n + n <= ND_VSHARDS);
    for (uint32_t i = 0; i < n; i++) {
        ND_ASSERT(vshards[i] < ND_VSHARDS && !has_vshard(t, vshards[i]));
        t->parts[t->n++] = (part){.vshard = vshards[i]};
        t->vshards[vshards[i] / 64] |= 1ull << (vshards[i] % 64);
    }
}

static txn *add_txn(nd_sequencer *o, uint32_t id, const uint16_t *vshards, uint32_t n)
{
    txn *t = calloc(1, sizeof *t);
    ND_ASSERT(t);
    t->id = id;
    t->arrival = o->arrivals++;
    add_participants(t, vshards, n);
    *o->end = t;
    o->end = &t->next;
    o->n++;
    o->more = true;
    return t;
}

void nd_sequencer_add(nd_sequencer *o, uint32_t id, const uint16_t *vshards, uint32_t n, uint64_t until_ms,
                      bool at_once)
{
    txn *t = add_txn(o, id, vshards, n);
    t->until_ms = until_ms;
    t->at_once = at_once;
}

static void enter_stage(nd_sequencer *o, txn *t, enum stage stage)
{
    t->stage = stage;
    t->again_ms = 0;
    t->logged = t->found || stage == REVOKES;
    t->has_void_lock = t->has_released_lock = false;
    for (uint32_t i = 0; i < t->n; i++) {
        part *p = &t->parts[i];
        bool ends = stage == FREES || stage == ENDS;
        *p = (part){.vshard = p->vshard, .asked = (ends || stage == REVOKES) && p->asked, .done = ends && !p->asked};
    }
    o->more = true;
}

void nd_sequencer_add_recovered(nd_sequencer *o, uint32_t id, nd_tx tx, const uint16_t *vshards, uint32_t n,
                                bool at_once)
{
    txn *t = add_txn(o, id, vshards, n);
    t->tx = tx;
    t->found = true;
    enter_stage(o, t, at_once ? HOLDS : SLICES);
}

static txn *find_txn(const nd_sequencer *o, uint32_t id)
{
    txn *t = o->first;
    while (t && t->id != id)
        t = t->next;
    return t;
}

void nd_sequencer_add_recovered_conditional(nd_sequencer *o, uint32_t id, nd_tx tx, const uint16_t *vshards, uint32_t n)
{
    nd_sequencer_add_recovered(o, id, tx, vshards, n, true);
    find_txn(o, id)->is_conditional = true;
}

/* ---- pauses ---- */

static void end_pause(nd_sequencer *o, uint32_t i)
{
    memmove(&o->pauses[i], &o->pauses[i + 1], (--o->pauses_n - i) * sizeof *o->pauses);
}

static void expire_pauses(nd_sequencer *o, uint64_t now_ms)
{
    for (uint32_t i = o->pauses_n; i-- > 0;)
        if (o->pauses[i].until_ms <= now_ms)
            end_pause(o, i);
}

static uint32_t find_pause(const nd_sequencer *o, uint64_t token)
{
    uint32_t i = 0;
    while (i < o->pauses_n && o->pauses[i].token != token)
        i++;
    return i;
}

/* A transaction waits for at most two turns of pauses, so a stream of overlapping pauses starves none. */
static bool is_paused(const nd_sequencer *o, const txn *t) { return o->pauses_n && o->pauses[0].arrival <= t->arrival; }

/* Pauses that queue behind the oldest ones take their turn together, so the wait does not grow with their number. */
static uint64_t first_to_hold_back(const nd_sequencer *o)
{
    const bool joins = o->pauses_n && o->pauses[o->pauses_n - 1].arrival != o->pauses[0].arrival;
    return joins ? o->pauses[o->pauses_n - 1].arrival : o->arrivals;
}

bool nd_sequencer_pause(nd_sequencer *o, uint64_t token, uint64_t now_ms, uint64_t until_ms)
{
    expire_pauses(o, now_ms);
    const uint32_t i = find_pause(o, token);
    if (i == ND_PAUSES_MAX)
        return false;
    if (i == o->pauses_n) {
        o->pauses[i] = (paused){.token = token, .arrival = first_to_hold_back(o)};
        o->pauses_n++;
    }
    o->pauses[i].until_ms = until_ms;
    for (const txn *t = o->first; t; t = t->next) {
        const bool held_back = t->stage == WAITS && t->arrival >= o->pauses[i].arrival;
        if (!held_back && t->stage != SETTLES && t->stage != ENDS)
            return false;
    }
    return true;
}

void nd_sequencer_resume(nd_sequencer *o, uint64_t token)
{
    const uint32_t i = find_pause(o, token);
    if (i < o->pauses_n)
        end_pause(o, i);
}

bool nd_sequencer_has_pause(const nd_sequencer *o) { return o->pauses_n > 0; }

uint64_t nd_sequencer_attempt_count(const nd_sequencer *o) { return o->count; }

/* ---- what is due ---- */

uint64_t nd_sequencer_lock_timeout_ms(const nd_sequencer *o)
{
    return 4 * o->answer_ms > ND_HOLD_MS ? 4 * o->answer_ms : ND_HOLD_MS;
}

static uint64_t resend_timeout_ms(const nd_sequencer *o)
{
    return nd_sequencer_lock_timeout_ms(o) + ND_AGAIN_MS - ND_HOLD_MS;
}

typedef struct run {
    nd_sequencer *o;
    uint64_t now_ms;
    nd_due_fn fn;
    void *ctx;
    bool logs;             /* a commit record is being logged, so pending deletions join its append */
    uint64_t holds[WORDS]; /* vShards reserved for transactions in HOLDS or REVOKES; no later one may lock them */
} run;

static void emit_step(const run *r, const txn *t, enum nd_due what, uint32_t i)
{
    const nd_due_step step = {.what = what, .id = t->id, .part = i, .tx = t->tx};
    r->fn(r->ctx, &step);
}

/* Sends the request to each unfinished part whose retry time has come. Returns true if all parts are done. A
 * synchronous answer may change the stage, in which case it returns false. */
static bool send_to_participants(const run *r, txn *t, enum nd_due what)
{
    const enum stage stage = t->stage;
    bool all = true;
    for (uint32_t i = 0; i < t->n && t->stage == stage; i++) {
        part *p = &t->parts[i];
        if (!p->done && p->again_ms <= r->now_ms) {
            p->asked = true;
            p->sent_ms = r->now_ms;
            p->again_ms = r->now_ms + resend_timeout_ms(r->o);
            emit_step(r, t, what, i);
        }
        all &= p->done;
    }
    return all && t->stage == stage;
}

static void emit_txn_step_if_due(const run *r, txn *t, enum nd_due what)
{
    if (t->again_ms > r->now_ms)
        return;
    t->again_ms = r->now_ms + resend_timeout_ms(r->o);
    emit_step(r, t, what, 0);
}

static void refuse_txn(const run *r, txn *t)
{
    enter_stage(r->o, t, ENDS);
    emit_step(r, t, ND_DUE_REFUSE, 0);
}

/* Whether this attempt's lock timeout has expired. If so, lengthens the timeout of the next attempt. */
static bool attempt_timed_out(const run *r, txn *t)
{
    const bool over = r->now_ms - t->since_ms >= nd_sequencer_lock_timeout_ms(r->o) << t->tries;
    t->tries += over && t->tries < TRIES_MAX;
    return over;
}

static void request_locks(const run *r, txn *t)
{
    const bool holds_all = send_to_participants(r, t, ND_DUE_LOCK);
    t->since_ms = holds_all ? r->now_ms : t->since_ms; /* further locks get a timeout of their own */
    if (holds_all)
        emit_step(r, t, ND_DUE_JUDGE, 0);
    else if (t->stage == LOCKS && r->now_ms >= t->until_ms)
        refuse_txn(r, t);
    else if (t->stage == LOCKS && attempt_timed_out(r, t))
        enter_stage(r->o, t, FREES);
}

/* Whether the transaction's commit record may precede its locks. It must then lock its vShards before any
 * transaction with a higher number does. */
static bool may_log_commit_before_locks(const txn *t) { return t->stage == HOLDS || t->stage == REVOKES; }

/* Starts an attempt, unless a vShard is busy or reserved, or a retry delay or pause applies. Returns true if it did. */
static bool try_start_attempt(const run *r, txn *t, const uint64_t busy[WORDS])
{
    uint64_t shared = 0;
    for (uint32_t i = 0; i < WORDS; i++)
        shared |= (busy[i] | r->holds[i]) & t->vshards[i];
    if (shared || t->again_ms > r->now_ms || is_paused(r->o, t))
        return false;
    t->tx = (nd_tx){r->o->epoch, ++r->o->count};
    t->since_ms = r->now_ms;
    enter_stage(r->o, t, t->at_once ? HOLDS : LOCKS);
    return true;
}

/* Reports the result after all slices are applied, and moves on to deleting the commit record. */
static void report_result(const run *r, txn *t)
{
    enter_stage(r->o, t, SETTLES);
    t->since_ms = r->now_ms;
    emit_step(r, t, ND_DUE_RESULT, 0);
}

static void log_commit_record(const run *r, txn *t)
{
    if (t->again_ms <= r->now_ms)
        r->o->logs = r->o->more = true;
    emit_txn_step_if_due(r, t, ND_DUE_COMMIT);
}

/* Decides a transaction whose early commit record is logged, once all its lock requests are answered. */
static void leave_holds(const run *r, txn *t)
{
    if (t->is_conditional && t->has_released_lock) { /* by its slice, unless the record is gone */
        enter_stage(r->o, t, LOGS);
    } else if (t->has_void_lock) {
        t->until_ms = 0;
        enter_stage(r->o, t, REVOKES);
    } else {
        enter_stage(r->o, t, SLICES);
    }
}

/* Takes the locks and logs the commit record concurrently. No slice is sent before both are done, so the record can
 * be revoked on a timeout. An inherited record cannot, because the former coordinator may have sent slices. */
static void request_locks_and_log_commit(const run *r, txn *t)
{
    const bool all = send_to_participants(r, t, ND_DUE_LOCK);
    if (!t->logged)
        log_commit_record(r, t);
    if (all && t->logged)
        leave_holds(r, t);
    else if (!all && !t->found && (r->now_ms >= t->until_ms || attempt_timed_out(r, t)))
        enter_stage(r->o, t, REVOKES);
}

static void revoke_commit_record(const run *r, txn *t)
{
    if (t->logged)
        emit_txn_step_if_due(r, t, ND_DUE_SETTLE);
    if (!t->logged && r->now_ms >= t->until_ms)
        refuse_txn(r, t);
    else if (!t->logged)
        enter_stage(r->o, t, FREES);
}

static void advance_txn(const run *r, txn *t, const uint64_t busy[WORDS])
{
    if (t->stage == WAITS && !try_start_attempt(r, t, busy)) {
        if (r->now_ms >= t->until_ms)
            refuse_txn(r, t);
        return;
    }
    if (t->stage == LOCKS)
        request_locks(r, t);
    if (t->stage == HOLDS)
        request_locks_and_log_commit(r, t);
    if (t->stage == REVOKES)
        revoke_commit_record(r, t);
    if (t->stage == LOGS)
        log_commit_record(r, t);
    if (t->stage == SLICES && (t->parts[0].asked || !r->o->delays_slices) && send_to_participants(r, t, ND_DUE_SLICE))
        report_result(r, t);
    if (t->stage == SETTLES && (r->logs || r->now_ms - t->since_ms >= ND_SETTLE_MS))
        emit_txn_step_if_due(r, t, ND_DUE_SETTLE);
    if (t->stage == FREES && send_to_participants(r, t, ND_DUE_FREE)) {
        t->stage = WAITS;
        t->again_ms = t->restarts ? 0 : r->now_ms + ND_LATER_MS;
        r->o->more |= t->restarts;
        t->restarts = false;
    }
    if (t->stage == FREES && r->now_ms >= t->until_ms)
        refuse_txn(r, t);
}

/* Whether the transaction can be forgotten. In ENDS, also sends the requests that release its locks. */
static bool try_finish_txn(const run *r, txn *t)
{
    return (t->stage == ENDS && send_to_participants(r, t, ND_DUE_FREE)) || (t->stage == SETTLES && t->parts[0].done);
}

bool nd_sequencer_run(nd_sequencer *o, uint64_t now_ms, nd_due_fn fn, void *ctx)
{
    run r = {.o = o, .now_ms = now_ms, .fn = fn, .ctx = ctx, .logs = o->logs};
    uint64_t busy[WORDS] = {0};
    o->more = o->logs = false;
    o->ran_ms = now_ms;
    expire_pauses(o, now_ms);
    if (o->epoch == 0)
        return false;
    for (const txn *t = o->first; t; t = t->next)
        for (uint32_t i = 0; i < WORDS && may_log_commit_before_locks(t); i++)
            r.holds[i] |= t->vshards[i];
    for (txn **at = &o->first; *at;) {
        txn *t = *at;
        advance_txn(&r, t, busy);
        if (try_finish_txn(&r, t)) {
            *at = t->next;
            o->end = *at ? o->end : at;
            o->n--;
            emit_step(&r, t, ND_DUE_FORGET, 0);
            free_txn(t);
            continue;
        }
        for (uint32_t i = 0; i < WORDS && t->stage <= LOGS; i++)
            busy[i] |= t->vshards[i];
        at = &t->next;
    }
    return o->more;
}

void nd_sequencer_delay_slices(nd_sequencer *o, bool delays) { o->delays_slices = delays; }

/* ---- results of steps ---- */

void nd_sequencer_commit_or_abort(nd_sequencer *o, uint32_t id, bool goes_on)
{
    txn *t = find_txn(o, id);
    ND_ASSERT(t && t->stage == LOCKS);
    enter_stage(o, t, goes_on ? LOGS : ENDS);
}

/* Whether an earlier transaction has locked one of the vShards or is about to, or one that commits early needs it. */
static bool conflicts_with_earlier_txn(const nd_sequencer *o, const txn *t, const uint16_t *vshards, uint32_t n)
{
    bool earlier = true;
    for (const txn *u = o->first; u; u = u->next) {
        earlier &= u != t;
        const bool first = earlier ? u->stage != WAITS && u->stage <= LOGS : may_log_commit_before_locks(u);
        for (uint32_t i = 0; i < n && first; i++)
            if (has_vshard(u, vshards[i]))
                return true;
    }
    return false;
}

void nd_sequencer_request_more_locks(nd_sequencer *o, uint32_t id, const uint16_t *again, uint32_t again_n,
                                     const uint16_t *vshards, uint32_t n)
{
    txn *t = find_txn(o, id);
    ND_ASSERT(t && t->stage == LOCKS);
    const bool behind = conflicts_with_earlier_txn(o, t, vshards, n);
    for (uint32_t i = 0; i < again_n; i++) {
        t->parts[again[i]].done = false;
        t->parts[again[i]].again_ms = 0;
    }
    if (n)
        add_participants(t, vshards, n);
    t->restarts = true; /* a vShard refuses the lock if a later transaction has had it meanwhile */
    if (behind)
        enter_stage(o, t, FREES);
    o->more = true;
}

void nd_sequencer_restart_txn(nd_sequencer *o, uint32_t id)
{
    txn *t = find_txn(o, id);
    ND_ASSERT(t && (t->stage == LOCKS || t->stage == FREES));
    enter_stage(o, t, FREES);
    t->restarts = true;
}

void nd_sequencer_extend_deadline(nd_sequencer *o, uint32_t id, uint64_t now_ms, uint64_t until_ms)
{
    txn *t = find_txn(o, id);
    ND_ASSERT(t);
    if (t->until_ms == 0 || t->stage == SETTLES) /* it was aborted or recovered, or is complete */
        return;
    t->until_ms = until_ms;
    t->since_ms = now_ms;
}

bool nd_sequencer_is_waiting(const nd_sequencer *o, uint32_t id)
{
    const txn *t = find_txn(o, id);
    return t && t->stage == WAITS && t->again_ms <= o->ran_ms;
}

void nd_sequencer_add_inherited_vshards(const nd_sequencer *o, uint32_t id, uint64_t vshards[ND_VSHARDS / 64])
{
    const txn *t = find_txn(o, id);
    const bool holds = t && t->found && t->stage == HOLDS;
    for (uint32_t i = 0; i < WORDS && holds; i++)
        vshards[i] |= t->vshards[i];
}

bool nd_sequencer_is_releasing(const nd_sequencer *o, uint32_t id)
{
    const txn *t = find_txn(o, id);
    return t && (t->stage == FREES || t->stage == ENDS);
}

bool nd_sequencer_try_abort_txn(nd_sequencer *o, uint32_t id)
{
    txn *t = find_txn(o, id);
    if (t && t->stage == HOLDS && !t->found) {
        t->until_ms = 0;
        enter_stage(o, t, REVOKES);
    }
    if (!t || (t->stage != WAITS && t->stage != LOCKS && t->stage != FREES))
        return false;
    const bool freed = t->stage == WAITS;
    for (uint32_t i = 0; i < t->n && freed; i++)
        t->parts[i].asked = false;
    enter_stage(o, t, ENDS);
    return true;
}

static bool is_step_awaited(const txn *t, const nd_due_step *s)
{
    static const uint32_t stages[] = {[ND_DUE_LOCK] = 1u << LOCKS | 1u << HOLDS,
                                      [ND_DUE_COMMIT] = 1u << LOGS | 1u << HOLDS,
                                      [ND_DUE_SLICE] = 1u << SLICES,
                                      [ND_DUE_SETTLE] = 1u << SETTLES | 1u << REVOKES,
                                      [ND_DUE_FREE] = 1u << FREES | 1u << ENDS};
    return nd_tx_cmp(&t->tx, &s->tx) == 0 && s->part < t->n && stages[s->what] >> t->stage & 1;
}

bool nd_sequencer_awaits_step(const nd_sequencer *o, const nd_due_step *s)
{
    const txn *t = find_txn(o, s->id);
    return t && is_step_awaited(t, s);
}

static bool is_coordinators_own_step(const nd_due_step *s)
{
    return s->what == ND_DUE_COMMIT || s->what == ND_DUE_SETTLE;
}

void nd_sequencer_delay_resend(nd_sequencer *o, const nd_due_step *s, uint64_t from_ms)
{
    txn *t = find_txn(o, s->id);
    if (!t || !is_step_awaited(t, s))
        return;
    uint64_t *again_ms = is_coordinators_own_step(s) ? &t->again_ms : &t->parts[s->part].again_ms;
    if (*again_ms < from_ms + resend_timeout_ms(o))
        *again_ms = from_ms + resend_timeout_ms(o);
}

void nd_sequencer_resend_step(nd_sequencer *o, const nd_due_step *s)
{
    txn *t = find_txn(o, s->id);
    if (!t || !is_step_awaited(t, s))
        return;
    t->parts[s->part].again_ms = 0;
    o->more = true;
}

void nd_sequencer_report_step_result(nd_sequencer *o, const nd_due_step *s, enum nd_answer answer, uint64_t now_ms)
{
    txn *t = find_txn(o, s->id);
    if (!t || !is_step_awaited(t, s))
        return;
    part *p = &t->parts[s->part];
    const bool whole = is_coordinators_own_step(s);
    t->has_void_lock |= answer == ND_VOID;
    t->has_released_lock |= answer == ND_REFUSED;
    answer = answer == ND_VOID ? ND_DONE : answer;
    if (answer == ND_DONE && !whole && !p->done && p->sent_ms)
        o->answer_ms =
            (7 * o->answer_ms + (now_ms < p->sent_ms + ANSWER_MS_MAX ? now_ms - p->sent_ms : ANSWER_MS_MAX)) / 8;
    o->more = true;
    if (answer == ND_REFUSED && t->stage == HOLDS && t->found) /* later transactions need not wait for this vShard */
        t->vshards[p->vshard / 64] &= ~(1ull << p->vshard % 64);
    if (answer == ND_REFUSED && t->stage == HOLDS)
        answer = t->found ? ND_DONE : ND_LATER; /* slice already applied, or lock released by another coordinator */
    if (answer == ND_REFUSED && t->stage == LOCKS)
        enter_stage(o, t, FREES);
    else if (answer == ND_DONE && t->stage == LOGS)
        enter_stage(o, t, SLICES);
    else if (answer == ND_DONE && whole && t->stage != SETTLES)
        t->logged = s->what == ND_DUE_COMMIT;
    else if (answer == ND_DONE)
        p->done = true;
    else if (whole)
        t->again_ms = now_ms + ND_LATER_MS;
    else if (!p->done)
        p->again_ms = now_ms + ND_LATER_MS;
}

void nd_sequencer_resend_requests(nd_sequencer *o, uint32_t vshard_first, uint32_t vshard_last)
{
    for (txn *t = o->first; t; t = t->next)
        for (uint32_t i = 0; i < t->n; i++)
            if (t->parts[i].vshard >= vshard_first && t->parts[i].vshard <= vshard_last)
                t->parts[i].again_ms = 0;
    o->more = true;
}

bool nd_sequencer_is_abandoned(nd_sequencer *o, nd_tx tx, uint32_t vshard)
{
    if (o->epoch == 0 || tx.epoch > o->epoch)
        return false;
    for (txn *t = o->first; t; t = t->next) {
        if (nd_tx_cmp(&t->tx, &tx) != 0 || t->stage == WAITS)
            continue;
        for (uint32_t i = 0; i < t->n && (t->stage == SLICES || t->stage >= FREES); i++)
            if (t->parts[i].vshard == vshard && t->parts[i].done) { /* the lock came after its release: resend that */
                t->parts[i].done = false;
                t->parts[i].again_ms = 0;
                o->more = true;
            }
        return false;
    }
    return true;
}
