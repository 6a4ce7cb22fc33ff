/* test_sequencer.c: the order of transactions over several groups, without the rest of a node: groups that answer late, twice or not at
 * all, and leaders that die at any moment. Transactions add themselves to a list in each of their vShards. Afterwards each one that
 * was told to be done is in all of its lists, once; no other is in some and not in others; and any two lists have what they share in
 * the same order.
 */
#include "../../csrc/sequencer/sequencer.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define VSHARDS 6u
#define TXNS 60u
#define MAIL_MAX 4096u

typedef struct txn {
    uint16_t vshards[VSHARDS];
    uint32_t n, hidden; /* hidden: behind those n, found when all is held */
    bool begun, done, refused, at_once;
} txn;

typedef struct vshard { /* as its log has it */
    nd_tx last;
    bool open;
    uint32_t list[TXNS], n;
} vshard;

typedef struct mail {
    nd_due_step step;
    uint32_t life;  /* of the leader */
    uint32_t about; /* transaction */
    uint16_t vshard;
} mail;

typedef struct order { /* what group 0's log keeps */
    nd_tx tx;
    uint32_t about;
} order;

typedef struct world {
    uint64_t now, seed, epoch;
    nd_sequencer *sequencer;
    uint32_t life;
    uint32_t about[4 * TXNS + 1]; /* by id */
    uint32_t ids;
    txn txns[TXNS];
    vshard vshards[VSHARDS];
    order kept[TXNS];
    uint32_t kept_n;
    mail mails[MAIL_MAX];
    uint32_t mails_n;
    bool kind; /* nothing is lost any more */
} world;

static uint32_t draw(world *w, uint32_t below)
{
    w->seed = w->seed * 6364136223846793005u + 1442695040888963407u;
    return (uint32_t)(w->seed >> 33) % below;
}

/* Into the log of group 0, which takes entries in order, or not at all. */
static void write_entry(world *w, const nd_due_step *step, uint32_t about)
{
    uint32_t i = 0;
    while (i < w->kept_n && nd_tx_cmp(&w->kept[i].tx, &step->tx) != 0)
        i++;
    if (step->what == ND_DUE_COMMIT && i == w->kept_n)
        w->kept[w->kept_n++] = (order){step->tx, about};
    else if (step->what == ND_DUE_SETTLE && i < w->kept_n)
        w->kept[i] = w->kept[--w->kept_n];
}

static void on_due(void *ctx, const nd_due_step *step)
{
    world *w = ctx;
    txn *t = &w->txns[w->about[step->id]];
    if (step->what == ND_DUE_JUDGE && t->hidden && draw(w, 8) != 0) {
        const uint16_t again = (uint16_t)draw(w, t->n);
        const uint32_t more = 1 + draw(w, t->hidden), had = t->n;
        t->n += more;
        t->hidden -= more;
        nd_sequencer_request_more_locks(w->sequencer, step->id, &again, draw(w, 2), t->vshards + had, more);
    } else if (step->what == ND_DUE_JUDGE) {
        nd_sequencer_commit_or_abort(w->sequencer, step->id, draw(w, 8) != 0 || w->kind);
    } else if (step->what == ND_DUE_RESULT) {
        t->done = true;
    } else if (step->what == ND_DUE_REFUSE) {
        t->refused = true;
    } else if (step->what != ND_DUE_FORGET) {
        const bool whole = step->what == ND_DUE_COMMIT || step->what == ND_DUE_SETTLE;
        ND_ASSERT(w->mails_n < MAIL_MAX);
        if (whole && draw(w, 20) == 0)
            return;
        if (whole)
            write_entry(w, step, w->about[step->id]);
        w->mails[w->mails_n++] = (mail){*step, w->life, w->about[step->id], t->vshards[step->part]};
    }
}

static void take_over(world *w)
{
    if (w->sequencer)
        nd_sequencer_free(w->sequencer);
    w->sequencer = nd_sequencer_new();
    w->life++;
    nd_sequencer_lead(w->sequencer, ++w->epoch);
    w->ids = 0;
    for (uint32_t i = 0; i < w->kept_n; i++) {
        const txn *t = &w->txns[w->kept[i].about];
        w->about[++w->ids] = w->kept[i].about;
        nd_sequencer_add_recovered(w->sequencer, w->ids, w->kept[i].tx, t->vshards, t->n, t->at_once);
    }
}

