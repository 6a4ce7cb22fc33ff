/* speculate.c: implements redis.call, and the start and end of a script's run (speculate.h). */
#include "groups/scripts/speculate.h"

#include <string.h>

#include "base/clock.h"
#include "base/long_work.h"
#include "base/num.h"
#include "base/slot.h"
#include "channels/monitor.h"
#include "channels/notify.h"
#include "channels/pubsub.h"
#include "clients/clients.h"
#include "clients/costs.h"
#include "clients/databases.h"
#include "clients/owned_keys.h"
#include "clients/progress.h"
#include "groups/apply.h"
#include "groups/evict.h"
#include "groups/scripts/key_cache.h"
#include "groups/scripts/keyspace.h"
#include "groups/scripts/multikey.h"
#include "groups/scripts/optimistic.h"
#include "groups/scripts/reconnaissance.h"
#include "groups/scripts/wait.h"
#include "groups/txn/timing.h"
#include "groups/txn/txn.h"
#include "groups/txn_hooks.h"

#define KEPT_BYTES_MAX (256u << 20) /* limit on the old rows kept to roll back speculative writes */
#define MERGED_NS 10000000          /* a merged pipeline stops after this time */
#define MERGED_BYTES 4194304        /* a merged pipeline stops after this many bytes of replies and writes */
#define SET_BACK_US 1000000         /* TIME follows a clock that goes back this far */

static const char TOO_MUCH[] = "ERR the script writes too much and was rolled back: do less in one script";
static const char LEFT_OUT[] = "ERR applied, but the reply is left out: it exceeds output_bytes_max";

/* ---- redis.call ---- */

static nd_called refuse_call(char error[ND_CALL_ERROR_BYTES], const char *text)
{
    snprintf(error, ND_CALL_ERROR_BYTES, "%s", text);
    return ND_CALL_REFUSED;
}

static nd_called end_run(speculation *t, speculate_end why, uint32_t vshard)
{
    t->end = why;
    t->vshard = vshard;
    return ND_CALL_ENDS;
}

static nd_called abort_run_for_missing_key(speculation *t, const nd_arg *key, speculate_end why)
{
    t->missing.len = 0;
    bytes_add(&t->missing, key->ptr, key->len);
    return end_run(t, why, 0);
}

static bool is_vshard_locked(const nd_engine *e, uint32_t vshard)
{
    return e->locked_n && locks_blocking_vshard(e, e->expire_row, vshard) != ND_VSHARD_NONE;
}

void speculate_restart_as_distributed(nd_engine *e, const nd_arg *key)
{
    speculation *t = &e->script->speculation;
    if (!t->read_only_probe) {
        t->slow_turn_us = e->now_us;
        progress_send(e, e->clients->served, PROGRESS_SLOW);
    }
    abort_run_for_missing_key(t, key, t->read_only_probe ? SPECULATE_CHANGES : SPECULATE_APART);
}

/* Checks that the script may access a key of the vShard, and records the group as touched. Returns ND_CALL_DONE if so;
 * otherwise the run ends or the command is refused. */
static nd_called check_vshard_access(nd_engine *e, uint32_t vshard, const nd_arg *key, char error[ND_CALL_ERROR_BYTES])
{
    speculation *t = &e->script->speculation;
    uint32_t number = group_number_of_vshard(e, vshard);
    const group *g = &e->groups[number];
    if (group_set_contains(&t->touched, number))
        return ND_CALL_DONE;
    if (nd_routing_table_lookup(e->page, vshard).here != e->cfg.self + 1 || !g->mine ||
        (g->shared && !(g->leads && g->lease_us))) {
        if (t->touched_n == 0 && (t->read_only_probe || (g->mine && !t->declares_keys)))
            return end_run(t, SPECULATE_LEAVES, vshard);
        return abort_run_for_missing_key(t, key, t->read_only_probe ? SPECULATE_CHANGES : SPECULATE_APART);
    }
    if (halted_vshard_error(e, vshard))
        return refuse_call(error, halted_vshard_error(e, vshard));
    /* The leader lease need only be valid when the script starts, since no other write is applied while it runs. */
    if (g->shared && g->lease_us <= t->began_us)
        return end_run(t, SPECULATE_WAITS, vshard);
    if (!t->read_only_probe &&
        (g->flying || group_set_contains(&t->append->plain, number) || group_set_contains(&e->txns->held, number)))
        return end_run(t, SPECULATE_WAITS, vshard);
    group_set_add(&t->touched, number);
    t->touched_n++;
    return ND_CALL_DONE;
}

/* Checks that the script may access every group of this worker, for commands that cover all keys. */
nd_called speculate_access_all_groups(nd_engine *e, char error[ND_CALL_ERROR_BYTES])
{
    static const nd_arg nothing = {(const uint8_t *)"", 0};
    for (uint32_t i = 0; i < e->groups_n; i++) {
        if (is_vshard_locked(e, e->groups[i].first))
            return end_run(&e->script->speculation, SPECULATE_LOCKED, e->groups[i].first);
        nd_called may = check_vshard_access(e, e->groups[i].first, &nothing, error);
        if (may != ND_CALL_DONE)
            return may;
    }
    return ND_CALL_DONE;
}

/* Predicts the timestamp and key-expiry time of the group's entry in the WAL append being assembled, and returns them
 * together with the random `seed`. */
static entry_time predict_entry_time(const nd_engine *e, const group *g, uint64_t seed)
{
    const uint64_t stamp =
        e->script->speculation.now.stamp > g->stamp ? e->script->speculation.now.stamp : g->stamp + 1;
    return (entry_time){stamp, entry_time_next(e, stamp), seed};
}

