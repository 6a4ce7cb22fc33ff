/* test_batches.c: transactions that wait at the coordinator commit together, at one time, and fail separately; commands
 * on other keys pass their locks. */
#include "rounds_kit.h"

#include "groups/txn/batch_members.h"
#include "groups/txn/coordinator_state.h"

#define CLIENTS 8u
#define QUEUED_2 "+OK\r\n+QUEUED\r\n+QUEUED\r\n"

static worker ws[WORKERS];
static client cs[CLIENTS + 1];
static client *const blocker = &cs[CLIENTS];
static const char *near, *near2, *far, *far2; /* keys of workers 0 and 1, all in different groups */

static void add_commands(nd_cmdtab *t)
{
    static const struct {
        const char *name;
        int16_t arity;
        uint32_t flags;
    } rows[] = {{"type", 2, ND_CMD_READ},     {"lindex", 3, ND_CMD_READ},  {"sismember", 3, ND_CMD_READ},
                {"lrange", 4, ND_CMD_READ},   {"lpop", -2, ND_CMD_WRITE},  {"rpop", -2, ND_CMD_WRITE},
                {"lpush", -3, ND_CMD_WRITE},  {"rpush", -3, ND_CMD_WRITE}, {"srem", -3, ND_CMD_WRITE},
                {"pexpire", -3, ND_CMD_WRITE}};
    for (uint16_t i = 0; i < sizeof rows / sizeof *rows; i++)
        ND_ASSERT(nd_cmdtab_add(t, rows[i].name, 800 + i, rows[i].arity, rows[i].flags, 1, 1, 1, rows[i].name) == 0);
    ND_ASSERT(nd_cmdtab_add(t, "lmove", 850, 5, ND_CMD_WRITE, 1, 2, 1, "lmove") == 0);
    nd_cmdtab_set_traits(t, 850, ND_TRAIT_MOVES_ELEMENT | ND_TRAIT_NAMES_ENDS);
}

#define SEND(c, ...) (lines(c, __VA_ARGS__), send_all(ws, c))

static void finish(client *c, const char *reply)
{
    rounds_to_finish(ws);
    expect(ws, c, reply);
}

static void start(void)
{
    start_stopped(ws);
    add_commands(ws[0].tab);
    add_commands(ws[1].tab);
    connect_all(ws, cs, CLIENTS + 1);
    SEND(blocker, "del %s %s\n", near, far); /* begins the coordinator's epoch */
    finish(blocker, ":0\r\n");
}

static void end(void) { end_all(ws, cs, CLIENTS + 1); }

/* Starts a transaction on all four vShards, so that those which are sent before the next round form one batch. */
static void block(void) { SEND(blocker, "del {%s}0 {%s}0 {%s}0 {%s}0\n", near, near2, far, far2); }

static void tick(void)
{
    now_us += 100000;
    for (uint32_t i = 0; i < WORKERS; i++) {
        ND_ASSERT(nd_engine_check_timeouts(ws[i].engine, now_us) >= 0);
        ws[i].more = true;
    }
    settle_both(ws);
}

static void hot_transactions_share_rounds(void)
{
    char reply[128];
    start();
    for (uint32_t i = 0; i < CLIENTS; i++)
        SEND(&cs[i], "multi\nincr %s\nincr {%s}%u\nexec\n", near, far, i);
    const uint32_t rounds = rounds_to_finish(ws);
    ND_ASSERT(rounds == 3);
    for (uint32_t i = 0; i < CLIENTS; i++) {
        sprintf(reply, QUEUED_2 "*2\r\n:%u\r\n:1\r\n", i + 1);
        expect(ws, &cs[i], reply);
    }
    end();
}

static void unrelated_transactions_wait_briefly_to_share_a_batch(void)
{
    start();
    const nd_sequencer *sequencer = ws[0].engine->coordinator->sequencer;
    const uint64_t before = nd_sequencer_attempt_count(sequencer);
    SEND(&cs[0], "del %s %s\n", near, far);
    SEND(&cs[1], "del %s %s\n", near2, far2);
    ND_ASSERT(nd_sequencer_attempt_count(sequencer) == before + 1);
    tick(); /* no log has committed */
    ND_ASSERT(nd_sequencer_attempt_count(sequencer) == before + 2);
    finish(&cs[0], ":0\r\n");
    expect(ws, &cs[1], ":0\r\n");
    end();
}