static enum nd_answer at_vshard(world *w, const mail *m)
{
    vshard *v = &w->vshards[m->vshard];
    const nd_tx *tx = &m->step.tx;
    const bool is_its = v->open && nd_tx_cmp(&v->last, tx) == 0;
    if (m->step.what == ND_DUE_LOCK) {
        if (is_its)
            return ND_DONE;
        if (nd_tx_cmp(&v->last, tx) >= 0)
            return ND_REFUSED;
        if (v->open)
            return ND_LATER;
        v->last = *tx;
        v->open = true;
        return ND_DONE;
    }
    if (is_its && m->step.what == ND_DUE_SLICE)
        v->list[v->n++] = m->about;
    v->open = v->open && !is_its;
    return ND_DONE;
}

static void deliver(world *w)
{
    if (w->mails_n == 0)
        return;
    const uint32_t i = draw(w, w->mails_n);
    const mail m = w->mails[i];
    const uint32_t luck = w->kind ? 50 : draw(w, 100);
    if (luck > 5) /* else it comes again */
        w->mails[i] = w->mails[--w->mails_n];
    if (luck > 95)
        return;
    const bool whole = m.step.what == ND_DUE_COMMIT || m.step.what == ND_DUE_SETTLE;
    enum nd_answer answer = whole ? ND_DONE : at_vshard(w, &m);
    if (m.life == w->life && luck < 90)
        nd_sequencer_report_step_result(w->sequencer, &m.step, answer, w->now);
}

/* As groups ask about locks that stay open. */
static void ask_outcome(world *w)
{
    vshard *v = &w->vshards[draw(w, VSHARDS)];
    if (v->open && nd_sequencer_is_abandoned(w->sequencer, v->last, (uint32_t)(v - w->vshards)))
        v->open = false;
}

static void begin(world *w, uint32_t number)
{
    txn *t = &w->txns[number];
    uint32_t first = draw(w, VSHARDS);
    t->n = 1 + draw(w, 3);
    t->hidden = draw(w, 2) ? VSHARDS - t->n - draw(w, VSHARDS - t->n) : 0;
    for (uint32_t i = 0; i < t->n + t->hidden; i++)
        t->vshards[i] = (uint16_t)((first + i * (number % 2 ? 1 : VSHARDS - 1)) % VSHARDS);
    t->begun = true;
    w->about[++w->ids] = number;
    t->at_once = !t->hidden && draw(w, 3);
    nd_sequencer_add(w->sequencer, w->ids, t->vshards, t->n, w->now + 2000, t->at_once);
}

/* A lock was answered by an error. */
static void cannot_be_done(world *w, uint32_t number)
{
    for (uint32_t id = 1; id <= w->ids; id++)
        if (w->about[id] == number)
            w->txns[number].refused |= nd_sequencer_try_abort_txn(w->sequencer, id);
}

static bool has(const vshard *v, uint32_t number, uint32_t *at)
{
    uint32_t times = 0;
    for (uint32_t i = 0; i < v->n; i++)
        if (v->list[i] == number) {
            *at = i;
            times++;
        }
    ND_ASSERT(times <= 1);
    return times == 1;
}

static void judge(const world *w)
{
    for (uint32_t i = 0; i < TXNS; i++) {
        const txn *t = &w->txns[i];
        uint32_t at, found = 0;
        for (uint32_t k = 0; k < t->n; k++)
            found += has(&w->vshards[t->vshards[k]], i, &at);
        ND_ASSERT(found == 0 || found == t->n);
        ND_ASSERT(!t->done || found == t->n);
        ND_ASSERT(!t->refused || found == 0);
    }
    for (uint32_t a = 0; a < VSHARDS; a++)
        for (uint32_t b = 0; b < a; b++)
            for (uint32_t i = 0, last = 0, at; i < w->vshards[a].n; i++)
                if (has(&w->vshards[b], w->vshards[a].list[i], &at)) {
                    ND_ASSERT(at >= last);
                    last = at;
                }
}

