/* test_group_steps.c: a batch logs one lock and one slice for each group, and each vShard still stands alone. */
#include "rounds_kit.h"

#include "base/levels.h"
#include "commands/txn_records.h"
#include "engine/entry.h"
#include "groups/requests/encoding.h"
#include "groups/txn/locks.h"

#define KEYS 200u
#define ENTRIES_MAX 64u
#define GROUP_VSHARDS (ND_VSHARDS / GROUPS)

static worker ws[WORKERS];
static client cs[2];
static nd_wal_rec entries[ENTRIES_MAX]; /* copies of those of group 1 */
static uint32_t entries_n;
static struct counts {
    uint32_t group_locks, group_slices, locks, slices;
} logged;

static void note_entry(nd_engine *e, const nd_wal_rec *entry)
{
    const txn_request all = {.commands = {entry->data + ENTRY_HEADER, entry->len - ENTRY_HEADER}};
    command c;
    for (size_t at = 0; next_command(e, &all, &at, &c);) {
        logged.group_locks += c.row == e->group_locks_row;
        logged.group_slices += c.row == e->group_slices_row;
        logged.locks += c.row == e->lock_row;
        logged.slices += c.row == e->slice_row;
    }
    if (entry->group != 1)
        return;
    ND_ASSERT(entries_n < ENTRIES_MAX);
    entries[entries_n] = *entry;
    entries[entries_n++].data = memcpy(malloc(entry->len), entry->data, entry->len);
}

static void logged_round(void)
{
    for (worker *w = ws; w < ws + WORKERS; w++) {
        nd_commit commits[GROUPS];
        nd_wal_rec *recs = nd_engine_sealed_records(w->engine);
        const int n = nd_engine_seal_batches(w->engine, now_us / 1000 << 16, now_us, now_us, 1);
        for (int i = 0; i < n; i++) {
            recs[i].term = 1;
            recs[i].index = ++w->index[recs[i].group];
            commits[i] = (nd_commit){recs[i].group, recs[i].index, recs[i].index};
            note_entry(w->engine, &recs[i]);
        }
        nd_engine_on_batches_proposed(w->engine, (uint32_t)n);
        ND_ASSERT(nd_engine_commit(w->engine, commits, (uint32_t)n, now_us) >= 0);
        w->more = true;
    }
    settle_both(ws);
}

static void finish(void)
{
    for (uint32_t n = 0; nd_engine_pending_count(ws[0].engine) + nd_engine_pending_count(ws[1].engine); n++) {
        ND_ASSERT(n < 100);
        logged_round();
    }
}

static const char *key_name(uint32_t i)
{
    static char name[16];
    sprintf(name, "k%u", i);
    return name;
}

static uint32_t vshard_of(uint32_t i)
{
    const nd_arg key = text_arg(key_name(i));
    return nd_vshard_of_key(&key);
}

/* Returns the n-th key that is in group 1. */
static uint32_t key_of_group_one(uint32_t n)
{
    uint32_t i = 0;
    while (vshard_of(i) / GROUP_VSHARDS != 1 || n--)
        i++;
    return i;
}

static void send_mset(client *c, const char *value)
{
    say_raw(c, "mset");
    for (uint32_t i = 0; i < KEYS; i++)
        c->out_len += (size_t)sprintf((char *)c->out + c->out_len, " %s %s", key_name(i), value);
    say_raw(c, "\r\n");
    send_all(ws, c);
}

static void start(uint32_t coordinator_level, uint32_t other_level)
{
    start_stopped(ws);
    nd_engine_set_apply_level(ws[0].engine, coordinator_level);
    nd_engine_set_apply_level(ws[1].engine, other_level);
    connect_all(ws, cs, 2);
    logged = (struct counts){0};
}

static void end(void)
{
    while (entries_n)
        free((void *)entries[--entries_n].data);
    end_all(ws, cs, 2);
}

static void write_all_keys(void)
{
    send_mset(&cs[0], "1");
    finish();
    expect(ws, &cs[0], "+OK\r\n");
    for (uint32_t i = 0; i < KEYS; i++)
        ND_ASSERT(key_exists(ws, key_name(i)));
}

static void only_workers_that_know_the_level_log_group_steps(void)
{
    const uint32_t old = ND_LEVEL_GROUP_STEPS - 1;
    const uint32_t cases[][3] = {
        {ND_APPLY_LEVEL, ND_APPLY_LEVEL, GROUPS}, {ND_APPLY_LEVEL, old, GROUPS / 2}, {old, ND_APPLY_LEVEL, 0}};
    for (uint32_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        start(cases[i][0], cases[i][1]);
        write_all_keys();
        ND_ASSERT(logged.group_locks == cases[i][2] && logged.group_slices == cases[i][2]);
        ND_ASSERT(logged.locks == logged.slices && (logged.locks == 0) == (cases[i][2] == GROUPS));
        end();
    }
}

