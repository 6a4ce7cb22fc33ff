/* commands.c: see commands.h. */
#include "groups/scripts/commands.h"

#include "base/num.h"
#include "channels/monitor.h"
#include "clients/costs.h"
#include "clients/databases.h"
#include "clients/owned_keys.h"
#include "groups/rows/run.h"
#include "groups/scripts/interpreter.h"
#include "groups/scripts/keyspace.h"
#include "groups/scripts/multikey.h"
#include "groups/scripts/script_timing.h"
#include "groups/scripts/wait.h"

#define KEPT_BYTES_MAX (256u << 20) /* limit on the old rows kept to roll back speculative writes */
#define MERGED_NS 10000000          /* a merged pipeline stops after this time */
#define MERGED_BYTES 4194304        /* a merged pipeline stops after this many bytes of replies and writes */

static const char TOO_MUCH[] = "ERR the script writes too much and was rolled back: do less in one script";
static const char UNTRACKED[] = "ERR with CLIENT TRACKING, a script may read only the keys that it declares";

/* ---- redis.call ---- */

static void reply_time(nd_engine *e, nd_reply *reply)
{
    char text[24];
    script_run *t = &e->script->run;
    if (!t->time_us)
        t->time_us = t->setup.mode->choose_time_us(e);
    const unsigned long long us = t->time_us;
    nd_reply_array(reply, 2);
    nd_reply_bulk(reply, text, (size_t)snprintf(text, sizeof text, "%llu", us / 1000000));
    nd_reply_bulk(reply, text, (size_t)snprintf(text, sizeof text, "%llu", us % 1000000));
}

static nd_called select_database(script_run *t, const nd_arg *number, nd_reply *reply)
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
    const script_call *call = e->script->run.call;
    uint32_t at;
    if (!row || (row->flags & ND_CMD_INTERNAL))
        return "ERR Unknown Redis command called from script";
    if (!nd_cmdrow_arity_fits(row, argc))
        return "ERR Wrong number of args calling Redis command from script";
    if (row->level > e->level)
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

static bool has_long_key(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++)
        if (argv[k].len > ND_KEY_BYTES_MAX)
            return true;
    return false;
}

/* Scripts mostly use their keys in order, so the search begins at the last hit. */
static bool is_declared(script_run *t, const nd_arg *key)
{
    for (uint32_t i = 0; i < t->call->keys_n; i++) {
        const uint32_t at = (t->last_declared + i) % t->call->keys_n;
        if (nd_bytes_equal(&t->call->argv[at], key)) {
            t->last_declared = at;
            return true;
        }
    }
    return false;
}

/* The client's worker tracks keys before the script runs, so it knows only the declared ones. */
static bool reads_untracked_key(script_run *t, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    if (!t->call->is_tracked || !(row->flags & ND_CMD_READ))
        return false;
    for (uint32_t n = 0, k; (k = nd_cmdrow_nth_key_index(row, argv, argc, n)) != 0; n++)
        if (!is_declared(t, &argv[k]))
            return true;
    return false;
}

/* Defers a PUBLISH until the script's writes are applied. Replies with the present number of subscribers. */
static nd_called publish_later(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, nd_reply *reply)
{
    if (!e->script->run.setup.mode->may_write)
        return speculate_stop(e, SPECULATE_CHANGES);
    speculate_record_write(e, &(command){row, ND_VSHARD_NONE, argc, argv});
    nd_reply_int(reply, pubsub_count_receivers(e, row, &argv[1]));
    return ND_CALL_DONE;
}

static nd_called run_keyed_command(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                   nd_reply *reply, char error[ND_CALL_ERROR_BYTES])
{
    script_run *t = &e->script->run;
    const char *wrong =
        reads_untracked_key(t, row, argv, argc) ? UNTRACKED : databases_prefix_keys(e, t->db, row, &argv, argc);
    if (!wrong)
        wrong =
            has_long_key(row, argv, argc) ? e->texts[ND_TEXT_KEY_TOO_LONG] : sql_owned_key_error(e, row, argv, argc);
    if (wrong) {
        speculate_abort_with_refusal(e, wrong);
        return ND_CALL_ENDS;
    }
    keyspace_note_command(t, row, argv, argc);
    return t->setup.mode->run_call(e, &(command){row, ND_VSHARD_NONE, argc, argv}, reply, error);
}

