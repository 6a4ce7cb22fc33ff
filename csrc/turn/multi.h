/* multi.h: a connection's side of MULTI, EXEC, DISCARD, WATCH and UNWATCH, and of commands on several vShards.
 *
 * Each queued command is checked on arrival (name, arity, permissions, keys) and stored in the log's encoding. If
 * one is refused, EXEC runs none. The transaction goes to the worker that has its keys. If several workers have
 * them, or a command needs several vShards at once, it goes to the coordinator (groups/coordinator/coordinator.h).
 *
 * In a pipeline, EXEC and commands on several vShards join the connection's queue (pipeline.h). WATCH, and whatever
 * cannot be queued, starts when the connection is idle, and stops its input until it is answered (conn.solo).
 */
#ifndef ND_MULTI_H
#define ND_MULTI_H
#include "clients/conn.h"

/* These three return false under backpressure (front.h). */
/* Runs a command with the flag SESSION. */
bool multi_run_control_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* Queues a command between MULTI and EXEC. `row` is NULL if the command was refused already. */
bool multi_queue_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* Submits a command whose keys are in several vShards. */
bool multi_submit_cross_vshard(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);

/* Stores the versions of watched keys from the reply in *p, and replaces that reply with +OK. */
void multi_store_watch_versions(nd_engine *e, conn *c, const uint8_t **p, size_t *n);
void multi_end(nd_engine *e, conn *c);              /* discards the transaction and the watched keys */
nd_arg multi_watched_keys(const conn *c);           /* encoded as in txn_request */
uint32_t multi_queued_command_count(const conn *c); /* returns the number of queued commands */
size_t multi_bytes(const conn *c);                  /* returns the memory of the queued commands */
bool multi_has_writes(const conn *c);               /* whether any queued command writes */
#endif