static void a_larger_batch_holds_unrelated_transactions_back_longer(void)
{
    start();
    const nd_sequencer *sequencer = ws[0].engine->coordinator->sequencer;
    block();
    for (uint32_t i = 1; i < CLIENTS; i++)
        SEND(&cs[i], "del %s %s\n", near, far);
    one_round(ws);
    const uint64_t before = nd_sequencer_attempt_count(sequencer);
    now_us += 10000;
    SEND(&cs[0], "del %s %s\n", near2, far2);
    ND_ASSERT(nd_sequencer_attempt_count(sequencer) == before);
    tick();
    ND_ASSERT(nd_sequencer_attempt_count(sequencer) == before + 1);
    end();
}

static void each_member_has_its_own_watches(void)
{
    const char *watched[] = {"a", "a", "changed", "b", "same", "same"};
    start();
    for (uint32_t i = 0; i < 6; i++) {
        SEND(&cs[i], "watch {%s}%s\n", far, watched[i]);
        expect(ws, &cs[i], "+OK\r\n");
    }
    SEND(blocker, "incr {%s}changed\n", far);
    finish(blocker, ":1\r\n");
    block();
    for (uint32_t i = 0; i < 6; i++) /* deleting a key that does not exist changes nothing */
        SEND(&cs[i], "multi\n%s {%s}%s\nincr %s\nexec\n", i < 4 ? "incr" : "del", far, watched[i], near);
    finish(&cs[0], QUEUED_2 "*2\r\n:1\r\n:1\r\n");
    expect(ws, &cs[1], QUEUED_2 "*-1\r\n");
    expect(ws, &cs[2], QUEUED_2 "*-1\r\n");
    expect(ws, &cs[3], QUEUED_2 "*2\r\n:1\r\n:2\r\n");
    expect(ws, &cs[4], QUEUED_2 "*2\r\n:0\r\n:3\r\n");
    expect(ws, &cs[5], QUEUED_2 "*2\r\n:0\r\n:4\r\n");
    end();
}

static void moves_take_one_element_each(void)
{
    const char *replies[] = {"$1\r\na\r\n", "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n",
                             "$1\r\nb\r\n", "$1\r\nc\r\n", "$-1\r\n"};
    start();
    SEND(blocker, "rpush %s a b c\nset %s text\n", near, far2);
    finish(blocker, ":3\r\n+OK\r\n");
    block();
    for (uint32_t i = 0; i < 5; i++)
        SEND(&cs[i], "lmove %s %s left right\n", near, i == 1 ? far2 : far);
    ND_ASSERT(rounds_to_finish(ws) <= 7);
    for (uint32_t i = 0; i < 5; i++)
        expect(ws, &cs[i], replies[i]);
    SEND(&cs[0], "lrange %s 0 -1\nlrange %s 0 -1\n", near, far);
    finish(&cs[0], "*0\r\n*3\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nc\r\n");
    end();
}

static void moves_wait_for_writes_that_outdate_their_reads(void)
{
    start();
    SEND(blocker, "rpush %s a\nsadd %s x\n", near, near2);
    finish(blocker, ":1\r\n:1\r\n");
    block();
    SEND(&cs[0], "lmove %s %s left right\n", near, far);
    SEND(&cs[1], "lmove %s {%s}other right right\n", near, far); /* the other end of the same element */
    SEND(&cs[2], "smove %s %s x\n", near2, far2);
    SEND(&cs[3], "smove %s {%s}other x\n", near2, far2);
    SEND(&cs[4], "multi\nrpush {%s}new b\nincr {%s}n\nexec\n", near, far);
    SEND(&cs[5], "lmove {%s}new %s left right\n", near, far);
    finish(&cs[0], "$1\r\na\r\n");
    expect(ws, &cs[1], "$-1\r\n");
    expect(ws, &cs[2], ":1\r\n");
    expect(ws, &cs[3], ":0\r\n");
    expect(ws, &cs[5], "$1\r\nb\r\n");
    end();
}

