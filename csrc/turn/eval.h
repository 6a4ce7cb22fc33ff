/* eval.h: a connection's side of EVAL, EVALSHA, FCALL and their _RO forms, and the worker's script cache.
 * groups/scripts/run.h runs the scripts.
 *
 * A script goes to the worker of its first key, or to the coordinator (scripts/distributed.h). In a pipeline, it joins the
 * connection's ordered queue (pipeline.h).
 *
 * Each worker caches the scripts that it has seen. For an unknown hash, Python fetches the text from the node's
 * other workers and dispatches the command again (workers/frontend/handlers/scripts.py).
 */
#ifndef ND_EVAL_H
#define ND_EVAL_H
#include "clients/conn.h"
#include "groups/scripts/call.h"

/* cffi:begin */
/* Limits the CPU time for running or compiling a script. */
void nd_engine_set_script_time_limit(nd_engine *e, uint32_t cpu_ms);
/* Returns the reply to TIME. On one node, it rises together with the times that scripts get. */
uint64_t nd_engine_next_time_us(nd_engine *e);
/* Before the first script: keep_alive(ctx) is called about every 100 ms while one runs. It must not call the engine. */
void nd_engine_script_keep_alive(nd_engine *e, void (*keep_alive)(void *), void *ctx);
/* Caches a script, and puts its hash in `sha`. Returns NULL, or a compile error that is valid until the next call. */
const char *nd_engine_script_load(nd_engine *e, const uint8_t *text, uint64_t n, char sha[41]);
/* Returns the text of a cached script, which is valid while it stays cached, or NULL. */
const uint8_t *nd_engine_script_text(nd_engine *e, const uint8_t *sha, uint64_t n, uint64_t *text_n);
void nd_engine_scripts_forget(nd_engine *e);
void nd_engine_scripts_count(nd_engine *e, uint64_t *scripts, uint64_t *bytes);

/* Finds the functions that the text of a library registers, in the format of nd_library_inspect (functions.h). Returns
 * NULL, or why it cannot be loaded. */
const char *nd_engine_inspect_library(nd_engine *e, const uint8_t *text, uint64_t n, const uint8_t **found,
                                      uint64_t *found_n);
/* Clears the functions that FCALL can find. nd_engine_add_function adds one. */
void nd_engine_clear_functions(nd_engine *e);
void nd_engine_add_function(nd_engine *e, const uint8_t *library, uint64_t n, const uint8_t *name, uint64_t name_n);
/* cffi:end */

/* Parses the command into *call, which borrows the arguments. Returns NULL or an error. call->script is NULL if this
 * worker does not know the hash. */
const char *eval_parse(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                       script_call *call);
/* Whether the script is known, and neither its flags nor the command forbid writes. */
bool eval_may_write(const script_call *call);
/* Whether Python must first fetch the script's text, or lists of keys for it (scripts/keyspace.h). */
bool eval_needs_python(nd_engine *e, conn *c, const nd_cmdrow *row, script_call *call);
/* Dispatches a command with the flag SCRIPT. Returns false under backpressure (front.h). */
bool eval_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* Handles the reply of a script that ran without key lists (scripts/keyspace.h). Returns true if the script restarts,
 * and the reply is not for the client. */
bool eval_restart_if_needed(nd_engine *e, conn *c, const uint8_t *reply, size_t n);
#endif
