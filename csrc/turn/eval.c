/* eval.c: see eval.h. */
#include "base/clock.h"
#include "base/long_work.h"
#include "base/num.h"
#include "base/slot.h"
#include "channels/tracking.h"
#include "clients/admission.h"
#include "clients/backpressure.h"
#include "clients/moved.h"
#include "engine/group.h"
#include "groups/coordinator/intake.h"
#include "groups/scripts/interpreter.h"
#include "groups/scripts/keyspace.h"
#include "groups/scripts/on_copies.h"
#include "groups/scripts/on_rows.h"
#include "groups/local/txn.h"
#include "store/once.h"
#include "turn/cold_rows.h"
#include "turn/eval.h"
#include "turn/front.h"
#include "turn/multi.h"
#include "turn/pipeline.h"
#include "turn/turn.h"

#include <string.h>

static bool reply_error(nd_engine *e, conn *c, const char *error)
{
    conn_reply_text(e, c, error);
    return true;
}

static bool is_fcall(const nd_cmdrow *row) { return row->name[0] == 'f'; }

static bool is_evalsha(const nd_cmdrow *row) { return strncmp(row->name, "evalsha", 7) == 0; }

bool eval_needs_python(nd_engine *e, conn *c, const nd_cmdrow *row, script_call *call)
{
    if (!call->script)
        return !c->asked && (is_fcall(row) || e->cfg.workers > 1);
    const dest to = front_reply_destination(e, c);
    bytes wanted = {0};
    if (keyspace_attach_lists(e, c, call))
        speculate_find_missing_listing(e, call, &to, &wanted);
    const bool needs_list = keyspace_needs_prefetch(c, call, &wanted);
    free(wanted.p);
    return needs_list;
}

/* ---- parsing the command ---- */

static const char *parse_key_count(const nd_arg *argv, uint32_t argc, bool function, uint32_t *keys_n)
{
    int64_t n;
    if (!nd_parse_i64(argv[2].ptr, argv[2].len, &n))
        return function ? "ERR Bad number of keys provided" : "ERR value is not an integer or out of range";
    if (n > (int64_t)argc - 3)
        return "ERR Number of keys can't be greater than number of args";
    if (n < 0)
        return "ERR Number of keys can't be negative";
    *keys_n = (uint32_t)n;
    return NULL;
}

/* Checks the keys as the client named them. They get their database prefix only when the script uses them. */
static const char *check_keys(const nd_arg *keys, uint32_t n)
{
    for (uint32_t i = 0; i < n; i++) {
        if (nd_key_is_reserved(keys[i].ptr, keys[i].len))
            return ND_ONCE_OWNS_TEXT;
    }
    return NULL;
}

/* Compiles a client's script, which must not have the internal form of a function. */
static nd_script *compile(nd_vm *vm, const nd_arg *text, const char **error)
{
    if (!nd_script_text_is_function(text))
        return nd_vm_compile(vm, text, error);
    *error = "ERR Error compiling script (new function): user_script:1: unexpected symbol near '?'";
    return NULL;
}

/* Returns NULL without an error if this worker does not know the script. */
static nd_script *find_script(nd_engine *e, const nd_cmdrow *row, const nd_arg *arg, const char **error)
{
    uint8_t sha[ND_SHA_BYTES];
    nd_vm *vm = e->script->vm;
    if (is_fcall(row))
        return e->script->functions ? nd_functions_find(e->script->functions, vm, arg, error) : NULL;
    if (!is_evalsha(row))
        return compile(vm, arg, error);
    return nd_sha_parse(arg, sha) ? nd_vm_find_script_by_sha(vm, sha) : NULL;
}

static const char *check_flags(const nd_engine *e, const nd_script *s, bool reads_only)
{
    const bool writes = (s->flags & ND_SCRIPT_DECLARED) && !(s->flags & ND_SCRIPT_NO_WRITES);
    if (writes && reads_only)
        return "ERR Can not execute a script with write flag using *_ro command.";
    if (writes && e->refuse >= 0 && !(s->flags & ND_SCRIPT_ALLOW_OOM))
        return e->texts[e->refuse];
    return (s->flags & ND_SCRIPT_NO_CLUSTER) && e->shared_n
               ? "ERR Can not run script on cluster, 'no-cluster' flag is set."
               : NULL;
}

