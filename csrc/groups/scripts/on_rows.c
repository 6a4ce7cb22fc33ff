/* on_rows.c: see on_rows.h. */
#include "groups/scripts/on_rows.h"

#include "base/clock.h"
#include "base/slot.h"
#include "channels/notify.h"
#include "clients/clients.h"
#include "clients/costs.h"
#include "clients/progress.h"
#include "groups/log/batch.h"
#include "groups/rows/run.h"
#include "groups/scripts/interpreter.h"
#include "groups/scripts/keyspace.h"
#include "groups/scripts/multikey.h"
#include "groups/scripts/run.h"

typedef struct group_writes {
    uint32_t commands; /* how many writes the script has in the group */
    uint32_t place;    /* the index + 1, in the WAL append, of the entry that the script has created for them; or 0 */
} group_writes;

typedef struct rows_run {
    rows_outcome outcome;
    const txn_append *append; /* NULL in a trial */
    sealing now;
    bool declares_keys; /* also set in MULTI; if false, the first key that the script uses decides where it runs */
    uint64_t began_us;  /* when the run began, to check leader leases; 0 if no group is replicated */
    uint32_t touched_n;
    uint32_t written_group; /* number of the group that the script wrote to, + 1; 0 before the first write */
    uint32_t new_entries;   /* number of log entries, one per group, that this script adds to the WAL append */
    group_writes *by_group;
} rows_run;

static rows_run *rows_run_of(const nd_engine *e) { return e->script->run.setup.state; }
static bool is_trial(const rows_run *t) { return !t->append; }

/* ---- access to keys ---- */

static nd_called stop_at_vshard(nd_engine *e, speculate_end why, uint32_t vshard)
{
    rows_run_of(e)->outcome.vshard = vshard;
    return speculate_stop(e, why);
}

static nd_called stop_for_missing_key(nd_engine *e, const nd_arg *key)
{
    e->script->run.missing.len = 0;
    bytes_add(&e->script->run.missing, key->ptr, key->len);
    return speculate_stop(e, is_trial(rows_run_of(e)) ? SPECULATE_CHANGES : SPECULATE_APART);
}

static bool is_vshard_locked(const nd_engine *e, uint32_t vshard)
{
    return e->locked_n && locks_blocking_vshard(e, e->expire_row, vshard) != ND_VSHARD_NONE;
}

/* Checks that the script may access a key of the vShard, and records the group as touched. Returns ND_CALL_DONE if so;
 * otherwise the run ends or the command is refused. */
static nd_called check_vshard_access(nd_engine *e, uint32_t vshard, const nd_arg *key, char error[ND_CALL_ERROR_BYTES])
{
    rows_run *t = rows_run_of(e);
    uint32_t number = group_number_of_vshard(e, vshard);
    const group *g = &e->groups[number];
    if (group_set_contains(&t->outcome.touched, number))
        return ND_CALL_DONE;
    if (nd_routing_table_lookup(e->page, vshard).here != e->cfg.self + 1 || !g->mine ||
        (g->shared && !(g->leads && g->lease_us))) {
        if (t->touched_n == 0 && (is_trial(t) || (g->mine && !t->declares_keys)))
            return stop_at_vshard(e, SPECULATE_LEAVES, vshard);
        return stop_for_missing_key(e, key);
    }
    if (halted_vshard_error(e, vshard))
        return speculate_refuse_call(error, halted_vshard_error(e, vshard));
    /* The leader lease need only be valid when the script starts, since no other write is applied while it runs. */
    if (g->shared && g->lease_us <= t->began_us)
        return stop_at_vshard(e, SPECULATE_WAITS, vshard);
    if (!is_trial(t) &&
        (g->flying || group_set_contains(&t->append->plain, number) || group_set_contains(&e->txns->held, number)))
        return stop_at_vshard(e, SPECULATE_WAITS, vshard);
    group_set_add(&t->outcome.touched, number);
    t->touched_n++;
    return ND_CALL_DONE;
}

/* Checks that the script may access every group of this worker, for commands that cover all keys. */
static nd_called access_all_groups(nd_engine *e, char error[ND_CALL_ERROR_BYTES])
{
    static const nd_arg nothing = {(const uint8_t *)"", 0};
    for (uint32_t i = 0; i < e->groups_n; i++) {
        if (is_vshard_locked(e, e->groups[i].first))
            return stop_at_vshard(e, SPECULATE_LOCKED, e->groups[i].first);
        nd_called may = check_vshard_access(e, e->groups[i].first, &nothing, error);
        if (may != ND_CALL_DONE)
            return may;
    }
    return ND_CALL_DONE;
}