/* Sends a command whose keys expire after worker 0 has logged its lock, and before worker 1 does. */
static void expire_between_locks(const char *command, const char *reply)
{
    start();
    SEND(blocker, "rpush %s a\npexpire %s 10\nset %s 1 px 10\n", near, near, far);
    finish(blocker, ":1\r\n:1\r\n+OK\r\n");
    SEND(&cs[0], "%s", command);
    commit_once(ws, 0);
    now_us += 20000;
    finish(&cs[0], reply);
    end();
}

static void a_transaction_has_one_time(void)
{
    char text[256];
    sprintf(text, "multi\npexpire %s 9000\npexpire %s 9000\nexec\n", near, far);
    expire_between_locks(text, QUEUED_2 "*2\r\n:0\r\n:0\r\n");
    sprintf(text, "watch %s\nmulti\npttl %s\npttl %s\nexec\n", near2, near, far);
    expire_between_locks(text, "+OK\r\n" QUEUED_2 "*2\r\n:-2\r\n:-2\r\n");
    sprintf(text, "watch %s\nmulti\nincr %s\nincr %s\nexec\n", near, near2, far2);
    expire_between_locks(text, "+OK\r\n" QUEUED_2 "*-1\r\n");
    sprintf(text, "lmove %s %s left right\n", near, far2);
    expire_between_locks(text, "$-1\r\n");
}

static void lose_request(nd_engine *e, uint32_t to_worker, const vshard_request *req) {}

/* Worker 0 has the batch's latest lock, which two later ones replace. The slice for worker 1 is lost. */
static void a_new_coordinator_finds_the_same_time(void)
{
    start();
    coordinator *all = ws[0].engine->coordinator;
    const typeof(all->forward) forward = all->forward;
    SEND(&cs[0], "multi\nset %s 1 px 9000\nset %s 1 px 9000\nexec\n", near, far);
    commit_once(ws, 1);
    settle_both(ws);
    now_us += 20000;
    all->forward = lose_request;
    ws[0].has_members = true;
    for (uint32_t i = 0; i < 2; i++) {
        SEND(&cs[1], "mset {%s}later 1 %s 1\n", near, near2);
        for (uint32_t k = 0; k < 5; k++)
            one_round(ws);
        expect(ws, &cs[1], "+OK\r\n");
    }
    all->forward = forward;
    all->stale = all->due = true;
    ws[0].more = true;
    rounds_to_write(ws, far);
    SEND(&cs[1], "pttl %s\npttl %s\n", near, far);
    finish(&cs[1], ":9000\r\n:9000\r\n");
    end();
}

/* A new coordinator inherits a transaction on `near` and `far`, and cannot reach worker 1. The former one may have sent
 * the slice for `near`. */
static void an_inherited_commit_holds_only_what_it_needs(bool has_applied_near)
{
    start();
    coordinator *all = ws[0].engine->coordinator;
    const typeof(all->forward) forward = all->forward;
    const char *third = keys[0][3];
    ws[0].has_members = true; /* so that a transaction over two of its groups takes locks */
    SEND(&cs[0], "mset %s 1 %s 1\n", near, far);
    if (has_applied_near)
        commit_once(ws, 1);
    settle_both(ws);
    all->forward = lose_request;
    for (uint32_t i = 0; i < 3; i++)
        commit_once(ws, 0);
    ND_ASSERT(key_exists(ws, near) == has_applied_near);
    all->stale = all->due = true;
    tick();
    SEND(&cs[1], "mset {%s}other 1 %s 1\n", near, near2);
    SEND(&cs[2], "mset {%s}other 1 %s 1\n", near2, third);
    for (uint32_t i = 0; i < 12; i++) {
        commit_once(ws, 0);
        tick();
    }
    SEND(&cs[3], "incr {%s}plain\n", near);
    commit_once(ws, 0);
    expect(ws, &cs[3], ":1\r\n");
    expect(ws, &cs[2], "+OK\r\n");
    ND_ASSERT(key_exists(ws, near2) == has_applied_near); /* a vShard has only one lock */
    all->forward = forward;
    for (uint32_t i = 0; i < 8; i++) {
        one_round(ws);
        tick();
    }
    finish(&cs[1], "+OK\r\n");
    ND_ASSERT(key_exists(ws, near) && key_exists(ws, far));
    end();
}