static uint32_t history(uint64_t seed)
{
    static world w;
    w = (world){.now = 1000, .seed = seed * 0x9e3779b97f4a7c15u + 1, .sequencer = NULL};
    const uint32_t deaths = (uint32_t)(seed % 4);
    take_over(&w);
    for (uint32_t step = 0, next = 0; step < 20000 || w.kept_n || nd_sequencer_txn_count(w.sequencer); step++) {
        ND_ASSERT(step < 200000); /* else something is stuck */
        w.kind = step > 15000;
        w.now += draw(&w, 4);
        if (next < TXNS && draw(&w, 40) == 0)
            begin(&w, next++);
        if (!w.kind && draw(&w, 4000) < deaths)
            take_over(&w);
        if (draw(&w, 50) == 0)
            ask_outcome(&w);
        if (next && draw(&w, 500) == 0)
            cannot_be_done(&w, draw(&w, next));
        nd_sequencer_delay_slices(w.sequencer, !w.kind && w.now / 7 % 4 == 0);
        nd_sequencer_run(w.sequencer, w.now, on_due, &w);
        deliver(&w);
    }
    for (uint32_t v = 0; v < 100 * VSHARDS; v++)
        ask_outcome(&w);
    for (uint32_t v = 0; v < VSHARDS; v++)
        ND_ASSERT(!w.vshards[v].open);
    judge(&w);
    uint32_t done = 0;
    for (uint32_t i = 0; i < TXNS; i++)
        done += w.txns[i].done;
    nd_sequencer_free(w.sequencer);
    return done;
}

/* Answers every step at once, except slices while *ctx says so. */
typedef struct willing {
    nd_sequencer *o;
    bool holds_slices;
    uint32_t results;
} willing;

static void answer_at_once(void *ctx, const nd_due_step *step)
{
    willing *w = ctx;
    if (step->what == ND_DUE_RESULT)
        w->results++;
    else if (step->what != ND_DUE_FORGET && !(step->what == ND_DUE_SLICE && step->part == 1 && w->holds_slices))
        nd_sequencer_report_step_result(w->o, step, ND_DONE, 0);
}

static void run_until_idle(willing *w, uint64_t now_ms)
{
    while (nd_sequencer_run(w->o, now_ms, answer_at_once, w))
        ;
}

static void test_pauses(void)
{
    willing w = {nd_sequencer_new(), true, 0};
    nd_sequencer_lead(w.o, 1);
    nd_sequencer_add(w.o, 1, (uint16_t[]){0, 1}, 2, 9000, true);
    run_until_idle(&w, 0);
    ND_ASSERT(!nd_sequencer_pause(w.o, 7, 0, 1000)); /* half of the first transaction is applied */
    nd_sequencer_add(w.o, 2, (uint16_t[]){2, 3}, 2, 9000, true);
    w.holds_slices = false;
    run_until_idle(&w, ND_AGAIN_MS);
    ND_ASSERT(w.results == 1 && nd_sequencer_pause(w.o, 7, ND_AGAIN_MS, 1000) && nd_sequencer_attempt_count(w.o) == 1);

    /* A later pause waits for the transaction that the first one held back. */
    ND_ASSERT(!nd_sequencer_pause(w.o, 8, 600, 1000));
    nd_sequencer_add(w.o, 3, (uint16_t[]){4, 5}, 2, 9000, true);
    nd_sequencer_resume(w.o, 7);
    run_until_idle(&w, 600);
    ND_ASSERT(w.results == 2 && nd_sequencer_pause(w.o, 8, 600, 1000));

    /* Each call renews it. */
    ND_ASSERT(nd_sequencer_pause(w.o, 8, 900, 2000));
    run_until_idle(&w, 1500);
    ND_ASSERT(w.results == 2);

    /* Nobody ends it: it expires, and the count tells. */
    run_until_idle(&w, 2000);
    ND_ASSERT(w.results == 3 && nd_sequencer_attempt_count(w.o) == 3);

    /* What a former leader has ordered counts, although it is found after the pause began. */
    ND_ASSERT(nd_sequencer_pause(w.o, 9, 2000, 3000));
    nd_sequencer_add_recovered(w.o, 4, (nd_tx){0, 1}, (uint16_t[]){0, 1}, 2, false);
    ND_ASSERT(!nd_sequencer_pause(w.o, 9, 2000, 3000));
    nd_sequencer_free(w.o);
}

static void test_queued_pauses_share_a_turn(void)
{
    willing w = {nd_sequencer_new(), false, 0};
    nd_sequencer_lead(w.o, 1);
    for (uint32_t n = 1; n <= 9; n++) {
        ND_ASSERT(nd_sequencer_pause(w.o, n, 0, 1000) == (n == 1));
        nd_sequencer_add(w.o, n, (uint16_t[]){0, 1}, 2, 9000, true);
    }
    nd_sequencer_resume(w.o, 1);
    run_until_idle(&w, 0);
    ND_ASSERT(!nd_sequencer_pause(w.o, 10, 0, 1000)); /* too late for this turn */
    for (uint32_t n = 2; n <= 9; n++) {
        ND_ASSERT(w.results == 1 && nd_sequencer_pause(w.o, n, 0, 1000));
        nd_sequencer_resume(w.o, n);
        run_until_idle(&w, 0);
    }
    ND_ASSERT(w.results == 9 && nd_sequencer_pause(w.o, 10, 0, 1000));
    nd_sequencer_free(w.o);
}