/* Checks that the script may access the command's keys on this worker. Sets *vshard to the first key's vShard, and
 * *several if the keys are in different vShards. */
static nd_called check_key_access(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                  uint32_t *vshard, bool *several, char error[ND_CALL_ERROR_BYTES])
{
    rows_run *t = rows_run_of(e);
    /* With replicated groups, a run may write to only one group. */
    const bool writes = (row->flags & ND_CMD_WRITE) && !t->now.alone;
    *vshard = ND_VSHARD_NONE;
    *several = false;
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++) {
        uint32_t of_key = nd_vshard_of_key(&argv[k]);
        if (is_vshard_locked(e, of_key) && !locks_allow_command(e, row, of_key, argv, argc))
            return stop_at_vshard(e, SPECULATE_LOCKED, of_key);
        nd_called may = check_vshard_access(e, of_key, &argv[k], error);
        if (may != ND_CALL_DONE)
            return may;
        uint32_t number = group_number_of_vshard(e, of_key);
        const bool wide = writes && ((t->written_group && t->written_group != number + 1) ||
                                     (n > 0 && number != group_number_of_vshard(e, *vshard)));
        if (wide) /* the script writes to a second group, so it must run again as a distributed transaction */
            return stop_for_missing_key(e, &argv[k]);
        *several |= n > 0 && of_key != *vshard;
        *vshard = n == 0 ? of_key : *vshard;
    }
    if (reads_unnamed_remote_keys(row, argv, argc, *several ? ND_VSHARD_NONE : *vshard))
        return stop_for_missing_key(e, &argv[1]);
    return ND_CALL_DONE;
}

/* ---- the two modes ---- */

/* Predicts the timestamp and key-expiry time of the group's entry in the WAL append being assembled, and returns them
 * together with the random `seed`. */
static entry_time predict_entry_time(const nd_engine *e, const group *g, uint64_t seed)
{
    const uint64_t stamp = rows_run_of(e)->now.stamp > g->stamp ? rows_run_of(e)->now.stamp : g->stamp + 1;
    return (entry_time){stamp, entry_time_next(e, stamp), seed};
}

static void run_part_for_log(nd_engine *e, const command *c, nd_reply *reply)
{
    rows_run *t = rows_run_of(e);
    if (c->vshard == ND_VSHARD_NONE) {
        speculate_run_as_read(e, c, reply);
        return;
    }
    if (c->vshard == ND_VSHARD_ANY) {
        run(e, c->row, c->vshard, c->argv, c->argc,
            &(entry_time){t->now.stamp, e->script->run.setup.now_ms, random_seed_for_read(e)}, reply);
        return;
    }
    uint32_t number = group_number_of_vshard(e, c->vshard);
    const group *g = &e->groups[number];
    if (!(c->row->flags & ND_CMD_WRITE)) {
        const entry_time when = predict_entry_time(e, g, random_seed_for_read(e));
        run(e, c->row, c->vshard, c->argv, c->argc, &when, reply);
        return;
    }
    const uint32_t fresh = t->by_group[number].place ? t->by_group[number].place - 1 : t->append->n + t->new_entries;
    const uint32_t place = g->part ? g->part->place : fresh;
    /* The command's future index in the log entry, which may begin with a command that sets the time (nd.time). */
    e->command = (g->part ? g->part->commands : 0) + t->by_group[number].commands + (e->seal_ms != 0);
    const entry_time when = predict_entry_time(e, g, command_seed(t->now.seed + place, e->command));
    (void)nd_store_take_modified_flag(e->store);
    run(e, c->row, c->vshard, c->argv, c->argc, &when, reply);
    if (!nd_store_take_modified_flag(e->store) && c->row != e->notify->event_row)
        return; /* the command changed nothing, so it is not logged */
    speculate_record_write(e, c);
    t->by_group[number].commands++;
    t->written_group = number + 1;
    if (!g->part && !t->by_group[number].place) {
        t->by_group[number].place = place + 1;
        t->new_entries++;
    }
}

static nd_called run_across_vshards(nd_engine *e, const command *c, nd_reply *reply)
{
    const nd_arg large = multikey_run_across_vshards(e, c->row, c->argv, c->argc, reply);
    if (!large.ptr)
        return ND_CALL_DONE;
    if (!is_trial(rows_run_of(e))) {
        e->script->slow_turn_us = e->now_us;
        progress_send(e, e->clients->served, PROGRESS_SLOW);
    }
    return stop_for_missing_key(e, &large);
}