static void a_full_disk_fails_only_those_that_need_it(void)
{
    start();
    nd_engine_refuse_writes(ws[1].engine, ND_TEXT_NOSPACE);
    block();
    SEND(&cs[0], "multi\nincr %s\nsadd %s x\nexec\n", near, far);
    SEND(&cs[1], "multi\nincr %s\ndel %s\nexec\n", near, far);
    finish(&cs[0], QUEUED_2 "-NOSPACE\r\n");
    expect(ws, &cs[1], QUEUED_2 "*2\r\n:1\r\n:0\r\n");
    end();
}

/* Worker 1 commits nothing from its batch's locks on, or from its slices on. The second member does not need it. */
static void a_stalled_worker_delays_only_those_that_need_it(bool after_commit)
{
    start();
    SEND(blocker, "rpush %s a\n", near2);
    finish(blocker, ":1\r\n");
    block();
    SEND(&cs[0], "multi\nincr %s\nincr %s\nexec\n", near, far);
    ws[0].has_members = true; /* so that a transaction over two of its groups takes locks */
    SEND(&cs[1], "multi\nincr {%s}own\nincr {%s}own\nexec\n", keys[0][3], near2);
    commit_once(ws, 0);
    for (uint32_t i = 0; i < 1u + after_commit; i++)
        one_round(ws);
    for (uint32_t i = 0; i < 12; i++) {
        commit_once(ws, 0);
        tick();
    }
    expect(ws, &cs[1], QUEUED_2 "*2\r\n:1\r\n:1\r\n");
    for (uint32_t i = 0; i < 8; i++) {
        one_round(ws);
        tick();
    }
    finish(&cs[0], QUEUED_2 "*2\r\n:1\r\n:1\r\n");
    end();
}

/* Sends a script that increments two keys of its own, in `near` and `far` if `first_pair`, else in the other two. */
static void send_script(uint32_t i, bool first_pair, const char *before)
{
    SEND(&cs[i], "eval \"%s redis.call('incr',KEYS[1]) return redis.call('incr',KEYS[2])\" 2 {%s}%u {%s}%u\n", before,
         first_pair ? near : near2, i, first_pair ? far : far2, i);
}

/* Runs `before` in a script, beside an unrelated one that came earlier. Returns whether they began as one batch. */
static bool shares_batch_with_unrelated_script(const char *before, const char *reply)
{
    const coordinator *all = ws[0].engine->coordinator;
    bool shares = false;
    block();
    send_script(0, true, "");
    send_script(1, false, before);
    for (uint32_t rounds = 0; !shares && cs[0].in_len == 0 && rounds < 100; rounds++) {
        one_round(ws);
        client_io(&cs[0]);
        for (uint32_t i = 0; i < all->cap; i++)
            shares |= all->v[i] && all->v[i]->batch && all->v[i]->batch->has_unrelated;
    }
    finish(&cs[0], ":1\r\n");
    expect(ws, &cs[1], reply);
    SEND(blocker, "del {%s}0 {%s}0 {%s}1 {%s}1\n", near, far, near2, far2);
    rounds_to_finish(ws);
    return shares;
}

static void unrelated_scripts_share_a_batch_until_one_delays_it(void)
{
    const char *disruptive[] = {"redis.call('get','undeclared')", "redis.call('publish','news','x')",
                                "for i=1,3e6 do end"};
    start();
    ND_ASSERT(shares_batch_with_unrelated_script("if redis.call('incr',KEYS[1]) then return {err='NO way'} end",
                                                 "-NO way\r\n"));
    end();
    for (uint32_t i = 0; i < sizeof disruptive / sizeof *disruptive; i++) {
        start();
        ND_ASSERT(shares_batch_with_unrelated_script(disruptive[i], ":1\r\n"));
        ND_ASSERT(!shares_batch_with_unrelated_script(disruptive[i], ":1\r\n"));
        end();
    }
}