static void answer_all_but_part_1(void *ctx, const nd_due_step *step)
{
    willing *w = ctx;
    if (step->what == ND_DUE_REFUSE)
        w->results++;
    else if (step->part != 1)
        nd_sequencer_report_step_result(w->o, step, ND_DONE, 0);
}

static void test_the_deadline_holds_while_locks_are_released(bool at_once)
{
    willing w = {nd_sequencer_new(), false, 0};
    nd_sequencer_lead(w.o, 1);
    nd_sequencer_add(w.o, 1, (uint16_t[]){0, 1}, 2, 4000, at_once);
    for (uint64_t now_ms = 0; now_ms < 5000; now_ms += 500) {
        while (nd_sequencer_run(w.o, now_ms, answer_all_but_part_1, &w))
            ;
        ND_ASSERT(nd_sequencer_is_releasing(w.o, 1) == (now_ms > 0) && w.results == (now_ms >= 4000));
    }
    nd_sequencer_free(w.o);
}

static void test_slices_are_delayed(void)
{
    willing w = {nd_sequencer_new(), false, 0};
    nd_sequencer_lead(w.o, 1);
    nd_sequencer_add(w.o, 1, (uint16_t[]){0, 1}, 2, 4000, true);
    nd_sequencer_delay_slices(w.o, true);
    run_until_idle(&w, 0);
    ND_ASSERT(w.results == 0);
    nd_sequencer_delay_slices(w.o, false);
    run_until_idle(&w, 1);
    ND_ASSERT(w.results == 1);
    nd_sequencer_free(w.o);
}

typedef struct inherited {
    nd_sequencer *o;
    enum nd_answer locks[2];
    char steps[16]; /* a letter for each step after the locks */
    uint64_t now_ms;
} inherited;

static void answer_and_note_step(void *ctx, const nd_due_step *step)
{
    static const char letters[ND_DUE_FORGET + 1] = {
        [ND_DUE_COMMIT] = 'c', [ND_DUE_SLICE] = 'a', [ND_DUE_SETTLE] = 'd', [ND_DUE_FREE] = 'f'};
    inherited *t = ctx;
    t->steps[strlen(t->steps)] = letters[step->what];
    if (step->what == ND_DUE_LOCK)
        nd_sequencer_report_step_result(t->o, step, t->locks[step->part], t->now_ms);
    else if (letters[step->what])
        nd_sequencer_report_step_result(t->o, step, ND_DONE, t->now_ms);
}

/* `steps` has c for the check of the commit record, a for a slice, d for the record's deletion and f for a release. */
static void test_inherited_conditional_record(enum nd_answer first, enum nd_answer second, const char *steps)
{
    inherited t = {nd_sequencer_new(), {first, second}, "", 0};
    nd_sequencer_lead(t.o, 2);
    nd_sequencer_add_recovered_conditional(t.o, 1, (nd_tx){1, 1}, (uint16_t[]){0, 1}, 2);
    for (; t.now_ms < 5000; t.now_ms += 500)
        while (nd_sequencer_run(t.o, t.now_ms, answer_and_note_step, &t))
            ;
    ND_ASSERT(strcmp(t.steps, steps) == 0);
    nd_sequencer_free(t.o);
}

int main(int argc, char **argv)
{
    uint32_t done = 0, seeds = argc > 1 ? (uint32_t)atoi(argv[1]) : 300;
    test_pauses();
    test_slices_are_delayed();
    test_the_deadline_holds_while_locks_are_released(false);
    test_the_deadline_holds_while_locks_are_released(true);
    test_queued_pauses_share_a_turn();
    test_inherited_conditional_record(ND_DONE, ND_DONE, "aad");
    test_inherited_conditional_record(ND_DONE, ND_VOID, "dff");
    test_inherited_conditional_record(ND_DONE, ND_REFUSED, "caad");
    test_inherited_conditional_record(ND_VOID, ND_LATER, "");
    for (uint32_t seed = 0; seed < seeds; seed++)
        done += history(seed);
    fprintf(stderr, "%u of %u transactions were done\n", done, seeds * TXNS);
    ND_ASSERT(done > seeds * TXNS / 4);
    return 0;
}
