/* fan_out.h: requests to several vShards that are no transaction: WATCH, and independent commands. */
#ifndef ND_GROUPS_COORDINATOR_FAN_OUT_H
#define ND_GROUPS_COORDINATOR_FAN_OUT_H
#include "engine/engine.h"
#include "groups/txn/participants.h"

/* Runs WATCH on keys of several workers, and replies with the keys' current versions, encoded as txn_request.watches. */
void coordinator_run_watch_command(nd_engine *e, const nd_arg *keys, uint32_t n, const dest *to);
/* Sends at most ND_VSHARDS commands, encoded as in a log entry, to their leaders at once. They are no transaction. The
 * reply is an error, or "+" and then each command's reply after its u32 length. */
void coordinator_send_each(nd_engine *e, const nd_arg *commands, const dest *to);
/* Stores the versions of one participant's watched keys, which arrive as a bulk string. Replies to the client when all
 * participants have answered. */
void on_watch_versions(nd_engine *e, dist_txn *s, participant *p, const uint8_t *answer, size_t n);
void on_independent_reply(nd_engine *e, dist_txn *s, participant *p, const uint8_t *answer, size_t n);
#endif