void speculate_record_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    speculation *t = &e->script->speculation;
    log_encode(&t->effects, row->id, (uint16_t)vshard, argv, argc);
    t->n++;
    t->needs_space |= (row->flags & ND_CMD_DENYOOM) != 0;
}

void speculate_abort(nd_engine *e, const nd_arg *refusal)
{
    speculation *t = &e->script->speculation;
    if (!e->fatal && !t->abort_error[0])
        snprintf(t->abort_error, sizeof t->abort_error, "%.*s", (int)refusal->len - 3, (const char *)refusal->ptr + 1);
}

static void set_rollback_error(nd_engine *e, const nd_arg *error)
{
    static const char *const notes[] = {[UNIT_SCRIPT] = " (the script was rolled back)",
                                        [UNIT_TRANSACTION] = " (the transaction was rolled back)",
                                        [UNIT_COMMAND] = ""};
    speculation *t = &e->script->speculation;
    const size_t room = sizeof t->abort_error - 1 - strlen(notes[t->unit]);
    if (!e->fatal && !t->abort_error[0])
        snprintf(t->abort_error, sizeof t->abort_error, "%.*s%s", (int)(error->len < room ? error->len : room),
                 (const char *)error->ptr, notes[t->unit]);
}

void speculate_abort_with_refusal(nd_engine *e, const char *error)
{
    const nd_arg text = text_arg(error);
    set_rollback_error(e, &text);
}

/* Whether the error has a code that Redis's data commands never give in the middle of a script. */
static bool has_non_redis_code(const nd_arg *error)
{
    static const char *const codes[] = {"CLUSTERDOWN ", "CROSSSLOT ", "LOADING ", "NOSPACE ",
                                        "OVERLOAD ",    "READONLY ",  "TRYAGAIN "};
    for (size_t i = 0; i < sizeof codes / sizeof *codes; i++)
        if (error->len >= strlen(codes[i]) && memcmp(error->ptr, codes[i], strlen(codes[i])) == 0)
            return true;
    return false;
}

/* Aborts the run if a command was refused for a reason that Redis does not have. The command's result is `error` if
 * `done` is ND_CALL_REFUSED, and otherwise the part of `reply` from `begun` on. */
static void abort_if_refused(nd_engine *e, nd_called done, const char *error, const nd_reply *reply, size_t begun)
{
    nd_arg text;
    if (done == ND_CALL_REFUSED)
        text = text_arg(error);
    else if (done == ND_CALL_DONE && reply->len > begun + 3 && reply->buf[begun] == '-')
        text = (nd_arg){reply->buf + begun + 1, (uint32_t)(reply->len - begun - 3)};
    else
        return;
    if (text.len > 8 && memcmp(text.ptr, "UNKNOWN ", 8) == 0) /* a write stopped halfway, which the rollback undoes */
        speculate_abort_with_refusal(e, KEY_DAMAGED);
    else if (reply->refused || has_non_redis_code(&text))
        set_rollback_error(e, &text);
}

void speculate_run_script_command(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                  uint32_t argc, nd_reply *reply)
{
    speculation *t = &e->script->speculation;
    if (t->key_cache) {
        key_cache_run_command_part(e, t->key_cache, row, vshard, argv, argc, reply);
        return;
    }
    if (t->optimistic && vshard != ND_VSHARD_NONE) {
        optimistic_run_command_part(t->optimistic, &(command){row, vshard, argc, argv}, reply);
        return;
    }
    if (t->read_only_probe || vshard == ND_VSHARD_NONE) {
        const entry_time when = time_for_read(e);
        run(e, row, vshard == ND_VSHARD_NONE ? 0 : vshard, argv, argc, &when, reply);
        return;
    }
    if (vshard == ND_VSHARD_ANY) {
        run(e, row, vshard, argv, argc, &(entry_time){t->now.stamp, speculate_now_ms(e), random_seed_for_read(e)},
            reply);
        return;
    }
    uint32_t number = group_number_of_vshard(e, vshard);
    const group *g = &e->groups[number];
    if (!(row->flags & ND_CMD_WRITE)) {
        const entry_time when = predict_entry_time(e, g, random_seed_for_read(e));
        run(e, row, vshard, argv, argc, &when, reply);
        return;
    }
    const uint32_t fresh = t->by_group[number].place ? t->by_group[number].place - 1 : t->append->n + t->new_entries;
    const uint32_t place = g->part ? g->part->place : fresh;
    /* The command's future index in the log entry, which may begin with a command that sets the time (nd.time). */
    e->command = (g->part ? g->part->commands : 0) + t->by_group[number].commands + (e->seal_ms != 0);
    const entry_time when = predict_entry_time(e, g, command_seed(t->now.seed + place, e->command));
    (void)nd_store_take_modified_flag(e->store);
    run(e, row, vshard, argv, argc, &when, reply);
    if (!nd_store_take_modified_flag(e->store) && row != e->notify->event_row)
        return; /* the command changed nothing, so it is not logged */
    speculate_record_write(e, row, vshard, argv, argc);
    t->by_group[number].commands++;
    t->written_group = number + 1;
    if (!g->part && !t->by_group[number].place) {
        t->by_group[number].place = place + 1;
        t->new_entries++;
    }
}

int64_t speculate_now_ms(const nd_engine *e)
{
    const speculation *t = &e->script->speculation;
    if (t->key_cache)
        return t->key_cache->workspace.now_ms;
    return t->read_only_probe ? (int64_t)(e->stamp >> 16) : entry_time_next(e, t->now.stamp);
}

