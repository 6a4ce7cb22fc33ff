/* pacing.h: slows down the clients that write faster than an index or a table can follow.
 *
 * Each worker publishes its lagging indexes in shared memory (nd_feed_row). A connection that has written a key of one
 * is not read until the next tick. So its commands wait in its socket, where they have no deadline, and clients that
 * write other keys do not wait at all.
 */
#ifndef ND_PACING_H
#define ND_PACING_H
#include "clients/conn.h"

/* cffi:begin */
void nd_engine_start_pacing(nd_engine *e, nd_shm *shm);
bool nd_engine_resume_paced_clients(nd_engine *e); /* returns true if there were any, which then need a turn */
/* cffi:end */

/* Holds the connection if the command that it has just sent adds to a backlog. */
void pace_indexed_writes(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
#endif
