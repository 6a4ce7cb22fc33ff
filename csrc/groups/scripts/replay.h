/* replay.h: log forms for writes that cannot be replayed as they are, but change only a small part of their keys. */
#ifndef ND_GROUPS_SCRIPTS_REPLAY_H
#define ND_GROUPS_SCRIPTS_REPLAY_H
#include "groups/requests/request.h"

/* Whether replay_encode_deterministic_writes handles the write: SPOP, which chooses at random, or XREADGROUP, on any number of streams. */
bool replay_can_rewrite_command(const nd_cmdrow *row);
/* Appends commands on one key each, encoded as in a log entry, that have the effect of the write that gave `reply`. */
void replay_encode_deterministic_writes(const nd_engine *e, const command *c, const nd_arg *reply, bytes *writes);
#endif