/* Returns a new script's TIME, which is later than that of every earlier script on this node, unless the clock was set
 * back. The clock only supplies the microseconds within the script's millisecond. */
static uint64_t next_time_us(int64_t now_ms, uint64_t *latest)
{
    const uint64_t first = (uint64_t)now_ms * 1000, clock = nd_clock_ns(CLOCK_REALTIME) / 1000;
    const uint64_t own = clock < first ? first : clock < first + 999 ? clock : first + 999;
    uint64_t last = __atomic_load_n(latest, __ATOMIC_RELAXED), us;
    do
        us = own <= last && last < (clock > own ? clock : own) + SET_BACK_US ? last + 1 : own;
    while (!__atomic_compare_exchange_n(latest, &last, us, true, __ATOMIC_RELAXED, __ATOMIC_RELAXED));
    return us;
}

/* Returns the running script's TIME. A distributed script gets the same in each run, so that it needs the same pages. */
static uint64_t script_time_us(nd_engine *e)
{
    speculation *t = &e->script->speculation;
    key_cache *cs = t->key_cache;
    uint64_t *latest = e->evictor->shm ? nd_shm_script_time(e->evictor->shm) : &t->time_us;
    if (!cs && !t->repeated) {
        t->time_us = t->has_time ? t->time_us : next_time_us(speculate_now_ms(e), latest);
        t->has_time = true;
        return t->time_us;
    }
    uint64_t *first_us = cs ? &cs->time_us : &t->repeated->time_us;
    if (!*first_us)
        *first_us = next_time_us(cs ? speculate_now_ms(e) : optimistic_choose_time(t->optimistic), latest);
    const uint64_t us = *first_us + (cs ? cs->evals : t->repeated->evals) - 1;
    uint64_t last = __atomic_load_n(latest, __ATOMIC_RELAXED);
    while (last < us && !__atomic_compare_exchange_n(latest, &last, us, true, __ATOMIC_RELAXED, __ATOMIC_RELAXED))
        continue;
    return us;
}

static void reply_time(nd_engine *e, nd_reply *reply)
{
    char text[24];
    const unsigned long long us = script_time_us(e);
    nd_reply_array(reply, 2);
    nd_reply_bulk(reply, text, (size_t)snprintf(text, sizeof text, "%llu", us / 1000000));
    nd_reply_bulk(reply, text, (size_t)snprintf(text, sizeof text, "%llu", us % 1000000));
}

static nd_called select_database(speculation *t, const nd_arg *number, nd_reply *reply)
{
    int64_t db;
    if (!nd_parse_i64(number->ptr, number->len, &db))
        nd_reply_error(reply, "ERR value is not an integer or out of range");
    else if (db < 0 || db >= ND_DATABASES)
        nd_reply_error(reply, "ERR DB index is out of range");
    else {
        t->db = (uint8_t)db;
        nd_reply_simple(reply, "OK");
    }
    return ND_CALL_DONE;
}

/* Whether scripts may call the command. They may call the key commands implemented in C, and a few others. */
static bool is_allowed_in_scripts(const nd_cmdrow *row)
{
    const uint32_t never = ND_CMD_PYTHON | ND_CMD_SESSION | ND_CMD_ONCE | ND_CMD_SCRIPT | ND_CMD_TXN | ND_CMD_NO_AUTH;
    return !(row->flags & never) && !((row->flags & ND_CMD_PUBSUB) && pubsub_needs_connection(row));
}

/* Returns why the script may not run this command (unknown, denied by ACL, read-only script, and so on), or NULL. */
static const char *call_refusal(const nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    const script_call *call = e->script->speculation.call;
    uint32_t at;
    if (!row || (row->flags & ND_CMD_INTERNAL))
        return "ERR Unknown Redis command called from script";
    if (!nd_cmdrow_arity_fits(row, argc))
        return "ERR Wrong number of args calling Redis command from script";
    if (nd_cmdrow_min_apply_level(row, argv, argc) > e->level)
        return e->texts[ND_TEXT_NEWER];
    int verdict = call->user ? acl_check_command(call->user, row, argv, argc, &at) : ND_ACL_OK;
    if (verdict == ND_ACL_DENIED_COMMAND)
        return "ERR The user executing the script can't run this command or subcommand";
    if (verdict == ND_ACL_DENIED_CHANNEL)
        return "ERR The user executing the script can't publish to the channel mentioned in the command";
    if (verdict != ND_ACL_OK)
        return "ERR The user executing the script can't access at least one of the keys mentioned in the command "
               "arguments";
    if ((row->flags & ND_CMD_WRITE) && ((call->flags & CALL_READS_ONLY) || (call->script->flags & ND_SCRIPT_NO_WRITES)))
        return "ERR Write commands are not allowed from read-only scripts.";
    return NULL;
}

/* Whether the command is refused because of maxmemory. As in Redis, a script that has begun to write may finish. */
static bool lacks_memory(const nd_engine *e, const nd_cmdrow *row)
{
    const speculation *t = &e->script->speculation;
    return e->refuse == ND_TEXT_OOM && (row->flags & ND_CMD_DENYOOM) && !t->has_written &&
           !(t->call->script->flags & ND_SCRIPT_ALLOW_OOM);
}

static bool has_long_key(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++)
        if (argv[k].len > ND_KEY_BYTES_MAX)
            return true;
    return false;
}

/* Checks that the script may access the command's keys on this worker. Sets *vshard to the first key's vShard, and
 * *several if the keys are in different vShards. */