/* Aborts the run if it has written too much, or more than the disk takes. Returns false if it is aborted for any
 * reason. Call after each command. */
static bool is_within_limits(nd_engine *e)
{
    script_run *t = &e->script->run;
    if (t->needs_space && (e->refuse == ND_TEXT_NOSPACE || t->setup.lacks_space))
        speculate_abort_with_refusal(e, e->texts[ND_TEXT_NOSPACE]);
    if (t->setup.store && (t->effects.len > TXN_BYTES_MAX || nd_store_undo_bytes(t->setup.store) > KEPT_BYTES_MAX))
        snprintf(t->abort_error, sizeof t->abort_error, "%s", TOO_MUCH);
    return !t->abort_error[0];
}

/* Whether the call is `nd.rollback reason`. It ends the script and rolls back its transaction, which then replies
 * -ROLLEDBACK and the reason. The commits of SQL use it (workers/engines/sql/txn/effects.py). */
static bool is_rollback_call(const nd_engine *e, const nd_arg *argv, uint32_t argc)
{
    static const char name[] = "nd.rollback";
    return argc == 2 && e->level >= ND_LEVEL_SQL_COMMANDS &&
           nd_bytes_equal(argv, &(nd_arg){(const uint8_t *)name, sizeof name - 1});
}

static nd_called roll_back(nd_engine *e, const nd_arg *reason)
{
    char text[sizeof e->script->run.abort_error];
    snprintf(text, sizeof text, "ROLLEDBACK %.*s", (int)(reason->len < 400 ? reason->len : 400),
             reason->len ? (const char *)reason->ptr : "");
    for (char *p = text; (p = strpbrk(p, "\r\n")) != NULL;)
        *p = ' ';
    speculate_abort_with_refusal(e, text);
    return ND_CALL_ENDS;
}

static nd_called dispatch_call(nd_engine *e, const nd_arg *argv, uint32_t argc, nd_reply *reply,
                               char error[ND_CALL_ERROR_BYTES])
{
    script_run *t = &e->script->run;
    const nd_cmdrow *row = nd_cmdtab_find(e->tab, argv, argc);
    if (!row && is_rollback_call(e, argv, argc))
        return roll_back(e, &argv[1]);
    const char *wrong = call_refusal(e, row, argv, argc);
    reply->refused = wrong && wrong == e->texts[ND_TEXT_NEWER];
    if (wrong)
        return speculate_refuse_call(error, wrong);
    if (!t->setup.mode->may_suspend && monitor_is_active(e))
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
        done = t->setup.mode->list_keys(e, &(command){row, ND_VSHARD_NONE, argc, argv}, reply, error);
    else if (!is_allowed_in_scripts(row))
        return speculate_refuse_call(error, "ERR This Redis command is not allowed from script");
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
    const nd_called done = dispatch_call(e, argv, argc, reply, error);
    if (e->fatal)
        return speculate_stop(e, e->fatal == ND_STORE_HELD ? SPECULATE_CHANGES : SPECULATE_FAILS);
    speculate_abort_if_refused(e, done, error, reply, 0);
    return is_within_limits(e) ? done : speculate_stop(e, SPECULATE_RAN);
}

