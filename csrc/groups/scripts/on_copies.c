/* on_copies.c: see on_copies.h. */
#include "groups/scripts/on_copies.h"

#include "clients/costs.h"
#include "commands/rdb/dump.h"
#include "commands/rdb/rdb.h"
#include "commands/series/rules.h"
#include "groups/rows/run.h"
#include "groups/scripts/interpreter.h"
#include "groups/scripts/keyspace.h"
#include "groups/scripts/multikey.h"
#include "groups/scripts/replay.h"
#include "groups/scripts/run.h"
#include "groups/txn/coordinator_state.h"

typedef struct listing_run {
    copies_run copies;
    bytes *wanted;
} listing_run;

static const copies_run *copies_run_of(const nd_engine *e) { return e->script->run.setup.state; }
static key_cache *cache_of(const nd_engine *e) { return copies_run_of(e)->cache; }

/* ---- commands ---- */

/* Runs a command on the copies. If its keys are logged by their final values, logs its keyspace events. */
static bool run_on_copies(nd_engine *e, key_cache *cs, const command *c, bool logs_value, nd_reply *reply)
{
    script_run *t = &e->script->run;
    const bool changed = workspace_run_recorded(e, &cs->workspace, c, reply, logs_value ? &t->effects : NULL);
    t->needs_space |= changed && (c->row->flags & ND_CMD_DENYOOM);
    return changed;
}

void on_copies_run_part(nd_engine *e, const command *c, nd_reply *reply)
{
    key_cache *cs = cache_of(e);
    const nd_arg *argv = c->argv;
    const uint32_t first = nd_cmdrow_nth_key_index(c->row, argv, c->argc, 0);
    const size_t begun = reply->len;
    const bool restores_module = c->row == e->coordinator->restore_row && argv[3].len && argv[3].ptr[0] == RDB_MODULE;
    if (restores_module && !dump_is_restorable(&argv[3], e->level, reply))
        return; /* refuse now a RESTORE that the real vShard would refuse, as of a series with compaction rules */
    const bool logs_value = first && key_cache_find_or_add(cs, &argv[first])->logs_value;
    if (!run_on_copies(e, cs, c, logs_value, reply) || logs_value)
        return;
    speculate_record_write(e, c);
    cs->failing_effects += reply->len > begun && reply->buf[begun] == '-';
}

static bool writes_series_with_rules(const key_cache *cs, const borrowed_keys *keys)
{
    const workspace *w = &cs->workspace;
    for (uint32_t i = 0; i < keys->n; i++)
        if (keys->v[i].written && series_has_rules(w->store, ND_VSHARD_PRIVATE, &keys->v[i].name, w->now_ms))
            return true;
    return false;
}

/* Runs a command that cannot be replayed from the log, and flags the keys that it may have changed, so that their final
 * values are logged instead. */
static void run_and_log_values(nd_engine *e, key_cache *cs, const borrowed_keys *keys, const command *c,
                               nd_reply *reply)
{
    if (writes_series_with_rules(cs, keys)) {
        nd_reply_error(reply, ERR_RULES_STAY);
        return;
    }
    const bool changed = run_on_copies(e, cs, c, true, reply);
    for (uint32_t i = 0; changed && i < keys->n; i++) {
        key_copy *copy = key_cache_find_or_add(cs, &keys->v[i].name);
        copy->script = copy->logs_value ? copy->script : cs->scripts;
        copy->logs_value |= keys->v[i].written;
    }
}

/* Runs a command, and logs it in another form (replay.h). */
static void run_and_log_rewritten(nd_engine *e, key_cache *cs, const command *c, nd_reply *reply)
{
    const size_t begun = reply->len;
    if (!run_on_copies(e, cs, c, false, reply))
        return;
    const nd_arg result = {reply->buf + begun, (uint32_t)(reply->len - begun)};
    replay_encode_deterministic_writes(e, c, &result, &e->script->run.effects);
}

/* Whether replaying the command on the real keys could give a different result than it gave on the cached copies. */
static bool is_unrepeatable(const nd_cmdrow *row)
{
    return (row->flags & ND_CMD_PATTERNS) || (row->traits & ND_TRAIT_RANDOM);
}

static void dispatch_keyed_command(nd_engine *e, key_cache *cs, const borrowed_keys *keys, const nd_cmdrow *row,
                                   const nd_arg *argv, uint32_t argc, nd_reply *reply)
{
    const command c = {.row = row, .argv = argv, .argc = argc};
    bool several = false, logs_value = false;
    for (uint32_t i = 0; i < keys->n; i++) {
        several |= keys->v[i].vshard != keys->v[0].vshard;
        logs_value |= key_cache_find_or_add(cs, &keys->v[i].name)->logs_value;
    }
    /* If a key is logged by its final value, a replayed multi-key command would see the key's old value. */
    const bool apart = several || (logs_value && keys->n > 1), splits = speculate_splits_by_key(row, argc, apart);
    if (!(row->flags & ND_CMD_WRITE) || keys->n == 0)
        workspace_run(e, &cs->workspace, row, argv, argc, reply);
    else if (splits || (!apart && !is_unrepeatable(row)))
        speculate_run_parts(e, row, splits ? ND_VSHARD_NONE : keys->v[0].vshard, argv, argc, reply);
    else if (!logs_value && replay_can_rewrite_command(row))
        run_and_log_rewritten(e, cs, &c, reply);
    else if (!multikey_run_as_steps(e, row, argv, argc, reply))
        run_and_log_values(e, cs, keys, &c, reply);
}