static nd_called check_key_access(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                  uint32_t *vshard, bool *several, char error[ND_CALL_ERROR_BYTES])
{
    speculation *t = &e->script->speculation;
    /* With replicated groups, a run may write to only one group. */
    const bool writes = (row->flags & ND_CMD_WRITE) && !t->now.alone;
    *vshard = ND_VSHARD_NONE;
    *several = false;
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++) {
        uint32_t of_key = nd_vshard_of_key(&argv[k]);
        if (is_vshard_locked(e, of_key) && !locks_allow_command(e, row, of_key, argv, argc, e->clients->served))
            return end_run(t, SPECULATE_LOCKED, of_key);
        nd_called may = check_vshard_access(e, of_key, &argv[k], error);
        if (may != ND_CALL_DONE)
            return may;
        uint32_t number = group_number_of_vshard(e, of_key);
        const bool wide = writes && ((t->written_group && t->written_group != number + 1) ||
                                     (n > 0 && number != group_number_of_vshard(e, *vshard)));
        if (wide) /* the script writes to a second group, so it must run again as a distributed transaction */
            return abort_run_for_missing_key(t, &argv[k], t->read_only_probe ? SPECULATE_CHANGES : SPECULATE_APART);
        *several |= n > 0 && of_key != *vshard;
        *vshard = n == 0 ? of_key : *vshard;
    }
    if (reads_unnamed_remote_keys(e, row, argv, argc, *several ? ND_VSHARD_NONE : *vshard))
        return abort_run_for_missing_key(t, &argv[1], t->read_only_probe ? SPECULATE_CHANGES : SPECULATE_APART);
    return ND_CALL_DONE;
}

/* Defers a PUBLISH until the script's writes are applied. Replies with the present number of subscribers. */
static nd_called publish_later(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, nd_reply *reply)
{
    speculation *t = &e->script->speculation;
    if (t->read_only_probe)
        return end_run(t, SPECULATE_CHANGES, 0);
    log_encode(&t->effects, row->id, ND_VSHARD_NONE, argv, argc);
    t->n++;
    nd_reply_int(reply, pubsub_count_receivers(e, row, &argv[1]));
    return ND_CALL_DONE;
}

bool speculate_splits_by_key(const nd_cmdrow *row, uint32_t argc, bool several)
{
    if (!(row->flags & ND_CMD_SPLIT) || !nd_cmdrow_args_divide_among_keys(row, argc))
        return false;
    return several || (argc > 2 && (row->traits & ND_TRAIT_DELETES));
}

static bool is_reconnaissance(const speculation *t) { return t->key_cache && t->key_cache->reconnaissance; }

static nd_called run_on_key_cache(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                  nd_reply *reply)
{
    key_cache *cs = e->script->speculation.key_cache;
    return cs->reconnaissance ? reconnaissance_run_call(cs->reconnaissance, row, argv, argc, reply)
                              : key_cache_run_redis_call(e, cs, row, argv, argc, reply);
}

static nd_called run_keyed_command(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                   nd_reply *reply, char error[ND_CALL_ERROR_BYTES])
{
    speculation *t = &e->script->speculation;
    uint32_t vshard;
    bool several;
    const char *wrong = databases_prefix_keys(e, t->db, row, &argv, argc);
    if (!wrong)
        wrong =
            has_long_key(row, argv, argc) ? e->texts[ND_TEXT_KEY_TOO_LONG] : sql_owned_key_error(e, row, argv, argc);
    if (wrong) {
        speculate_abort_with_refusal(e, wrong);
        return ND_CALL_ENDS;
    }
    if (t->optimistic)
        return optimistic_run_command(t->optimistic, row, argv, argc, reply);
    if (lacks_memory(e, row)) {
        if (t->unit == UNIT_TRANSACTION) /* its later commands would run without this script's writes */
            speculate_abort_with_refusal(e, e->texts[ND_TEXT_OOM]);
        return refuse_call(error, e->texts[ND_TEXT_OOM]);
    }
    t->has_written |= (row->flags & ND_CMD_WRITE) != 0;
    if (t->key_cache)
        return run_on_key_cache(e, row, argv, argc, reply);
    nd_called may = check_key_access(e, row, argv, argc, &vshard, &several, error);
    if (may != ND_CALL_DONE)
        return may;
    if (several && !(row->flags & ND_CMD_SPLIT))
        multikey_run_across_vshards(e, row, argv, argc, reply);
    else
        txn_run_command(e, row, speculate_splits_by_key(row, argc, several) ? ND_VSHARD_NONE : vshard, argv, argc,
                        reply);
    return t->end == SPECULATE_RAN ? ND_CALL_DONE : ND_CALL_ENDS;
}

/* The log itself refuses the effects of a local script, but cannot refuse those of a distributed one. */
static bool is_disk_full(const nd_engine *e)
{
    return e->refuse == ND_TEXT_NOSPACE || (e->script->speculation.key_cache && e->m->nospace);
}

/* Aborts the run if it has written too much, or more than the disk takes. Returns false if it is aborted for any
 * reason. Call after each command. */
static bool is_within_limits(nd_engine *e)
{
    speculation *t = &e->script->speculation;
    if (t->needs_space && is_disk_full(e))
        speculate_abort_with_refusal(e, e->texts[ND_TEXT_NOSPACE]);
    if (!t->read_only_probe &&
        (t->effects.len > TXN_BYTES_MAX ||
         nd_store_undo_bytes(t->key_cache ? t->key_cache->workspace.store : e->store) > KEPT_BYTES_MAX))
        snprintf(t->abort_error, sizeof t->abort_error, "%s", TOO_MUCH);
    return !t->abort_error[0];
}