static nd_called run_call(nd_engine *e, const command *c, nd_reply *reply, char error[ND_CALL_ERROR_BYTES])
{
    uint32_t vshard;
    bool several;
    nd_called may = speculate_admit_call(e, c->row, error);
    if (may == ND_CALL_DONE)
        may = check_key_access(e, c->row, c->argv, c->argc, &vshard, &several, error);
    if (may != ND_CALL_DONE)
        return may;
    if (several && !(c->row->flags & ND_CMD_SPLIT))
        return run_across_vshards(e, c, reply);
    vshard = speculate_splits_by_key(c->row, c->argc, several) ? ND_VSHARD_NONE : vshard;
    speculate_run_parts(e, c->row, vshard, c->argv, c->argc, reply);
    return ND_CALL_DONE;
}

static nd_called run_queued(nd_engine *e, const command *c, nd_reply *reply, char error[ND_CALL_ERROR_BYTES])
{
    uint32_t at, vshard;
    bool several;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, c->row, c->argv, c->argc, &at);
    nd_called may = speculate_admit_queued(e, c->row);
    if (may == ND_CALL_DONE)
        may = check_key_access(e, inner, c->argv + at, c->argc - at, &vshard, &several, error);
    if (may != ND_CALL_DONE)
        return may;
    if (several && !(inner->flags & ND_CMD_SPLIT))
        return speculate_run_with_own_reply(e, c, run_across_vshards, reply);
    speculate_run_parts(e, c->row, c->vshard, c->argv, c->argc, reply);
    return ND_CALL_DONE;
}

static nd_called list_keys(nd_engine *e, const command *c, nd_reply *reply, char error[ND_CALL_ERROR_BYTES])
{
    if (e->cfg.workers > 1 || e->shared_n)
        return keyspace_reply_from_prefetch(e, c, reply, error);
    const nd_called may = access_all_groups(e, error);
    if (may == ND_CALL_DONE)
        multikey_run_keyspace_command(e, c->row, c->argv, c->argc, reply);
    return may;
}

static uint64_t choose_time_us(nd_engine *e) { return speculate_next_time_us(e, e->script->run.setup.now_ms); }
static bool is_always_final(const nd_engine *e) { return true; }

static const script_mode ON_ROWS = {.begin_script = random_seed_for_read,
                                    .choose_time_us = choose_time_us,
                                    .run_call = run_call,
                                    .run_queued = run_queued,
                                    .list_keys = list_keys,
                                    .run_part = run_part_for_log,
                                    .is_final = is_always_final,
                                    .may_write = true,
                                    .loads_its_vshard = true};

static const script_mode TRIAL = {.begin_script = random_seed_for_read,
                                  .choose_time_us = choose_time_us,
                                  .run_call = run_call,
                                  .run_queued = run_queued,
                                  .list_keys = list_keys,
                                  .run_part = speculate_run_as_read,
                                  .is_final = is_always_final,
                                  .loads_its_vshard = true};

/* Runs the script or transaction of `setup`, whose state `t` becomes. */
static void run_on_rows(nd_engine *e, rows_run *t, run_setup *setup)
{
    t->outcome.vshard = ND_VSHARD_NONE;
    t->outcome.depends_on = ND_GROUPS_MAX;
    t->declares_keys = !setup->call || setup->call->keys_n != 0;
    t->began_us = e->shared_n ? nd_clock_us() : 0;
    setup->state = t;
    e->script->run.called.n = 0;
    script_run_in_mode(e, setup);
    t->outcome.end = e->script->run.end;
}

static void count_run(nd_engine *e, costs_attempt attempt, speculate_end end)
{
    costs_end_attempt(e, attempt, end == SPECULATE_RAN);
    if (end == SPECULATE_RAN)
        speculate_update_commandstats(e);
}

/* ---- a trial ---- */

rows_outcome speculate_find_first_key_owner(nd_engine *e, const script_call *call, const dest *to)
{
    rows_run t = {.now = {.stamp = e->stamp, .alone = e->shared_n == 0}};
    const costs_attempt attempt = costs_begin_attempt(e);
    nd_store_hold_writes(e->store, true);
    (void)nd_store_take_modified_flag(e->store);
    run_on_rows(e, &t, &(run_setup){.mode = &TRIAL, .call = call, .to = to, .now_ms = read_ms(e)});
    nd_store_hold_writes(e->store, false);
    e->fatal = e->fatal == ND_STORE_HELD ? 0 : e->fatal;
    if (nd_store_take_modified_flag(e->store) && t.outcome.end == SPECULATE_RAN)
        t.outcome.end = SPECULATE_CHANGES;
    ND_ASSERT(t.outcome.end != SPECULATE_APART);
    count_run(e, attempt, t.outcome.end);
    if (t.outcome.end == SPECULATE_CHANGES)
        history_of(e, call->script)->was_read_only = false;
    return t.outcome;
}