/* ---- routing ---- */

/* Forwards the script to the worker that has the vShard. Returns false under backpressure. */
static bool forward_script(nd_engine *e, conn *c, const script_call *call, uint32_t slot_number, uint32_t vshard)
{
    uint8_t head[CALL_HEAD_BYTES];
    const nd_arg *argv;
    nd_route route = nd_routing_table_lookup(e->page, vshard);
    if (!route.here || !conn_forwards_commands(e, c)) {
        conn_reply_moved(e, c, slot_number, &route);
        return true;
    }
    uint32_t argc = call_encode(e, call, head, &argv);
    return front_forward(e, c, route.here - 1u, ALL_SLOTS, &(command){e->call_row, vshard, argc, argv});
}

/* Queues the script at this worker. Returns false under backpressure. */
static bool submit_local_script(nd_engine *e, conn *c, const script_call *call)
{
    bool log_is_full = write_must_wait(e, e->call_row);
    if (log_is_full && (e->waits.backlog.late || c->scan.want > 0))
        return front_wait_for_log_space(e, c);
    const dest to = pipeline_begin_request(e, c, ALL_SLOTS, true);
    txn_submit_script(e, call, &to);
    if (log_is_full) /* an inline command is always taken: the one after it waits */
        peer_pause_client(e, e->cfg.self, c);
    return true;
}

/* Whether the script needs the coordinator, as its keys span workers or groups that commit independently. */
static bool is_distributed(const nd_engine *e, const conn *c, const script_call *call)
{
    const bool finds = conn_forwards_commands(e, c);
    const bool may = finds && call->keys_n > 1 && (e->cfg.workers > 1 || e->shared_n);
    const uint32_t first = may ? nd_vshard_of_key(&call->argv[0]) : 0;
    for (uint32_t i = 1; may && i < call->keys_n; i++) {
        const uint32_t vshard = may_be_key(&call->argv[i]) ? nd_vshard_of_key(&call->argv[i]) : first;
        if (nd_routing_table_lookup(e->page, vshard).here != nd_routing_table_lookup(e->page, first).here ||
            (e->shared_n && group_number_of_vshard(e, vshard) != group_number_of_vshard(e, first)))
            return true;
    }
    return false;
}

static bool run_distributed(nd_engine *e, conn *c, const script_call *call)
{
    if (write_must_wait(e, e->call_row) && (e->waits.backlog.late || c->scan.want > 0))
        return front_wait_for_log_space(e, c);
    const dest to = pipeline_begin_request(e, c, ALL_SLOTS, true);
    coordinator_submit_script(e, call, NULL, &to);
    return true;
}

/* Routes a script that declares no key, by the first key that a trial run touches. */
static bool run_keyless(nd_engine *e, conn *c, const script_call *call)
{
    const dest to = front_reply_destination(e, c);
    const script_run *t = &e->script->run;
    const rows_outcome trial = speculate_find_first_key_owner(e, call, &to);
    switch (trial.end) {
    case SPECULATE_RAN:
        conn_reserve_reply_slot(e, c, false, 0);
        deliver_reply(e, &to, t->answer.buf, t->answer.len);
        return true;
    case SPECULATE_LEAVES:
        if (nd_routing_table_lookup(e->page, trial.vshard).here != e->cfg.self + 1)
            return forward_script(e, c, call, trial.vshard * ND_SLOTS_PER_VSHARD, trial.vshard);
        /* fall through */
    default:
        return submit_local_script(e, c, call);
    }
}

const char *eval_parse(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                       script_call *call)
{
    const char *error = NULL;
    const bool reads_only = strstr(row->name, "_ro") != NULL;
    nd_vm *vm = script_vm(e);
    if (!vm)
        return ND_NO_VM_TEXT;
    *call = (script_call){.user = c->unrestricted ? NULL : c->user,
                          .db = c->db,
                          .flags = (reads_only ? CALL_READS_ONLY : 0) | (is_fcall(row) ? CALL_FUNCTION : 0) |
                                   (is_evalsha(row) ? CALL_BY_HASH : 0),
                          .is_tracked = tracking_covers_script_keys(c),
                          .argc = argc - 3,
                          .argv = argv + 3};
    if (is_fcall(row) && !(call->script = find_script(e, row, &argv[1], &error)))
        return error;
    if ((error = parse_key_count(argv, argc, is_fcall(row), &call->keys_n)) ||
        (error = check_keys(call->argv, call->keys_n)))
        return error;
    if (!is_fcall(row))
        call->script = find_script(e, row, &argv[1], &error);
    return error || !call->script ? error : check_flags(e, call->script, reads_only);
}