static nd_called dispatch_call(nd_engine *e, const nd_arg *argv, uint32_t argc, nd_reply *reply,
                               char error[ND_CALL_ERROR_BYTES])
{
    speculation *t = &e->script->speculation;
    const nd_cmdrow *row = nd_cmdtab_find(e->tab, argv, argc);
    const char *wrong = call_refusal(e, row, argv, argc);
    reply->refused = wrong && wrong == e->texts[ND_TEXT_NEWER];
    if (wrong)
        return refuse_call(error, wrong);
    if (!is_reconnaissance(t) && monitor_is_active(e))
        monitor_record_script_call(e, t->db, argv, argc);
    list_push(&t->called, row->id);
    nd_called done = ND_CALL_DONE;
    if (nd_cmdrow_has_keys(row) && !(row->flags & ND_CMD_PUBSUB) && is_allowed_in_scripts(row))
        return run_keyed_command(e, row, argv, argc, reply, error);
    if (row->traits & ND_TRAIT_TELLS_TIME)
        reply_time(e, reply);
    else if (row->traits & ND_TRAIT_COUNTS_REPLICAS)
        reply_to_wait_command_in_script(argv, argc, e->m->write_copies, reply);
    else if (row->traits & ND_TRAIT_SELECTS_DB)
        done = select_database(t, &argv[1], reply);
    else if (multikey_is_keyspace_command(row))
        done = multikey_run_keyspace_command(e, row, argv, argc, reply, error);
    else if (!is_allowed_in_scripts(row))
        return refuse_call(error, "ERR This Redis command is not allowed from script");
    else if (row->traits & ND_TRAIT_PUBLISHES)
        done = publish_later(e, row, argv, argc, reply);
    else if (row->flags & ND_CMD_PUBSUB)
        pubsub_run_connectionless_command(e, row, argv, argc, reply);
    else
        done = run_keyed_command(e, row, argv, argc, reply, error);
    return done;
}

static nd_called redis_call(void *engine, const nd_arg *argv, uint32_t argc, nd_reply *reply,
                            char error[ND_CALL_ERROR_BYTES])
{
    nd_engine *e = engine;
    speculation *t = &e->script->speculation;
    const nd_called done = dispatch_call(e, argv, argc, reply, error);
    if (e->fatal)
        return end_run(t, e->fatal == ND_STORE_HELD ? SPECULATE_CHANGES : SPECULATE_FAILS, 0);
    abort_if_refused(e, done, error, reply, 0);
    return is_within_limits(e) ? done : end_run(t, SPECULATE_RAN, 0);
}

static int acl_permits_call(void *engine, const nd_arg *argv, uint32_t argc)
{
    nd_engine *e = engine;
    const nd_acl_user *user = e->script->speculation.call->user;
    const nd_cmdrow *row = nd_cmdtab_find(e->tab, argv, argc);
    uint32_t at;
    if (!row || (row->flags & ND_CMD_INTERNAL) || !nd_cmdrow_arity_fits(row, argc))
        return -1;
    return !user || acl_check_command(user, row, argv, argc, &at) == ND_ACL_OK;
}

static void log_from_script(void *engine, int level, const char *text, size_t len)
{
    char line[128];
    if (level < 2) /* the node's log has no debug or verbose level */
        return;
    snprintf(line, sizeof line, "%.*s", (int)(len < sizeof line ? len : sizeof line - 1), text);
    nd_engine_log_event(engine, ND_EVENT_SCRIPT, 0, (uint64_t)level, line);
}

/* ---- the interpreter ---- */

void script_init(nd_engine *e)
{
    e->script->cpu_ms = 500;
    nd_reply_init(&e->script->speculation.answer);
}

void script_state_free(script_state *s)
{
    free(s->speculation.missing.p);
    nd_vm_free(s->vm);
    nd_functions_free(s->functions);
    nd_reply_free(&s->speculation.answer);
    free(s->speculation.effects.p);
    free(s->speculation.called.v);
    free(s->argv);
}

void script_free(nd_engine *e)
{
    nd_long_work_clear_hook(e);
    script_state_free(e->script);
}

nd_vm *script_vm(nd_engine *e)
{
    script_state *s = e->script;
    if (!s->vm && (s->vm = nd_vm_new(s->cpu_ms)))
        nd_vm_set_keep_alive(s->vm, s->keep_alive, s->keep_alive_ctx);
    return s->vm;
}

/* ---- running a script ---- */

/* Whether the leader lease has expired on a group that the script read, other than the group whose commit the script
 * awaits (t->depends_on). The script takes effect only at that commit, and by then a new leader may have changed the
 * values read. */
static bool outlasted_a_lease(const nd_engine *e, const speculation *t)
{
    for (uint32_t i = 0; i < e->groups_n && e->shared_n && t->depends_on != ND_GROUPS_MAX; i++)
        if (i != t->depends_on && group_set_contains(&t->touched, i) && e->groups[i].shared &&
            !holds_leader_lease(&e->groups[i]))
            return true;
    return false;
}

/* Sets t->depends_on to the group whose log entry in this WAL append must commit before the script's reply is sent.
 * Returns false if the script depends on several entries that commit independently, and so must wait. */
