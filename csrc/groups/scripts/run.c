/* run.c: see run.h. */
#include "groups/scripts/run.h"

#include "clients/clients.h"
#include "groups/rows/run.h"
#include "groups/scripts/commands.h"
#include "groups/scripts/interpreter.h"

static const char LEFT_OUT[] = "ERR applied, but the reply is left out: it exceeds output_bytes_max";

static void begin_run(script_run *t, const run_setup *setup)
{
    ND_ASSERT(!t->setup.mode);
    ND_ASSERT(setup->call || setup->ask);
    ND_ASSERT(setup->mode->may_write == (setup->store != NULL));
    t->setup = *setup;
    t->end = SPECULATE_RAN;
    t->abort_error[0] = 0;
    t->failed = t->needs_space = t->has_written = false;
    t->unit = UNIT_SCRIPT;
    t->effects.len = t->answer.len = 0;
    t->answer.resp = setup->to->resp;
}

/* `called` is the number of calls by earlier scripts of the batch. */
static void end_run(const nd_engine *e, script_run *t, uint32_t called)
{
    ND_ASSERT(t->setup.mode->may_write || !t->effects.len);
    t->setup = (run_setup){0};
    if (t->abort_error[0])
        t->called.n = called;
    if (t->abort_error[0] || t->answer.len > max_reply_size(e)) {
        t->answer.len = 0;
        nd_reply_error(&t->answer, t->abort_error[0] ? t->abort_error : LEFT_OUT);
    }
}

void script_run_in_mode(nd_engine *e, const run_setup *setup)
{
    script_run *t = &e->script->run;
    const uint32_t called = t->called.n;
    const dest *served = e->clients->served;
    begin_run(t, setup);
    e->clients->served = setup->to;
    if (setup->call)
        script_run_call(e, setup->call);
    else
        script_run_transaction(e, setup->ask);
    e->clients->served = served;
    end_run(e, t, called);
}

void speculate_update_commandstats(nd_engine *e)
{
    list *called = &e->script->run.called;
    for (uint32_t i = 0; i < called->n; i++) {
        const nd_cmdrow *row = nd_cmdtab_by_id(e->tab, (uint16_t)called->v[i]);
        nd_command_row *seen = &e->m->by_command[row->number];
        if (seen->calls++ == 0)
            memcpy(seen->name, row->name, sizeof seen->name);
    }
    called->n = 0;
}
