/* multikey.h: commands of a script whose keys lie in several vShards of this worker, and commands about all keys.
 *
 * A log entry names one vShard for each command, so such a command cannot be logged as it is:
 *
 *   reads                          run on the real rows, each key in its own vShard
 *   LMOVE, SMOVE and similar       become a pop and a push
 *   LMPOP, BLPOP and similar       run on the first of their keys that exists
 *   all other writes               run on copies of the values in a scratch store (workspace.h)
 *
 * All this happens while the script runs (run.h), so nothing comes between the steps.
 */
#ifndef ND_GROUPS_SCRIPTS_MULTIKEY_H
#define ND_GROUPS_SCRIPTS_MULTIKEY_H
#include "engine/engine.h"

/* Runs a script's command on keys of several vShards. `reply` must be empty. If the values are too large to
 * copy here, returns one of the keys instead, and the script must run at the coordinator (large_results.h). Otherwise
 * the result's `ptr` is NULL. */
nd_arg multikey_run_across_vshards(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                   nd_reply *reply);

/* Runs an element move (such as LMOVE) or a multi-key pop (such as LMPOP) as single-key commands, also in a distributed
 * script. Returns false for other commands. */
bool multikey_run_as_steps(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, nd_reply *reply);

/* Whether the command is KEYS, SCAN, DBSIZE or RANDOMKEY, which cover the script's database. */
bool multikey_is_keyspace_command(const nd_cmdrow *row);
/* Runs such a command at a worker that has all keys. */
void multikey_run_keyspace_command(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                                   nd_reply *reply);
#endif