/* Worker 1 does not commit its slice. The second script shares the batch, but has only keys of worker 0. */
static void a_committed_script_waits_only_for_its_own_slices(void)
{
    start();
    ws[0].has_members = true; /* so that a script over two of its groups takes locks */
    SEND(blocker, "del {%s}0 {%s}0 {%s}0\n", near, near2, far);
    send_script(0, true, "");
    SEND(&cs[1], "eval \"redis.call('incr',KEYS[1]) return redis.call('incr',KEYS[2])\" 2 %s %s\n", near2, keys[0][3]);
    while (!key_exists(ws, near2)) {
        commit_once(ws, 1);
        settle_both(ws);
        for (uint32_t i = 0; i < 3; i++) { /* the locks, the commit record and the slices */
            commit_once(ws, 0);
            settle_both(ws);
        }
    }
    tick();
    expect(ws, &cs[1], ":1\r\n");
    client_io(&cs[0]);
    ND_ASSERT(cs[0].in_len == 0);
    finish(&cs[0], ":1\r\n");
    end();
}

static void the_limit_on_replies_counts_for_each_member(void)
{
    const uint32_t size = 7000000;
    char reply[64];
    output_bytes_max = 17 << 20;
    start();
    SEND(blocker, "setrange %s %u x\n", far, size - 1);
    finish(blocker, ":7000000\r\n");
    block();
    for (uint32_t i = 0; i < 4; i++)
        SEND(&cs[i], "multi\nget %s\nincr %s\nexec\n", far, near);
    rounds_to_finish(ws);
    for (uint32_t i = 0; i < 4; i++) {
        const size_t head = (size_t)sprintf(reply, QUEUED_2 "*2\r\n$%u\r\n", size);
        while (cs[i].in_len < head + 1)
            client_io(&cs[i]);
        ND_ASSERT(memcmp(cs[i].in, reply, head) == 0);
    }
    end();
    output_bytes_max = 1ull << 32;
}

static void reads_of_other_keys_pass_a_lock(void)
{
    start();
    SEND(blocker, "mset %s 1 %s 1\n", near, far);
    one_round(ws);
    SEND(&cs[0], "get {%s}other\nmget {%s}other {%s}other\nmulti\nget {%s}a\nget {%s}b\nexec\n", near, near, far, near,
         near);
    expect(ws, &cs[0], "$-1\r\n*2\r\n$-1\r\n$-1\r\n" QUEUED_2 "*2\r\n$-1\r\n$-1\r\n");
    SEND(&cs[1], "get %s\n", near);
    SEND(&cs[2], "mget {%s}other %s\n", near, far);
    finish(&cs[1], "$1\r\n1\r\n");
    expect(ws, &cs[2], "*2\r\n$-1\r\n$1\r\n1\r\n");
    end();
}

/* Worker 1 commits nothing, so `holder` keeps its lock on `near`. It writes that key, and only reads or watches
 * {near}read. */
static void writes_of_other_keys_pass_a_lock(const char *holder)
{
    start();
    SEND(&cs[4], "watch %s\n", near);
    SEND(blocker, "%s", holder);
    commit_once(ws, 0);
    SEND(&cs[0], "incr {%s}a\nget {%s}a\nget {%s}read\n", near, near, near);
    SEND(&cs[1], "watch {%s}read\nmulti\nincr {%s}b\nget {%s}read\nexec\n", near, near, near);
    SEND(&cs[2], "del %s\n", near);
    SEND(&cs[3], "incr {%s}read\nget {%s}read\n", near, near); /* the write waits, so its client's read must too */
    SEND(&cs[4], "multi\nincr {%s}c\nexec\n", near);
    SEND(&cs[6], "watch %s\n", near);
    SEND(&cs[5], "multi\nincr {%s}c\nget %s\nexec\n", near, near);
    for (uint32_t i = 0; i < 4; i++)
        commit_once(ws, 0);
    expect(ws, &cs[0], ":1\r\n$1\r\n1\r\n$-1\r\n");
    expect(ws, &cs[1], "+OK\r\n" QUEUED_2 "*2\r\n:1\r\n$-1\r\n");
    SEND(&cs[0], "get {%s}read\nget {%s}c\n", near, near);
    expect(ws, &cs[0], "$-1\r\n$-1\r\n");
    client_io(&cs[6]);
    ND_ASSERT(cs[6].in_len == 0); /* WATCH waits like a read */
    finish(&cs[2], ":1\r\n");
    expect(ws, &cs[6], "+OK\r\n");
    expect(ws, &cs[3], ":1\r\n$1\r\n1\r\n");
    expect(ws, &cs[4], "+OK\r\n+OK\r\n+QUEUED\r\n*-1\r\n");
    end();
}

