/* script_timing.c: see script_timing.h. */
#include "groups/scripts/script_timing.h"

#include "base/clock.h"
#include "base/slot.h"
#include "clients/clients.h"
#include "clients/costs.h"
#include "engine/group.h"
#include "groups/scripts/interpreter.h"

static nd_arg script_command_name(const script_call *call)
{
    static const char *const names[][2] = {{"eval", "eval_ro"}, {"evalsha", "evalsha_ro"}, {"fcall", "fcall_ro"}};
    const uint32_t form = call->flags & CALL_FUNCTION ? 2 : call->flags & CALL_BY_HASH ? 1 : 0;
    return text_arg(names[form][(call->flags & CALL_READS_ONLY) != 0]);
}

static void log_slow_script(nd_engine *e, const nd_cmdrow *row, const script_call *call, uint64_t took_us)
{
    char sha[ND_SHA_HEX + 1] = {0}, keys_n[12];
    nd_sha_text(call->script->sha, sha);
    snprintf(keys_n, sizeof keys_n, "%u", call->keys_n);
    nd_arg argv[ND_SLOW_ARGS_MAX] = {text_arg(row->name), call->script->text, text_arg(keys_n)};
    if (call->flags & CALL_FUNCTION)
        argv[1] = nd_function_name(&call->script->text);
    else if (call->flags & CALL_BY_HASH)
        argv[1] = text_arg(sha);
    for (uint32_t i = 0; i < call->argc && 3 + i < ND_SLOW_ARGS_MAX; i++)
        argv[3 + i] = call->argv[i];
    slowlog_record(e, row, argv, 3 + call->argc, took_us);
}

static uint64_t request_bytes(const script_call *call)
{
    const nd_arg *text = &call->script->text;
    const uint32_t script_bytes = call->flags & CALL_FUNCTION  ? nd_function_name(text).len
                                  : call->flags & CALL_BY_HASH ? ND_SHA_HEX
                                                               : text->len;
    return script_command_name(call).len + script_bytes + costs_argument_bytes(call->argv, call->argc);
}

uint64_t timing_end_script(nd_engine *e, const timing_start *start, size_t reply_bytes, bool final)
{
    const script_run *t = &e->script->run;
    const script_call *call = t->call;
    const uint64_t took_ns = nd_clock_ns(CLOCK_MONOTONIC) - start->ns - t->suspended_ns;
    const uint64_t commands_ns = e->costs->charged_ns - start->charged_ns;
    const nd_arg name = script_command_name(call);
    const nd_cmdrow *row = nd_cmdtab_find(e->tab, &name, 1);
    const uint32_t vshard =
        call->keys_n && t->setup.mode->loads_its_vshard ? nd_vshard_of_key(&call->argv[0]) : ND_VSHARD_NONE;
    nd_cost cost = {.calls = 1, .ns = took_ns > commands_ns ? took_ns - commands_ns : 0, .db = call->db};
    if (final && e->costs->is_watched)
        cost.bytes = request_bytes(call) + reply_bytes;
    costs_charge(e, vshard, call->argv, call->keys_n, cost);
    if (final && !t->effects.len && vshard != ND_VSHARD_NONE) /* writes are counted when they are applied */
        count_group_command(e, vshard);
    if (row)
        nd_engine_add_command_time(e, row->id, 0, 1, took_ns);
    if (row && final && slowlog_wants(e, took_ns / 1000))
        log_slow_script(e, row, call, took_ns / 1000);
    return took_ns;
}
