/* run_limits.h: how much of a connection's run (turn/pipeline_runs.c) its leader takes.
 *
 * Lone commands wait until their client has room for their replies, and leave time for other clients. A run must not get
 * around that. Its reads after the last write may be left unanswered, and are then sent again. Its other commands cannot be
 * repeated, so their replies and their time are estimated before the run is logged. If an estimate could be so wrong
 * that replies would be lost, as with pops, the commands are tried and rolled back.
 */
#ifndef ND_GROUPS_TXN_RUN_LIMITS_H
#define ND_GROUPS_TXN_RUN_LIMITS_H
#include "groups/requests/encoding.h"

/* Returns true after replying with the number of commands that fit, if the run must be shorter. */
bool run_return_if_too_long(nd_engine *e, const txn_request *run, const dest *to);
/* Returns the number of commands up to and including the run's last write. */
uint32_t run_count_up_to_last_write(nd_engine *e, const txn_request *run);
/* Whether a read's reply may stay in the run's, which then has `size` bytes. */
bool run_has_room_for_read(const nd_engine *e, const txn_request *run, const dest *to, size_t size);
/* Returns the size up to which a run's reply keeps replies that cannot be repeated. A client is cut off beyond it. */
size_t run_reply_bytes_max(const nd_engine *e);
#endif