static int acl_permits_call(void *engine, const nd_arg *argv, uint32_t argc)
{
    nd_engine *e = engine;
    const nd_acl_user *user = e->script->run.call->user;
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

/* ---- a script ---- */

static bool is_final_run(const nd_engine *e)
{
    return e->script->run.end == SPECULATE_RAN && e->script->run.setup.mode->is_final(e);
}

/* Runs the script in the interpreter, and appends its reply to the run's `answer`. */
static nd_ran run_script(nd_engine *e, const script_call *c)
{
    script_run *t = &e->script->run;
    const script_mode *mode = t->setup.mode;
    const nd_vm_run how = {.keys = c->argv,
                           .keys_n = c->keys_n,
                           .args = c->argv + c->keys_n,
                           .args_n = c->argc - c->keys_n,
                           .seed = mode->begin_script(e),
                           .answer_max = max_reply_size(e),
                           .call = redis_call,
                           .permits = acl_permits_call,
                           .log = log_from_script,
                           .ctx = e};
    ND_ASSERT(!t->call && !t->scans);
    t->call = c;
    t->db = c->db;
    t->time_us = 0;
    t->follows_write = t->has_written;
    t->randomkey_calls = t->scan_calls = 0;
    t->suspended_ns = 0;
    const size_t begun = t->answer.len;
    const uint64_t busy_ns = e->busy_ns;
    const timing_start start = timing_begin(e);
    e->costs->in_script = !mode->may_suspend;
    const nd_ran ran = nd_vm_run_script(e->script->vm, c->script, &how, &t->answer);
    e->costs->in_script = false;
    keyspace_end_script(t);
    e->busy_ns = busy_ns + timing_end_script(e, &start, t->answer.len - begun, is_final_run(e));
    if (!mode->may_suspend && monitor_is_active(e))
        monitor_end_script(e, is_final_run(e));
    t->call = NULL;
    t->failed |= ran == ND_RAN_TOO_FAR;
    return ran;
}

void script_run_call(nd_engine *e, const script_call *call) { run_script(e, call); }

/* ---- MULTI … EXEC with scripts among its commands ---- */

/* Runs one script of a transaction. Returns false if the remaining commands must not run. */
static bool run_queued_script(nd_engine *e, const nd_arg *argv, uint32_t argc)
{
    script_run *t = &e->script->run;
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
    }
    return ran == ND_RAN;
}

/* Runs one command of a transaction, and returns false if the rest must not run. */
static bool run_queued_command(nd_engine *e, const command *c)
{
    script_run *t = &e->script->run;
    char error[ND_CALL_ERROR_BYTES];
    if (c->row == e->call_row)
        return run_queued_script(e, c->argv, c->argc);
    if (!c->row->fn && !(c->row->flags & ND_CMD_PUBSUB)) { /* UNWATCH, which has nothing left to do inside EXEC */
        nd_reply_simple(&t->answer, "OK");
        return true;
    }
    if (c->row->traits & ND_TRAIT_PUBLISHES)
        return publish_later(e, c->row, c->argv, c->argc, &t->answer) == ND_CALL_DONE;
    if (c->row->flags & ND_CMD_PUBSUB) {
        pubsub_run_connectionless_command(e, c->row, c->argv, c->argc, &t->answer);
        return true;
    }
    const size_t begun = t->answer.len;
    t->answer.refused = false;
    const nd_called may = t->setup.mode->run_queued(e, c, &t->answer, error);
    if (may == ND_CALL_REFUSED)
        nd_reply_error(&t->answer, error);
    if (!t->setup.commands_fail_alone)
        speculate_abort_if_refused(e, may, error, &t->answer, begun);
    if (e->fatal)
        speculate_stop(e, SPECULATE_FAILS);
    return may != ND_CALL_ENDS && !e->fatal;
}

/* Runs a transaction's commands. A merged pipeline may stop between two operations; the client's worker then sends the
 * others again. */
static void run_all_queued(nd_engine *e, const txn_request *ask)
{
    script_run *t = &e->script->run;
    const uint64_t busy_ns = e->busy_ns;
    uint32_t operations = 0;
    uint32_t *operations_max = t->setup.operations_max ? t->setup.operations_max : &(uint32_t){0};
    command c;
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
        if (!run_queued_command(e, &c) || !is_within_limits(e))
            return;
    }
    if (operations && t->answer.len > max_reply_size(e)) /* the merged operations will be retried one by one */
        speculate_abort_with_refusal(e, "ERR the replies exceed output_bytes_max");
}

void script_run_transaction(nd_engine *e, const txn_request *ask)
{
    const timing_start start = timing_begin(e);
    run_all_queued(e, ask);
    if (!e->script->run.setup.mode->may_suspend) /* such a run mostly waits */
        timing_end_transaction(e, &start, ask, is_final_run(e));
}