static bool find_commit_dependency(nd_engine *e, speculation *t)
{
    t->depends_on = ND_GROUPS_MAX;
    if (t->now.alone) {
        t->depends_on = t->append->n || t->new_entries ? 0 : ND_GROUPS_MAX;
        return true;
    }
    for (uint32_t i = 0; i < e->groups_n; i++) {
        if (!group_set_contains(&t->touched, i) || !(e->groups[i].part || t->by_group[i].place))
            continue;
        if (t->depends_on != ND_GROUPS_MAX)
            return false;
        t->depends_on = i;
    }
    return true;
}

static void begin_run(nd_engine *e, const dest *to)
{
    speculation *t = &e->script->speculation;
    t->end = SPECULATE_RAN;
    t->abort_error[0] = 0;
    t->needs_space = t->has_written = false;
    t->unit = UNIT_SCRIPT;
    t->touched = (group_set){0};
    t->touched_n = t->n = t->new_entries = t->written_group = 0;
    t->effects.len = t->answer.len = 0;
    t->answer.resp = to->resp;
    t->began_us = e->shared_n ? nd_clock_us() : 0;
}

/* Whether the run that has just ended will not be repeated, as far as is known now. */
static bool is_final_run(const speculation *t)
{
    return t->end == SPECULATE_RAN && !t->wanted_list && !is_reconnaissance(t) &&
           !(t->optimistic && optimistic_run_is_void(t->optimistic)) &&
           !(t->key_cache && (t->key_cache->calls_after_miss || t->key_cache->dry_run));
}

/* Runs the script in the interpreter, and appends its reply to the speculation's `answer`. */
static nd_ran run_script(nd_engine *e, const script_call *c)
{
    speculation *t = &e->script->speculation;
    const nd_vm_run how = {.keys = c->argv,
                           .keys_n = c->keys_n,
                           .args = c->argv + c->keys_n,
                           .args_n = c->argc - c->keys_n,
                           .seed = t->key_cache  ? nd_mix64(++t->key_cache->workspace.seed)
                                   : t->repeated ? nd_mix64(t->repeated->seed + t->repeated->evals++)
                                                 : random_seed_for_read(e),
                           .answer_max = max_reply_size(e),
                           .call = redis_call,
                           .permits = acl_permits_call,
                           .log = log_from_script,
                           .ctx = e};
    t->call = c;
    t->db = c->db;
    t->has_time = false;
    t->randomkey_calls = t->scan_calls = 0;
    t->suspended_ns = 0;
    if (t->key_cache)
        t->key_cache->evals++;
    const uint64_t busy_ns = e->busy_ns;
    const timing_start start = timing_begin(e);
    e->costs->in_script = !is_reconnaissance(t); /* during which the worker also serves others */
    const nd_ran ran = nd_vm_run_script(e->script->vm, c->script, &how, &t->answer);
    e->costs->in_script = false;
    keyspace_end_script(t);
    e->busy_ns = busy_ns + timing_end_script(e, &start, c, is_final_run(t));
    if (!is_reconnaissance(t) && monitor_is_active(e))
        monitor_end_script(e, is_final_run(t));
    return ran;
}

void speculate_update_commandstats(nd_engine *e)
{
    list *called = &e->script->speculation.called;
    for (uint32_t i = 0; i < called->n; i++) {
        const nd_cmdrow *row = nd_cmdtab_by_id(e->tab, (uint16_t)called->v[i]);
        nd_command_row *seen = &e->m->by_command[row->number];
        if (seen->calls++ == 0)
            memcpy(seen->name, row->name, sizeof seen->name);
    }
    called->n = 0;
}

static void replace_reply_with_error(speculation *t, const char *error)
{
    t->answer.len = 0;
    nd_reply_error(&t->answer, error);
}

speculate_end speculate_find_first_key_owner(nd_engine *e, const script_call *c, const dest *to)
{
    speculation *t = &e->script->speculation;
    t->read_only_probe = true;
    t->now = (sealing){.stamp = e->stamp, .alone = e->shared_n == 0};
    nd_store_hold_writes(e->store, true);
    (void)nd_store_take_modified_flag(e->store);
    begin_run(e, to);
    t->called.n = 0;
    t->declares_keys = c->keys_n != 0;
    const dest *served = e->clients->served;
    e->clients->served = to;
    const costs_attempt attempt = costs_begin_attempt(e);
    t->on = true;
    run_script(e, c);
    t->on = false;
    e->clients->served = served;
    nd_store_hold_writes(e->store, false);
    t->read_only_probe = false;
    e->fatal = e->fatal == ND_STORE_HELD ? 0 : e->fatal;
    if (nd_store_take_modified_flag(e->store) && t->end == SPECULATE_RAN)
        t->end = SPECULATE_CHANGES;
    costs_end_attempt(e, attempt, t->end == SPECULATE_RAN);
    if (t->end == SPECULATE_CHANGES)
        history_of(e, c->script)->was_read_only = false;
    if (t->end == SPECULATE_RAN && !t->abort_error[0])
        speculate_update_commandstats(e);
    if (t->abort_error[0])
        replace_reply_with_error(t, t->abort_error);
    if (t->answer.len > max_reply_size(e))
        replace_reply_with_error(t, LEFT_OUT);
    return t->end;
}

speculate_end speculate_try_read_only_script(nd_engine *e, const script_call *c, const dest *to)
{
    return history_of(e, c->script)->was_read_only && (c->flags & CALL_FIRST) ? speculate_find_first_key_owner(e, c, to)
                                                                              : SPECULATE_CHANGES;
}