bool eval_may_write(const script_call *call)
{
    return call->script && !(call->flags & CALL_READS_ONLY) && !(call->script->flags & ND_SCRIPT_NO_WRITES);
}

static void free_saved_command(conn *c)
{
    free(c->py_argv);
    free(c->py_bytes);
    c->py_argv = NULL;
    c->py_bytes = NULL;
}

bool eval_restart_if_needed(nd_engine *e, conn *c, const uint8_t *reply, size_t n)
{
    if (!keyspace_take_request(c, reply, n)) {
        free_saved_command(c);
        keyspace_free(c);
        return false;
    }
    c->asked = true;
    c->solo = SOLO_WAITS;
    conn_resume(e, c);
    return true;
}

static bool dispatch_script(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    script_call call;
    const char *error = eval_parse(e, c, row, argv, argc, &call);
    if (__builtin_expect(e->probes, 0) && !error && call.script && cold_rows_park_script(e, c, &call))
        return cold_rows_save_command(c, argv, argc);
    if (!c->asked)
        keyspace_free(c); /* a script in MULTI may have left its key lists */
    const bool may_restart = !error && call.script && keyspace_may_restart_script(e, c, &call);
    if (may_restart)
        call.flags |= CALL_UNLISTED;
    if (!error && (c->asked || !may_restart) && eval_needs_python(e, c, row, &call)) {
        conn_defer_to_python(e, c, row, argv, argc);
        return true;
    }
    if (may_restart) {
        conn_save_command(c, argv, argc);
        c->solo = SOLO_UNLISTED;
    }
    if (error || !call.script)
        return reply_error(e, c, error ? error : is_fcall(row) ? ND_NO_FUNCTION_TEXT : ND_NO_SCRIPT_TEXT);
    uint32_t slot_number = 0, vshard = ND_VSHARD_NONE;
    if (call.keys_n) {
        slot_number = nd_slot_of(call.argv[0].ptr, call.argv[0].len);
        vshard = nd_vshard_of_slot(slot_number);
    }
    const bool single = e->cfg.workers == 1 && !e->shared_n; /* all keys are here */
    const bool elsewhere = call.keys_n && nd_routing_table_lookup(e->page, vshard).here != e->cfg.self + 1;
    const bool distributed = is_distributed(e, c, &call);
    const bool is_local =
        !distributed && !e->shared_n && !elsewhere && (single || call.keys_n); /* it can join this worker's queue */
    const bool is_routed = elsewhere ? conn_forwards_commands(e, c) && nd_routing_table_lookup(e->page, vshard).here
                                     : single || call.keys_n;
    /* The text travels with the call, but is not logged. */
    c->uncharged += ADMISSION_SCRIPT_BYTES + (is_local ? 0 : call.script->text.len / 8);
    call.flags |= CALL_FIRST | CALL_EXCLUSIVE;
    if (is_routed && pipeline_should_queue(c) && pipeline_add_script(e, c, &call, vshard, distributed))
        return true;
    if (!conn_is_idle_else_defer_command(c, argv, argc))
        return true;
    if (distributed)
        return run_distributed(e, c, &call);
    if (elsewhere)
        return forward_script(e, c, &call, slot_number, vshard);
    return call.keys_n || single ? submit_local_script(e, c, &call) : run_keyless(e, c, &call);
}

bool eval_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    const bool done = dispatch_script(e, c, row, argv, argc);
    if (c->solo == SOLO_UNLISTED && c->head == c->tail) { /* the script was refused, or must wait for room */
        free_saved_command(c);
        c->solo = SOLO_NONE;
    }
    const bool is_kept = c->solo == SOLO_UNLISTED || (c->solo == SOLO_WAITS && c->asked); /* it may start again */
    if ((c->lists.p || c->lists_final) && c->python == PY_NONE && !is_kept)
        keyspace_free(c);
    return done;
}

