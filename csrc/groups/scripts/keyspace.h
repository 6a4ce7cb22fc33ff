/* keyspace.h: KEYS, SCAN, DBSIZE and RANDOMKEY in scripts, when other workers or nodes own some of the keys.
 *
 * A script runs in one worker within one event-loop iteration, so it cannot wait for others. The key lists are
 * therefore fetched in advance. A dry run on an empty scratch store (key_cache.h) reveals which lists the script needs;
 * Python builds each as it does for KEYS, and the script receives them with its arguments. So the lists date from just
 * before the script, and the script must call these commands by name. Each call of RANDOMKEY has a list of its
 * own, with one key. A script is refused if its own writes may have outdated a list.
 *
 * Many scripts mention KEYS in a branch that they seldom take. So a script that is its connection's only outstanding
 * command first runs "unlisted": without a dry run or lists. If it reaches such a command it is undone, and the
 * client's worker fetches that list and starts it again. Only such a script can use a pattern that depends on what it
 * reads, because a dry run does not see the stored values.
 *
 * For the first few calls of SCAN in such a script, the list is the reply to just that step. Any other script gets all
 * matching keys, and goes through them by vShard and a fixed hash. Its cursor names the next vShard and hash, so a later
 * script can continue although keys have come and gone. Both kinds of cursor have the vShard in their low bits, and one
 * of the other kind repeats that vShard.
 */
#ifndef ND_GROUPS_SCRIPTS_KEYSPACE_H
#define ND_GROUPS_SCRIPTS_KEYSPACE_H
#include "clients/conn.h"
#include "groups/scripts/run_state.h"

/* cffi:begin */
/* Returns the KEYS or DBSIZE request whose result the connection's script waits for, or NULL if there is none. The
 * request is valid until nd_engine_answer_keyspace_request. Format: u8 database, then the command's arguments, each
 * after a u32 length. SCAN may be rewritten as KEYS with a pattern and an optional TYPE. */
const uint8_t *nd_engine_pending_keyspace_request(nd_engine *e, uint32_t conn, uint32_t gen, uint64_t *n);
void nd_engine_answer_keyspace_request(nd_engine *e, uint32_t conn, uint32_t gen, const uint8_t *reply, uint64_t n);
/* cffi:end */

/* Whether the script mentions KEYS, SCAN or DBSIZE, and can be restarted if such a result was not prefetched. */
bool keyspace_may_restart_script(const nd_engine *e, const conn *c, const script_call *call);
/* Returns true if the reply says that the script was rolled back because a KEYS, SCAN or DBSIZE result was not
 * prefetched. Records in the connection which result to fetch. */
bool keyspace_take_request(conn *c, const uint8_t *reply, size_t n);
/* Attaches the KEYS, SCAN and DBSIZE results fetched so far to the call. Returns true if a dry run must look for more. */
bool keyspace_attach_lists(const nd_engine *e, conn *c, script_call *call);
/* Records the request that the dry run has found, if any. Returns true if the worker's Python code must fetch a result. */
bool keyspace_needs_prefetch(conn *c, const script_call *call, const bytes *wanted);
void keyspace_free(conn *c);

/* Answers a script's KEYS, SCAN or DBSIZE from the prefetched results. If the result is missing, returns false, and its
 * request in `wanted`. */
bool keyspace_try_reply(nd_engine *e, const command *c, nd_reply *reply, bytes *wanted);
/* Likewise, but restarts the script for a missing result, or else refuses the command. */
nd_called keyspace_reply_from_prefetch(nd_engine *e, const command *c, nd_reply *reply,
                                       char error[ND_CALL_ERROR_BYTES]);
/* Notes the keys that a script's command writes, since the prefetched results do not show that. */
void keyspace_note_command(script_run *t, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
void keyspace_end_script(script_run *t); /* frees what was kept for its listings */
#endif