/* Rolls the store back to the savepoint `mark`, and discards the writes recorded for the log. */
static void undo_run(nd_engine *e, size_t mark)
{
    speculation *t = &e->script->speculation;
    int rc = nd_store_rollback(e->store, mark);
    e->fatal = rc < 0 && !e->fatal ? rc : e->fatal;
    memset(t->by_group, 0, e->groups_n * sizeof *t->by_group);
    t->effects.len = t->n = t->new_entries = 0;
    t->needs_space = false;
}

/* ---- MULTI … EXEC with scripts among its commands ---- */

/* Runs one script of a transaction. Returns false if the remaining commands must not run. */
static bool run_queued_script(nd_engine *e, const nd_arg *argv, uint32_t argc)
{
    speculation *t = &e->script->speculation;
    script_call c;
    const size_t begun = t->answer.len;
    const uint8_t flags = call_header_of(argv).flags;
    const char *unknown = flags & CALL_FUNCTION ? ND_NO_FUNCTION_TEXT : ND_NO_SCRIPT_TEXT;
    const char *error = flags & CALL_UNKNOWN ? unknown : call_decode(e, argv, argc, &c);
    if (error) {
        nd_reply_error(&t->answer, error);
        return true;
    }
    nd_ran ran = run_script(e, &c);
    call_release_references(&c);
    if (ran == ND_RAN_TOO_FAR) { /* over a limit: the transaction is undone, and replies with only this error */
        t->answer.len -= begun;
        memmove(t->answer.buf, t->answer.buf + begun, t->answer.len);
        t->failed = true;
    }
    return ran == ND_RAN;
}

static nd_called run_across_vshards(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    speculation *t = &e->script->speculation;
    nd_called may = ND_CALL_DONE;
    nd_reply own; /* a separate buffer, because each step of the command overwrites the reply */
    nd_reply_init(&own);
    own.resp = t->answer.resp;
    if (t->key_cache)
        may = run_on_key_cache(e, row, argv, argc, &own);
    else
        multikey_run_across_vshards(e, row, argv, argc, &own);
    if (t->abort_error[0] || t->end != SPECULATE_RAN)
        may = ND_CALL_ENDS;
    if (may == ND_CALL_DONE)
        nd_reply_raw(&t->answer, own.buf, own.len);
    t->answer.refused = own.refused;
    nd_reply_free(&own);
    return may;
}

/* Runs one command of a transaction, and returns false if the rest must not run. With `fails_alone`, an error that
 * Redis would not give fails only this command instead of rolling the transaction back. */
static bool run_queued_command(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                               bool fails_alone)
{
    speculation *t = &e->script->speculation;
    char error[ND_CALL_ERROR_BYTES];
    uint32_t at, place;
    bool several = false;
    if (row == e->call_row)
        return run_queued_script(e, argv, argc);
    if (!row->fn && !(row->flags & ND_CMD_PUBSUB)) { /* UNWATCH, which has nothing left to do inside EXEC */
        nd_reply_simple(&t->answer, "OK");
        return true;
    }
    if (row->traits & ND_TRAIT_PUBLISHES)
        return publish_later(e, row, argv, argc, &t->answer) == ND_CALL_DONE;
    if (row->flags & ND_CMD_PUBSUB) {
        pubsub_run_connectionless_command(e, row, argv, argc, &t->answer);
        return true;
    }
    if (t->optimistic)
        return optimistic_run_command(t->optimistic, row, argv, argc, &t->answer) == ND_CALL_DONE;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, argv, argc, &at);
    if (t->key_cache && inner != row) {
        nd_reply_error(&t->answer, "ERR ONCE cannot be in a transaction with scripts whose keys span vShards");
        return true;
    }
    if (e->refuse == ND_TEXT_OOM && (row->flags & ND_CMD_DENYOOM)) {
        speculate_abort_with_refusal(e, e->texts[ND_TEXT_OOM]);
        return false;
    }
    t->has_written |= (row->flags & ND_CMD_WRITE) != 0;
    const size_t begun = t->answer.len;
    t->answer.refused = false;
    nd_called may =
        t->key_cache ? ND_CALL_DONE : check_key_access(e, inner, argv + at, argc - at, &place, &several, error);
    if (may == ND_CALL_DONE && (t->key_cache || (several && !(inner->flags & ND_CMD_SPLIT))))
        may = run_across_vshards(e, row, argv, argc);
    else if (may == ND_CALL_DONE)
        txn_run_command(e, row, vshard, argv, argc, &t->answer);
    if (may == ND_CALL_REFUSED)
        nd_reply_error(&t->answer, error);
    if (!fails_alone)
        abort_if_refused(e, may, error, &t->answer, begun);
    if (e->fatal)
        end_run(t, SPECULATE_FAILS, 0);
    return may != ND_CALL_ENDS && !e->fatal;
}

/* Runs a transaction's commands. A merged pipeline may stop between two operations; the client's worker then sends the
 * others again. */
static void run_all_queued(nd_engine *e, const txn_request *ask)
{
    speculation *t = &e->script->speculation;
    const uint64_t busy_ns = e->busy_ns;
    uint32_t operations = 0;
    uint32_t *operations_max = t->key_cache  ? &t->key_cache->operations_max
                               : t->repeated ? &t->repeated->operations_max
                                             : &(uint32_t){0};
    command c;
    bool fails_alone = t->key_cache != NULL;
    for (size_t at = 0; fails_alone && next_command(e, ask, &at, &c);)
        fails_alone = !is_script(&c);
    t->unit = ask->single ? UNIT_COMMAND : UNIT_TRANSACTION;
    if (!ask->single)
        nd_reply_array(&t->answer, ask->n);
    for (size_t at = 0; next_command(e, ask, &at, &c);) {
        if (is_pipeline_separator(&c)) {
            if (operations && (operations == *operations_max || e->busy_ns - busy_ns > MERGED_NS ||
                               t->answer.len + t->effects.len > MERGED_BYTES)) {
                *operations_max = operations;
                break;
            }
            operations++;
            t->has_written = false;
        }
        if (!run_queued_command(e, c.row, c.vshard, c.argv, c.argc, fails_alone) || !is_within_limits(e))
            return;
    }
    if (operations && t->answer.len > max_reply_size(e)) /* the merged operations will be retried one by one */
        speculate_abort_with_refusal(e, "ERR the replies exceed output_bytes_max");
}

