/* interpreter.c: see interpreter.h. */
#include "groups/scripts/interpreter.h"

#include "base/long_work.h"

void script_init(nd_engine *e)
{
    e->script->cpu_ms = 500;
    nd_reply_init(&e->script->run.answer);
}

void script_state_free(script_state *s)
{
    free(s->run.missing.p);
    nd_vm_free(s->vm);
    nd_functions_free(s->functions);
    nd_reply_free(&s->run.answer);
    free(s->run.effects.p);
    free(s->run.called.v);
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