nd_called on_copies_run_command(nd_engine *e, const command *c, nd_reply *reply)
{
    key_cache *cs = cache_of(e);
    borrowed_keys *keys = &cs->command_keys;
    keys->n = 0;
    borrowed_add_command_keys(e, keys, c->row, c->argv, c->argc);
    for (const borrowed_key *key = keys->v; keys->n && key < keys->v + keys->n; key++) {
        key_cache_require_key(cs, &key->name);
        if (!key->written)
            continue;
        if (touches_only_named_keys(c->row))
            write_set_add_key(&cs->written, key->vshard, &key->name);
        else
            write_set_add(&cs->written, c->row, key->vshard, c->argv, c->argc);
    }
    if (cs->calls_after_miss && cs->calls_after_miss++ > cs->calls_after_miss_max)
        return ND_CALL_ENDS;
    const uint64_t seed = cs->workspace.seed;
    dispatch_keyed_command(e, cs, keys, c->row, c->argv, c->argc, reply);
    cs->workspace.seed = nd_mix64(seed + 1) + 1; /* the same in every run, however many steps the command took */
    cs->calls_after_miss += !cs->calls_after_miss && cs->workspace.partials.missed;
    return ND_CALL_DONE;
}

/* ---- the modes ---- */

uint64_t on_copies_begin_script(nd_engine *e)
{
    key_cache *cs = cache_of(e);
    cs->evals++;
    return nd_mix64(++cs->workspace.seed);
}

uint64_t on_copies_choose_time_us(nd_engine *e)
{
    key_cache *cs = cache_of(e);
    return speculate_repeatable_time_us(e, cs->workspace.now_ms, &cs->time_us, cs->evals);
}

nd_called on_copies_run_call(nd_engine *e, const command *c, nd_reply *reply, char error[ND_CALL_ERROR_BYTES])
{
    const nd_called may = speculate_admit_call(e, c->row, error);
    return may == ND_CALL_DONE ? copies_run_of(e)->run_command(e, c, reply) : may;
}

nd_called on_copies_run_queued(nd_engine *e, const command *c, nd_reply *reply, char error[ND_CALL_ERROR_BYTES])
{
    if (c->row->flags & ND_CMD_ONCE)
        return speculate_refuse_call(error, "ERR ONCE cannot be in a transaction with scripts whose keys span vShards");
    const nd_called may = speculate_admit_queued(e, c->row);
    return may == ND_CALL_DONE ? speculate_run_with_own_reply(e, c, copies_run_of(e)->run_command, reply) : may;
}

static nd_called stop_at_missing_list(nd_engine *e, const command *c, nd_reply *reply, char error[ND_CALL_ERROR_BYTES])
{
    const listing_run *own = e->script->run.setup.state;
    return keyspace_try_reply(e, c, reply, own->wanted) ? ND_CALL_DONE : speculate_stop(e, SPECULATE_APART);
}

bool on_copies_is_never_final(const nd_engine *e) { return false; }
static bool had_all_keys(const nd_engine *e) { return !cache_of(e)->calls_after_miss; }

static const script_mode UNDER_LOCKS = {ON_COPIES_FIELDS, .list_keys = keyspace_reply_from_prefetch,
                                        .is_final = had_all_keys};
static const script_mode PREDICTION = {ON_COPIES_FIELDS, .list_keys = keyspace_reply_from_prefetch,
                                       .is_final = on_copies_is_never_final};
static const script_mode LISTING = {ON_COPIES_FIELDS, .list_keys = stop_at_missing_list,
                                    .is_final = on_copies_is_never_final};

/* ---- runs ---- */

static bool has_script(nd_engine *e, const txn_request *ask)
{
    command c;
    for (size_t at = 0; next_command(e, ask, &at, &c);)
        if (is_script(&c))
            return true;
    return false;
}

bool on_copies_run(nd_engine *e, run_setup *setup)
{
    key_cache *cs = ((const copies_run *)setup->state)->cache;
    ND_ASSERT(cs->keys && cs->workspace.store != e->store);
    setup->now_ms = cs->workspace.now_ms;
    setup->store = cs->workspace.store;
    setup->operations_max = &cs->operations_max;
    setup->lacks_space = e->m->nospace;
    setup->commands_fail_alone = !setup->call && !has_script(e, setup->ask);
    cs->scripts++;
    script_run_in_mode(e, setup);
    return !script_run_is_discarded(&e->script->run);
}

bool speculate_on_key_cache(nd_engine *e, const script_call *call, const txn_request *ask, key_cache *cache,
                            const dest *to)
{
    copies_run state = {cache, on_copies_run_command};
    const script_mode *mode = cache->dry_run ? &PREDICTION : &UNDER_LOCKS;
    return on_copies_run(e, &(run_setup){.mode = mode, .state = &state, .call = call, .ask = ask, .to = to});
}

void speculate_find_missing_listing(nd_engine *e, const script_call *call, const dest *to, bytes *wanted)
{
    key_cache cs = {0};
    list keys = {0};
    listing_run state = {{&cs, on_copies_run_command}, wanted};
    key_cache_begin_script_run(e, &cs, &keys, 0, read_ms(e));
    const costs_attempt attempt = costs_begin_attempt(e);
    on_copies_run(e, &(run_setup){.mode = &LISTING, .state = &state, .call = call, .to = to});
    costs_end_attempt(e, attempt, false);
    e->script->run.called.n = 0;
    key_cache_end_script_run(e, &cs, false);
    key_cache_free(&cs);
    free(keys.v);
}
