/* test_locks.c: transactions lock vShards of a group one after the other, and a FLUSHALL comes between, which waits for what is locked.
 * Those that it waits for do not wait for it, or nobody would ever go on; later ones do.
 */
#include "worker_kit.h"
#include "commands/txn_records.h"
#include "groups/log/batch.h"
#include "groups/queues/lock_table.h"
#include "groups/refusal.h"
#include "groups/upcalls.h"

#define FIRST 130u /* all are in group 1 */
#define SECOND 140u
#define THIRD 150u
#define LAST 160u
#define HISTORIES 2000
#define HISTORY_STEPS 30
#define TRANSACTIONS 3

static const nd_arg none = {(const uint8_t *)"", 0};

static void submit_call(worker *w, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    const dest to = {.conn = CONN_CALL, .gen = w->engine->life, .src = SRC_LOCAL, .resp = 2, .patient = true};
    submit(w->engine, &(vshard_request){nd_cmdtab_find(w->tab, argv, argc), vshard, argc, argv, &to}, NULL);
}

static void submit_lock(worker *w, uint32_t vshard, const nd_tx *tx)
{
    const nd_arg argv[5] = {{(const uint8_t *)"nd.claim", 8}, {(const uint8_t *)tx, ND_TX_BYTES}, none, none, none};
    submit_call(w, vshard, argv, 5);
}

static void submit_group_locks(worker *w, const nd_tx *tx)
{
    const uint16_t locks[2] = {FIRST - 1, FIRST}, terms = 0;
    const nd_arg argv[4] = {{(const uint8_t *)"nd.claims", 9},
                            {(const uint8_t *)tx, ND_TX_BYTES},
                            {(const uint8_t *)&terms, 2},
                            {(const uint8_t *)locks, sizeof locks}};
    submit_call(w, FIRST - 1, argv, 4);
}

static void submit_release(worker *w, uint32_t vshard, const nd_tx *tx)
{
    const nd_arg argv[3] = {{(const uint8_t *)"nd.slice", 8}, {(const uint8_t *)tx, ND_TX_BYTES}, none};
    submit_call(w, vshard, argv, 3);
}

static void ask(worker *w, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    submit_call(w, vshard, argv, argc);
    turn(w, 1);
}

static void lock(worker *w, uint32_t vshard, const nd_tx *tx)
{
    submit_lock(w, vshard, tx);
    turn(w, 1);
}

static void end_lock(worker *w, uint32_t vshard, const nd_tx *tx)
{
    submit_release(w, vshard, tx);
    turn(w, 1);
}

static bool holds(worker *w, uint32_t vshard, const nd_tx *tx)
{
    nd_lock held;
    ND_ASSERT(nd_lock_get(w->store, vshard, &held) >= 0);
    return held.open && nd_tx_cmp(&held.last, tx) == 0;
}

static void refuse_unproposed_batches(nd_engine *e)
{
    for (batch *b = batches_detach_unproposed(vshard_group(e, FIRST)), *next; b; b = next) {
        next = b->next;
        refuse_batch(e, b, e->texts[ND_TEXT_TRYAGAIN]);
    }
}

/* Requests are repeated, come late, and are refused by the log. If the worker overlooked a stored lock, it would tell
 * the coordinator that the holder's slice is applied, and the slice would be lost. */
static void the_worker_knows_every_stored_lock(void)
{
    worker ws[WORKERS];
    start_both(ws);
    nd_engine *e = ws->engine;
    uint64_t draws = 0;
    turn(ws, 1);
    for (uint64_t epoch = 1; epoch <= HISTORIES; epoch++) {
        for (uint32_t step = 0; step < HISTORY_STEPS; step++) {
            const nd_tx tx = {epoch, 1 + nd_mix64(++draws) % TRANSACTIONS};
            const uint64_t action = nd_mix64(++draws) % 8;
            if (action == 0)
                submit_group_locks(ws, &tx);
            else if (action < 3)
                submit_lock(ws, FIRST, &tx);
            else if (action < 6)
                submit_release(ws, FIRST, &tx);
            else if (action == 6)
                refuse_unproposed_batches(e);
            else
                turn(ws, 1);
            ND_ASSERT(!read_stored_lock(e, FIRST).open || locks_hold_vshard(e, FIRST));
        }
        for (uint32_t step = 0; locks_hold_vshard(e, FIRST); step++) {
            ND_ASSERT(step < HISTORY_STEPS * TRANSACTIONS);
            end_lock(ws, FIRST, &(nd_tx){epoch, 1 + step % TRANSACTIONS});
        }
    }
    end_both(ws);
}

int main(void)
{
    the_worker_knows_every_stored_lock();
    worker ws[WORKERS];
    const nd_tx before = {1, 1}, one = {1, 2}, later = {1, 3};
    char name[16];
    nd_arg set[3] = {{(const uint8_t *)"set", 3}, {(const uint8_t *)name, 0}, {(const uint8_t *)"v", 1}};
    const nd_arg flush_all = {(const uint8_t *)"nd.flush", 8};
    start_both(ws);
    worker *w = &ws[0];
    for (uint32_t i = 0; set[1].len == 0 || nd_vshard_of_key(&set[1]) != LAST; i++)
        set[1].len = (uint32_t)sprintf(name, "k%u", i);
    ask(w, LAST, set, 3);
    ND_ASSERT(nd_store_count(w->store, LAST) == 1);

    lock(w, FIRST, &one);
    ask(w, FIRST, &flush_all, 1);
    lock(w, LAST, &later);
    lock(w, SECOND, &one);
    lock(w, THIRD, &before);
    ND_ASSERT(holds(w, SECOND, &one) && holds(w, THIRD, &before) && !holds(w, LAST, &later));

    end_lock(w, FIRST, &one);
    end_lock(w, SECOND, &one);
    ND_ASSERT(nd_store_count(w->store, LAST) == 1); /* something is locked still */
    end_lock(w, THIRD, &before);
    for (uint32_t i = 0; i < 4; i++)
        turn(w, 1);
    ND_ASSERT(nd_store_count(w->store, LAST) == 0 && holds(w, LAST, &later));
    end_lock(w, LAST, &later);
    end_both(ws);
    return 0;
}
