/* interpreter.h: a worker's Lua interpreter, and what it keeps between the runs of scripts. */
#ifndef ND_GROUPS_SCRIPTS_INTERPRETER_H
#define ND_GROUPS_SCRIPTS_INTERPRETER_H
#include "engine/engine.h"
#include "groups/scripts/history.h"
#include "groups/scripts/run_state.h"
#include "lua/functions.h"

typedef struct script_state { /* a worker's Lua interpreter and script state */
    nd_vm *vm;                /* created when the first script runs */
    nd_functions *functions;  /* NULL until this worker has loaded the function libraries */
    uint32_t cpu_ms;
    void (*keep_alive)(void *ctx); /* called regularly during a long script or command */
    void *keep_alive_ctx;
    uint64_t busy_turn_us;   /* e->now_us of the latest turn that reported long work (base/long_work.h) */
    uint64_t catch_up_us;    /* after a very long turn, no client times out before this time */
    uint64_t keep_alive_us;  /* when keep_alive is due, if that turn is still running */
    uint64_t slow_turn_us;   /* e->now_us when a run was last abandoned for its large values */
    uint64_t latest_time_us; /* the latest result of TIME, for a worker without shared memory */
    script_run run;
    nd_arg *argv; /* reusable argument array for encoding a script call (call_encode) */
    uint32_t argv_cap;
    script_history histories[SCRIPT_HISTORIES];
} script_state;

static inline script_history *history_of(const nd_engine *e, const nd_script *script)
{
    return &e->script->histories[history_index(script)];
}

void script_init(nd_engine *e);
void script_free(nd_engine *e);
void script_state_free(script_state *s);
nd_vm *script_vm(nd_engine *e); /* returns NULL if there is no memory for an interpreter */
#endif
