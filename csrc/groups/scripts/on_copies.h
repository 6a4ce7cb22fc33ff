/* on_copies.h: runs a script on the copies of a key cache (the modes UNDER_LOCKS, PREDICTION and LISTING of run.h). */
#ifndef ND_GROUPS_SCRIPTS_ON_COPIES_H
#define ND_GROUPS_SCRIPTS_ON_COPIES_H
#include "engine/engine.h"
#include "groups/txn/key_cache.h"
#include "groups/scripts/run_state.h"

/* Runs the script, or the transaction `ask` if `call` is NULL, between key_cache_begin_script_run and its end. Leaves the
 * reply and the writes in e->script->run. Returns false if the run was aborted or exceeded a limit; the reply is then the
 * error. */
bool speculate_on_key_cache(nd_engine *e, const script_call *call, const txn_request *ask, key_cache *cache,
                            const dest *to);
/* Does a dry run, and appends to `wanted` the first KEYS, SCAN or DBSIZE request that lacks its result (keyspace.h). */
void speculate_find_missing_listing(nd_engine *e, const script_call *call, const dest *to, bytes *wanted);

/* ---- for reconnaissance.c, whose mode also runs on copies ---- */

typedef struct copies_run { /* the state of such a mode begins with this */
    key_cache *cache;
    nd_called (*run_command)(nd_engine *e, const command *c, nd_reply *reply); /* on_copies_run_command, or a wrapper */
} copies_run;

/* Completes `setup`, and runs it. Returns as speculate_on_key_cache does. */
bool on_copies_run(nd_engine *e, run_setup *setup);
nd_called on_copies_run_command(nd_engine *e, const command *c, nd_reply *reply);

uint64_t on_copies_begin_script(nd_engine *e);
uint64_t on_copies_choose_time_us(nd_engine *e);
nd_called on_copies_run_call(nd_engine *e, const command *c, nd_reply *reply, char error[ND_CALL_ERROR_BYTES]);
nd_called on_copies_run_queued(nd_engine *e, const command *c, nd_reply *reply, char error[ND_CALL_ERROR_BYTES]);
void on_copies_run_part(nd_engine *e, const command *c, nd_reply *reply);
bool on_copies_is_never_final(const nd_engine *e);

/* The fields of script_mode that all these modes share. */
#define ON_COPIES_FIELDS \
    .begin_script = on_copies_begin_script, .choose_time_us = on_copies_choose_time_us, \
    .run_call = on_copies_run_call, .run_queued = on_copies_run_queued, .run_part = on_copies_run_part, \
    .may_write = true
#endif