speculate_end speculate_try_read_only_script(nd_engine *e, const script_call *call, const dest *to)
{
    const bool is_worth_it = history_of(e, call->script)->was_read_only && (call->flags & CALL_FIRST);
    return is_worth_it ? speculate_find_first_key_owner(e, call, to).end : SPECULATE_CHANGES;
}

/* ---- a run for the log ---- */

/* Whether the script has read a replicated group other than the one whose commit it awaits. It takes effect only at that
 * commit, and by then a write to the values read may have been answered. */
static bool has_unprotected_reads(const nd_engine *e, const rows_run *t)
{
    for (uint32_t i = 0; i < e->groups_n && e->shared_n && t->outcome.depends_on != ND_GROUPS_MAX; i++)
        if (i != t->outcome.depends_on && group_set_contains(&t->outcome.touched, i) && e->groups[i].shared)
            return true;
    return false;
}

/* Sets `depends_on` to the group whose log entry in this WAL append must commit before the script's reply is sent.
 * Returns false if the script depends on several entries that commit independently, and so must wait. */
static bool find_commit_dependency(nd_engine *e, rows_run *t)
{
    if (t->now.alone) {
        t->outcome.depends_on = t->append->n || t->new_entries ? 0 : ND_GROUPS_MAX;
        return true;
    }
    for (uint32_t i = 0; i < e->groups_n; i++) {
        if (!group_set_contains(&t->outcome.touched, i) || !(e->groups[i].part || t->by_group[i].place))
            continue;
        if (t->outcome.depends_on != ND_GROUPS_MAX)
            return false;
        t->outcome.depends_on = i;
    }
    return true;
}

/* Rolls the store back to the savepoint `mark`, and discards the writes recorded for the log. */
static void undo_run(nd_engine *e, rows_run *t, size_t mark)
{
    int rc = nd_store_rollback(e->store, mark);
    e->fatal = rc < 0 && !e->fatal ? rc : e->fatal;
    memset(t->by_group, 0, e->groups_n * sizeof *t->by_group);
    e->script->run.effects.len = t->new_entries = 0;
    e->script->run.needs_space = false;
}

rows_outcome speculate_run_script(nd_engine *e, const txn_append *a, const txn *txn, const sealing *now)
{
    script_run *results = &e->script->run;
    group_writes by_group[ND_GROUPS_MAX];
    rows_run t = {.append = a, .now = *now, .by_group = memset(by_group, 0, e->groups_n * sizeof *by_group)};
    const size_t mark = nd_store_savepoint(e->store);
    const costs_attempt attempt = costs_begin_attempt(e);
    ND_ASSERT(txn->tried);
    if (txn->to.tag) /* only the log of the group to which it was sent may decide it (questions.h) */
        t.written_group = group_number_of_vshard(e, txn->to.seq) + 1;
    run_on_rows(e, &t,
                &(run_setup){.mode = &ON_ROWS,
                             .call = txn->call,
                             .ask = &txn->ask,
                             .to = &txn->to,
                             .now_ms = entry_time_next(e, now->stamp),
                             .store = e->store});
    if (script_run_is_discarded(results) || t.outcome.end != SPECULATE_RAN)
        undo_run(e, &t, mark);
    const bool fits = a->bytes + results->effects.len <= TXN_BYTES_MAX; /* if too large, wait for the next WAL append */
    if (t.outcome.end == SPECULATE_RAN && (!fits || !find_commit_dependency(e, &t))) {
        undo_run(e, &t, mark);
        t.outcome.end = SPECULATE_WAITS;
    } else if (t.outcome.end == SPECULATE_RAN && has_unprotected_reads(e, &t)) { /* it must run under locks */
        undo_run(e, &t, mark);
        t.outcome.end = SPECULATE_APART;
        results->missing.len = 0;
    }
    const speculate_end end = t.outcome.end;
    ND_ASSERT(end != SPECULATE_CHANGES);
    count_run(e, attempt, end);
    if ((end == SPECULATE_RAN || end == SPECULATE_APART) && txn->call)
        history_of(e, txn->call->script)->was_distributed = end == SPECULATE_APART;
    if (end == SPECULATE_RAN && txn->call)
        history_of(e, txn->call->script)->was_read_only = results->effects.len == 0;
    return t.outcome;
}
