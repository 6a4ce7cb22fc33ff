/* run_state.c: see run_state.h. */
#include "groups/scripts/run_state.h"

#include "base/clock.h"
#include "groups/rows/access_history.h"
#include "groups/rows/run.h"
#include "groups/scripts/interpreter.h"
#include "groups/txn/execute.h"
#include "groups/txn/lending.h"

#define SET_BACK_US 1000000 /* TIME follows a clock that goes back this far */

/* ---- stopping a run ---- */

nd_called speculate_stop(nd_engine *e, speculate_end why)
{
    ND_ASSERT(e->script->run.setup.mode);
    e->script->run.end = why;
    return ND_CALL_ENDS;
}

nd_called speculate_refuse_call(char error[ND_CALL_ERROR_BYTES], const char *text)
{
    snprintf(error, ND_CALL_ERROR_BYTES, "%s", text);
    return ND_CALL_REFUSED;
}

void speculate_abort(nd_engine *e, const nd_arg *refusal)
{
    script_run *t = &e->script->run;
    if (!e->fatal && !t->abort_error[0])
        snprintf(t->abort_error, sizeof t->abort_error, "%.*s", (int)refusal->len - 3, (const char *)refusal->ptr + 1);
}

static void set_rollback_error(nd_engine *e, const nd_arg *error)
{
    static const char *const notes[] = {[UNIT_SCRIPT] = " (the script was rolled back)",
                                        [UNIT_TRANSACTION] = " (the transaction was rolled back)",
                                        [UNIT_COMMAND] = ""};
    script_run *t = &e->script->run;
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

void speculate_abort_if_refused(nd_engine *e, nd_called done, const char *error, const nd_reply *reply, size_t begun)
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

/* ---- commands ---- */

/* Whether the command is refused because of maxmemory. As in Redis, a script that has begun to write may finish. */
static bool lacks_memory(const nd_engine *e, const nd_cmdrow *row)
{
    const script_run *t = &e->script->run;
    return e->refuse == ND_TEXT_OOM && (row->flags & ND_CMD_DENYOOM) && !t->has_written &&
           !(t->call->script->flags & ND_SCRIPT_ALLOW_OOM);
}

nd_called speculate_admit_call(nd_engine *e, const nd_cmdrow *row, char error[ND_CALL_ERROR_BYTES])
{
    script_run *t = &e->script->run;
    if (lacks_memory(e, row)) {
        if (t->unit == UNIT_TRANSACTION) /* its later commands would run without this script's writes */
            speculate_abort_with_refusal(e, e->texts[ND_TEXT_OOM]);
        return speculate_refuse_call(error, e->texts[ND_TEXT_OOM]);
    }
    t->has_written |= (row->flags & ND_CMD_WRITE) != 0;
    return ND_CALL_DONE;
}

nd_called speculate_admit_queued(nd_engine *e, const nd_cmdrow *row)
{
    if (e->refuse == ND_TEXT_OOM && (row->flags & ND_CMD_DENYOOM)) {
        speculate_abort_with_refusal(e, e->texts[ND_TEXT_OOM]);
        return ND_CALL_ENDS;
    }
    e->script->run.has_written |= (row->flags & ND_CMD_WRITE) != 0;
    return ND_CALL_DONE;
}

bool speculate_splits_by_key(const nd_cmdrow *row, uint32_t argc, bool several)
{
    if (!(row->flags & ND_CMD_SPLIT) || !nd_cmdrow_args_divide_among_keys(row, argc))
        return false;
    return several || (argc > 2 && (row->traits & ND_TRAIT_DELETES));
}

void speculate_run_parts(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                         nd_reply *reply)
{
    txn_run_command(e, &(command){row, vshard, argc, argv}, e->script->run.setup.mode->run_part, reply);
}

void speculate_run_as_read(nd_engine *e, const command *c, nd_reply *reply)
{
    const entry_time when = time_for_read(e);
    run(e, c->row, c->vshard == ND_VSHARD_NONE ? 0 : c->vshard, c->argv, c->argc, &when, reply);
}

nd_called speculate_run_with_own_reply(nd_engine *e, const command *c,
                                       nd_called (*run_steps)(nd_engine *e, const command *c, nd_reply *reply),
                                       nd_reply *reply)
{
    const script_run *t = &e->script->run;
    nd_reply own;
    nd_reply_init(&own);
    own.resp = reply->resp;
    nd_called done = run_steps(e, c, &own);
    if (t->abort_error[0] || t->end != SPECULATE_RAN)
        done = ND_CALL_ENDS;
    if (done == ND_CALL_DONE)
        nd_reply_raw(reply, own.buf, own.len);
    reply->refused = own.refused;
    nd_reply_free(&own);
    return done;
}

void speculate_record_write(nd_engine *e, const command *c)
{
    script_run *t = &e->script->run;
    ND_ASSERT(t->setup.mode->may_write);
    log_encode(&t->effects, c->row->id, (uint16_t)c->vshard, c->argv, c->argc);
    t->needs_space |= (c->row->flags & ND_CMD_DENYOOM) != 0;
}

/* ---- TIME ---- */

static uint64_t *latest_time_us(nd_engine *e)
{
    return e->evictor->shm ? nd_shm_script_time(e->evictor->shm) : &e->script->latest_time_us;
}

uint64_t speculate_next_time_us(nd_engine *e, int64_t now_ms)
{
    uint64_t *latest = latest_time_us(e);
    const uint64_t first = (uint64_t)now_ms * 1000, clock = nd_clock_ns(CLOCK_REALTIME) / 1000;
    const uint64_t own = clock < first ? first : clock < first + 999 ? clock : first + 999;
    uint64_t last = __atomic_load_n(latest, __ATOMIC_RELAXED), us;
    do
        us = own <= last && last < (clock > own ? clock : own) + SET_BACK_US ? last + 1 : own;
    while (!__atomic_compare_exchange_n(latest, &last, us, true, __ATOMIC_RELAXED, __ATOMIC_RELAXED));
    return us;
}

uint64_t speculate_repeatable_time_us(nd_engine *e, int64_t now_ms, uint64_t *first_us, uint32_t n)
{
    ND_ASSERT(n > 0);
    if (!*first_us)
        *first_us = speculate_next_time_us(e, now_ms);
    const uint64_t us = *first_us + n - 1;
    uint64_t *latest = latest_time_us(e), last = __atomic_load_n(latest, __ATOMIC_RELAXED);
    while (last < us && !__atomic_compare_exchange_n(latest, &last, us, true, __ATOMIC_RELAXED, __ATOMIC_RELAXED))
        continue;
    return us;
}