static void a_lock_request_covers_exactly_its_keys(void)
{
    requested_keys requested = {0};
    lock_keys wanted = {0};
    uint8_t terms[TERMS_BYTES_MAX];
    for (uint32_t i = 0; i < 4 * FILTER_BITS; i++) { /* each key comes twice, and may be written the second time */
        const uint32_t hash = i / 2 * 37;
        lock_keys decoded = {0};
        requested_keys_add_hash(&requested, hash, i % 3 == 0);
        key_filter_add(&wanted.used, hash);
        key_filter_add(i % 3 == 0 ? &wanted.written : &wanted.used, hash);
        lock_keys_add_terms(&decoded, &(nd_arg){terms, lock_terms_encode(&requested, 0, &(nd_tx){1, i}, 1, terms)});
        ND_ASSERT(memcmp(&decoded, &wanted, sizeof wanted) == 0);
    }
    free(requested.further);
}

static void locks_cover_keys_that_are_read_or_watched(void)
{
    char text[256];
    sprintf(text, "multi\nget {%s}read\nincr %s\nincr %s\nexec\n", near, near, far);
    writes_of_other_keys_pass_a_lock(text);
    sprintf(text, "watch {%s}read\nmulti\nincr %s\nincr %s\nexec\n", near, near, far);
    writes_of_other_keys_pass_a_lock(text);
}

/* Returns how many requests worker 1 serves for a read, if worker 0 writes `prefix` + `near` between its two passes. */
static uint64_t requests_of_read_beside(const char *prefix)
{
    start();
    SEND(&cs[0], "mget %s %s\nset %s 1\n", near, far, far); /* after a write, the next read needs two passes */
    finish(&cs[0], "*2\r\n$-1\r\n$-1\r\n+OK\r\n");
    SEND(&cs[1], "set {%s}k 1\n", near2);
    SEND(&cs[2], "set %s%s 1\n", prefix, near);
    const uint64_t forwarded = ws[0].engine->m->commands_forwarded, before = ws[1].engine->m->commands_served_for_peers;
    lines(&cs[0], "mget %s %s\n", near, far);
    while (ws[0].engine->m->commands_forwarded == forwarded)
        client_io(&cs[0]), turn_if_called(&ws[0], 0);
    commit_once(ws, 0);
    settle_both(ws);
    const uint64_t requests = ws[1].engine->m->commands_served_for_peers - before;
    end();
    return requests;
}

static void reads_are_validated_by_key(void)
{
    char tag[64];
    sprintf(tag, "{%s}", near);
    ND_ASSERT(requests_of_read_beside(tag) == 2);
    ND_ASSERT(requests_of_read_beside("") > 2);
}

int main(void)
{
    choose_keys();
    near = keys[0][1], near2 = keys[0][2], far = keys[1][1], far2 = keys[1][2];
    hot_transactions_share_rounds();
    unrelated_transactions_wait_briefly_to_share_a_batch();
    a_larger_batch_holds_unrelated_transactions_back_longer();
    each_member_has_its_own_watches();
    moves_take_one_element_each();
    moves_wait_for_writes_that_outdate_their_reads();
    a_transaction_has_one_time();
    a_new_coordinator_finds_the_same_time();
    an_inherited_commit_holds_only_what_it_needs(true);
    an_inherited_commit_holds_only_what_it_needs(false);
    a_full_disk_fails_only_those_that_need_it();
    a_stalled_worker_delays_only_those_that_need_it(false);
    a_stalled_worker_delays_only_those_that_need_it(true);
    unrelated_scripts_share_a_batch_until_one_delays_it();
    a_committed_script_waits_only_for_its_own_slices();
    the_limit_on_replies_counts_for_each_member();
    reads_of_other_keys_pass_a_lock();
    locks_cover_keys_that_are_read_or_watched();
    a_lock_request_covers_exactly_its_keys();
    reads_are_validated_by_key();
    return 0;
}