/* ---- the scripts of this worker ---- */

void nd_engine_set_script_time_limit(nd_engine *e, uint32_t cpu_ms)
{
    e->script->cpu_ms = cpu_ms;
    if (e->script->vm)
        nd_vm_set_cpu_limit(e->script->vm, cpu_ms);
}

uint64_t nd_engine_next_time_us(nd_engine *e)
{
    return speculate_next_time_us(e, (int64_t)(nd_clock_ns(CLOCK_REALTIME) / 1000000));
}

static void keep_alive_if_due(void *engine)
{
    const nd_engine *e = engine;
    script_state *s = e->script;
    const bool same_turn = s->busy_turn_us == e->now_us;
    if (same_turn && nd_clock_us() < s->keep_alive_us)
        return;
    if (same_turn && e->now_us) {
        const uint64_t now_us = nd_clock_us();
        s->keep_alive(s->keep_alive_ctx);
        if (now_us > e->now_us + e->waits.timeouts.silence_ms * 1000ull)
            s->catch_up_us = now_us + e->waits.timeouts.command_ms * 1000ull;
    }
    s->busy_turn_us = e->now_us;
    s->keep_alive_us = nd_clock_us() + ND_KEEP_ALIVE_US;
}

void nd_engine_script_keep_alive(nd_engine *e, void (*keep_alive)(void *), void *ctx)
{
    ND_ASSERT(!e->script->vm);
    e->script->keep_alive = keep_alive;
    e->script->keep_alive_ctx = ctx;
    nd_long_work_set_hook(keep_alive_if_due, e);
}

const char *nd_engine_script_load(nd_engine *e, const uint8_t *text, uint64_t n, char sha[ND_SHA_HEX])
{
    const char *error = NULL;
    nd_vm *vm = script_vm(e);
    if (!vm)
        return ND_NO_VM_TEXT;
    nd_script *s = compile(vm, &(nd_arg){text, (uint32_t)n}, &error);
    if (!s)
        return error;
    s->loaded = true;
    nd_sha_text(s->sha, sha);
    return NULL;
}

const uint8_t *nd_engine_script_text(nd_engine *e, const uint8_t *sha, uint64_t n, uint64_t *text_n)
{
    uint8_t wanted[ND_SHA_BYTES];
    const nd_arg hex = {sha, (uint32_t)n};
    const nd_script *s =
        e->script->vm && nd_sha_parse(&hex, wanted) ? nd_vm_find_script_by_sha(e->script->vm, wanted) : NULL;
    *text_n = s ? s->text.len : 0;
    return s ? s->text.ptr : NULL;
}

void nd_engine_scripts_forget(nd_engine *e)
{
    if (e->script->vm)
        nd_vm_flush_scripts(e->script->vm);
}

void nd_engine_scripts_count(nd_engine *e, uint64_t *scripts, uint64_t *bytes)
{
    *scripts = e->script->vm ? nd_vm_script_count(e->script->vm) : 0;
    *bytes = e->script->vm ? nd_vm_bytes(e->script->vm) : 0;
}

/* ---- functions ---- */

const char *nd_engine_inspect_library(nd_engine *e, const uint8_t *text, uint64_t n, const uint8_t **found,
                                      uint64_t *found_n)
{
    nd_vm *vm = script_vm(e);
    nd_arg all = {0};
    const char *error = vm ? nd_library_inspect(vm, &(nd_arg){text, (uint32_t)n}, &all) : ND_NO_VM_TEXT;
    *found = all.ptr;
    *found_n = all.len;
    return error;
}

void nd_engine_clear_functions(nd_engine *e)
{
    nd_functions_free(e->script->functions);
    e->script->functions = nd_functions_new();
}

void nd_engine_add_function(nd_engine *e, const uint8_t *library, uint64_t n, const uint8_t *name, uint64_t name_n)
{
    nd_functions_add(e->script->functions, &(nd_arg){library, (uint32_t)n}, &(nd_arg){name, (uint32_t)name_n});
}