static void run_transaction(nd_engine *e, const txn_request *ask)
{
    const speculation *t = &e->script->speculation;
    const timing_start start = timing_begin(e);
    run_all_queued(e, ask);
    if (!is_reconnaissance(t)) /* which mostly waits */
        timing_end_transaction(e, &start, ask, is_final_run(t));
}

/* ---- speculative runs that record writes for the log ---- */

/* Runs the script, or else the transaction, on the key cache or with optimistic reads. */
static bool run_distributed(nd_engine *e, const script_call *c, const txn_request *ask, const dest *to)
{
    speculation *t = &e->script->speculation;
    const uint32_t called = t->called.n; /* the number of calls by earlier scripts of the batch */
    begin_run(e, to);
    t->now = (sealing){.stamp = e->stamp, .alone = true};
    t->failed = false;
    e->clients->served = to;
    t->on = true;
    if (c)
        t->failed = run_script(e, c) == ND_RAN_TOO_FAR;
    else
        run_transaction(e, ask);
    t->on = false;
    e->clients->served = NULL;
    if (t->abort_error[0] || t->wanted_list)
        t->called.n = called;
    if (t->abort_error[0])
        replace_reply_with_error(t, t->abort_error);
    else if (t->answer.len > max_reply_size(e))
        replace_reply_with_error(t, LEFT_OUT);
    return !t->failed && !t->abort_error[0];
}

bool speculate_on_key_cache(nd_engine *e, const script_call *c, const txn_request *ask, key_cache *key_cache,
                            const dest *to)
{
    speculation *t = &e->script->speculation;
    t->key_cache = key_cache;
    key_cache->scripts++;
    const bool ran = run_distributed(e, c, ask, to);
    t->key_cache = NULL;
    return ran;
}

speculate_end speculate_optimistically(nd_engine *e, const script_call *c, const txn_request *ask,
                                       optimistic_script *optimistic, repeated_run *repeated, const dest *to)
{
    speculation *t = &e->script->speculation;
    t->optimistic = optimistic;
    t->repeated = repeated;
    t->read_only_probe = true;
    t->called.n = repeated->evals = 0;
    run_distributed(e, c, ask, to);
    t->read_only_probe = false;
    t->optimistic = NULL;
    t->repeated = NULL;
    return t->end;
}

void speculate_record_watch_failure(nd_engine *e, const dest *to)
{
    speculation *t = &e->script->speculation;
    t->answer.len = t->effects.len = t->n = 0;
    t->answer.resp = to->resp;
    nd_reply_nil_array(&t->answer);
    t->depends_on = ND_GROUPS_MAX;
}

speculate_end speculate_run_script(nd_engine *e, struct txn_append *a, const txn *txn, const sealing *now)
{
    speculation *t = &e->script->speculation;
    t->append = a;
    t->now = *now;
    t->failed = false;
    memset(t->by_group, 0, e->groups_n * sizeof *t->by_group);
    const size_t mark = nd_store_savepoint(e->store);
    begin_run(e, &txn->to);
    t->called.n = 0;
    t->declares_keys = !txn->call || txn->call->keys_n != 0;
    e->clients->served = &txn->to;
    const costs_attempt attempt = costs_begin_attempt(e);
    t->on = true;
    if (txn->call)
        t->failed = run_script(e, txn->call) != ND_RAN;
    else
        run_transaction(e, &txn->ask);
    t->on = false;
    e->clients->served = NULL;
    if (t->failed || t->abort_error[0] || t->end != SPECULATE_RAN)
        undo_run(e, mark);
    if (t->abort_error[0])
        replace_reply_with_error(t, t->abort_error);
    const bool fits = a->bytes + t->effects.len <= TXN_BYTES_MAX; /* if too large, wait for the next WAL append */
    if (t->end == SPECULATE_RAN && (!fits || !find_commit_dependency(e, t))) {
        undo_run(e, mark);
        end_run(t, SPECULATE_WAITS, ND_VSHARD_NONE);
        /* If the run outlasted a leader lease, a local retry would too. Run the script under locks instead. */
    } else if (t->end == SPECULATE_RAN && outlasted_a_lease(e, t)) {
        undo_run(e, mark);
        abort_run_for_missing_key(t, &(nd_arg){(const uint8_t *)"", 0}, SPECULATE_APART);
    }
    costs_end_attempt(e, attempt, t->end == SPECULATE_RAN);
    if ((t->end == SPECULATE_RAN || t->end == SPECULATE_APART) && txn->call)
        history_of(e, txn->call->script)->was_distributed = t->end == SPECULATE_APART;
    if (t->end == SPECULATE_RAN && txn->call)
        history_of(e, txn->call->script)->was_read_only = t->n == 0;
    if (t->end == SPECULATE_RAN && !t->abort_error[0])
        speculate_update_commandstats(e);
    if (t->answer.len > max_reply_size(e))
        replace_reply_with_error(t, LEFT_OUT);
    return t->end;
}
