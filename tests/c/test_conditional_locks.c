/* test_conditional_locks.c: a conditional lock is stored as void unless its watched key is unchanged at the lock's place
 * in the log. A new coordinator has nothing else to go by. */
#include "worker_kit.h"
#include "commands/txn_records.h"
#include "engine/entry.h"
#include "groups/rows/key_sets.h"
#include "groups/rows/watch.h"
#include "groups/upcalls.h"

#define WATCH_BYTES 17 /* for a key of one byte */

static const nd_arg key = {(const uint8_t *)"b", 1}, none = {(const uint8_t *)"", 0};
static worker ws[WORKERS];
static nd_tx tx = {1, 0};
static uint8_t watch[WATCH_BYTES];

static nd_arg word(const char *text) { return (nd_arg){(const uint8_t *)text, (uint32_t)strlen(text)}; }

static void ask(uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    const dest to = {.conn = CONN_CALL, .gen = ws->engine->life, .src = SRC_LOCAL, .resp = 2, .patient = true};
    submit(ws->engine, &(vshard_request){nd_cmdtab_find(ws->tab, argv, argc), vshard, argc, argv, &to}, NULL);
}

static void append_to(const nd_arg *name) { ask(nd_vshard_of_key(name), (nd_arg[]){word("append"), *name, key}, 3); }

static void watch_existing_key(void)
{
    const uint32_t vshard = nd_vshard_of_key(&key);
    turn(ws, 1);
    put64(watch, watch_current_version(ws->engine->watched, vshard, &key));
    put16(watch + 8, (uint16_t)vshard);
    put16(watch + 10, 1);
    put32(watch + 12, key.len);
    watch[16] = key.ptr[0];
}

/* Returns the state of the stored lock. */
static uint64_t request_lock(uint8_t flags)
{
    const uint8_t terms[2] = {TERMS_WRITES_ALL | flags, 0};
    const nd_arg watches = flags & TERMS_CONDITIONAL ? (nd_arg){watch, WATCH_BYTES} : none;
    nd_lock held;
    ask(nd_vshard_of_key(&key), (nd_arg[]){word("nd.claim"), {(uint8_t *)&tx, ND_TX_BYTES}, {terms, 2}, watches, none},
        5);
    turn(ws, 1);
    ND_ASSERT(nd_lock_get(ws->store, nd_vshard_of_key(&key), &held) == 1 && nd_tx_cmp(&held.last, &tx) == 0);
    return held.open;
}

/* Locks for a new transaction, repeats the request with other flags, and releases the lock. */
static void expect_lock(uint8_t flags, uint8_t repeated_flags, uint64_t state)
{
    tx.count++;
    ND_ASSERT(request_lock(flags) == state && request_lock(repeated_flags) == state);
    ask(nd_vshard_of_key(&key), (nd_arg[]){word("nd.slice"), {(uint8_t *)&tx, ND_TX_BYTES}, none}, 3);
    turn(ws, 1);
}

int main(void)
{
    const nd_arg other_key = word("c");
    start_both(ws);
    append_to(&key);
    watch_existing_key();
    expect_lock(TERMS_CONDITIONAL, TERMS_VOID, ND_LOCK_OPEN); /* a successor finds the lock */
    expect_lock(TERMS_VOID, TERMS_CONDITIONAL, ND_LOCK_VOID); /* a successor comes first */
    append_to(&other_key);
    expect_lock(TERMS_CONDITIONAL, TERMS_VOID, ND_LOCK_OPEN); /* another vShard has a pending write */
    append_to(&key);
    expect_lock(TERMS_CONDITIONAL, TERMS_VOID, ND_LOCK_VOID); /* the key has a pending write */
    expect_lock(TERMS_CONDITIONAL, TERMS_VOID, ND_LOCK_VOID); /* that write is applied */
    ask(nd_vshard_of_key(&key), (nd_arg[]){word("set"), key, key, word("px"), word("3600000")}, 5);
    watch_existing_key();
    expect_lock(TERMS_CONDITIONAL, TERMS_VOID, ND_LOCK_VOID); /* the key could expire before another lock's time */
    end_both(ws);
    return 0;
}
