/* optimistic.h: runs a distributed script that only reads, without locks and without the log.
 *
 * Each of the script's commands is sent to its vShard as an optimistic read (coordinator/coordinator.h), and its reply is
 * recorded. If a reply does not come at once, the run is void, and the script starts again when it has arrived. A void
 * run goes on with the latest reply to the same kind of command, so that a loop sends its reads together.
 *
 * The result of a complete run, even an error, is withheld until the reads are validated like those of MGET: no vShard
 * has changed since the attempt began, or a second read finds each key unchanged. All replies then held at one moment
 * between the request and its reply. TIME is chosen after the first read of every key, so it follows what was read.
 *
 * A script takes locks instead (distributed.h) as soon as it writes, publishes, or needs more than one vShard or a
 * cursor for a command; and after repeated conflicts or too many runs. Its next calls then skip this attempt.
 *
 * The client's later commands must not overtake either way of running, so only calls with CALL_EXCLUSIVE are tried.
 * A transaction or merged pipeline that consists of such calls and reads is treated like one script.
 */
#ifndef ND_GROUPS_SCRIPTS_OPTIMISTIC_H
#define ND_GROUPS_SCRIPTS_OPTIMISTIC_H
#include "groups/requests/encoding.h"
#include "groups/txn/participants.h"
#include "lua/vm.h"

typedef struct optimistic_script optimistic_script;

/* Whether this call of the script is worth an attempt. If not, it counts as one of those to be skipped. */
bool optimistic_admits_call(nd_engine *e, const nd_script *script);
/* Whether the script has recently run without locks, and read keys of other workers or nodes. */
bool optimistic_is_expected(const nd_engine *e, const nd_script *script);

/* Applies optimistic_admits_call to each script of the request, and lists their histories. */
bool optimistic_admits_request(nd_engine *e, const txn_request *ask, list *histories);
/* Starts the request, and takes over that list. Nothing runs before optimistic_advance. */
void optimistic_submit(nd_engine *e, const txn_request *ask, list *histories, const dest *to);
/* Continues the scripts whose replies have arrived. The rows must hold no speculative writes. */
void optimistic_advance(nd_engine *e);
/* Takes the reply to a request of the kind ASK_SCRIPT_READ. */
void optimistic_on_reply(optimistic_script *o, const dest *to, const uint8_t *p, size_t n);
/* Whether a read is outstanding at one of these vShards. `o` may be NULL. */
bool optimistic_awaits_vshards(const optimistic_script *o, uint32_t first, uint32_t last);
void optimistic_free(dist_txn *s); /* frees s->optimistic, if it is set */
#endif