/* The second MSET must lock that key's vShard after the GET, and has no reason to wait in the others. */
static void a_lock_that_must_wait_goes_alone(void)
{
    start(ND_APPLY_LEVEL, ND_APPLY_LEVEL);
    write_all_keys();
    client reader = connect_to(&ws[0]);
    send_mset(&cs[0], "2");
    send_mset(&cs[1], "3");
    say(&reader, "get", key_name(key_of_group_one(1)), NULL, 0);
    send_all(ws, &reader);
    logged = (struct counts){0};
    finish();
    expect(ws, &reader, "$1\r\n2\r\n");
    expect(ws, &cs[1], "+OK\r\n");
    ND_ASSERT(logged.group_locks == 2 * GROUPS && logged.group_slices == 2 * GROUPS && logged.slices == 0);
    ND_ASSERT(logged.locks >= 1 &&
              logged.locks <= 3); /* a lock also goes alone if it must keep an earlier one's time */
    client_end(&reader);
    end();
}

/* A checkpoint may be further in one vShard, and a backup may end earlier in another. */
static void a_replay_applies_a_group_step_to_each_vshard_by_its_own_index(void)
{
    static uint64_t ends[ND_VSHARDS], hashes[ND_VSHARDS];
    const uint32_t ahead = vshard_of(key_of_group_one(0)), ended = vshard_of(key_of_group_one(1));
    start(ND_APPLY_LEVEL, ND_APPLY_LEVEL);
    write_all_keys();
    ND_ASSERT(entries_n == 2 && ahead != ended);
    for (uint32_t v = GROUP_VSHARDS; v < 2 * GROUP_VSHARDS; v++) {
        hashes[v] = nd_store_hash(ws->store, v);
        ends[v] = v == ended ? 1 : 2;
    }
    worker_end(ws);
    worker_start(ws, 0, 2);
    nd_store_set_vshard_group(ws->store, ahead, 1, 2);
    nd_engine_set_replay_limits(ws->engine, ends);
    ND_ASSERT(nd_engine_replay(ws->engine, entries, entries_n) == (int)entries_n);
    for (uint32_t v = GROUP_VSHARDS; v < 2 * GROUP_VSHARDS; v++) {
        nd_lock held;
        ND_ASSERT(nd_lock_get(ws->store, v, &held) >= 0 && (held.open != 0) == (v == ended));
        ND_ASSERT(v == ahead || v == ended ? nd_store_count(ws->store, v) == 0
                                           : nd_store_hash(ws->store, v) == hashes[v]);
    }
    end();
}

static void a_group_step_of_another_node_is_checked(void)
{
    start(ND_APPLY_LEVEL, ND_APPLY_LEVEL);
    nd_engine *e = ws->engine;
    const nd_arg tx = {(const uint8_t *)&(nd_tx){1, 1}, ND_TX_BYTES}, none = text_arg(""),
                 terms = {(const uint8_t *)"\0", 2};
    const nd_arg set[3] = {text_arg("set"), text_arg("k"), text_arg("v")};
    bytes locks = {0}, slices = {0};
    for (uint16_t vshard = 5; vshard <= 6; vshard++) {
        group_locks_add(&locks, vshard, &terms, false);
        log_encode(&slices, nd_cmdtab_find(e->tab, set, 3)->id, vshard, set, 3);
    }
    for (uint32_t n = 0; n <= locks.len; n++) {
        const nd_arg argv[4] = {none, tx, terms, {locks.p, n}};
        ND_ASSERT(locks_are_well_formed(e, e->group_locks_row, 5, argv, 4) == (n && n % (locks.len / 2) == 0));
        ND_ASSERT(!locks_are_well_formed(e, e->group_locks_row, 6, argv, 4));
    }
    for (uint32_t n = 0; n <= slices.len; n++) {
        const nd_arg argv[5] = {none, tx, none, none, {slices.p, n}};
        ND_ASSERT(locks_are_well_formed(e, e->group_slices_row, 5, argv, 5) == (n && n % (slices.len / 2) == 0));
        ND_ASSERT(!locks_are_well_formed(e, e->group_slices_row, 6, argv, 5));
    }
    free(locks.p);
    free(slices.p);
    end();
}

int main(void)
{
    only_workers_that_know_the_level_log_group_steps();
    a_lock_that_must_wait_goes_alone();
    a_replay_applies_a_group_step_to_each_vshard_by_its_own_index();
    a_group_step_of_another_node_is_checked();
    return 0;
}
