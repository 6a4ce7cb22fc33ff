/* multi.h: a connection's side of transactions: MULTI, what is queued behind it, EXEC, DISCARD, WATCH, UNWATCH; and single commands
 * whose keys lie in several vShards.
 *
 * Queued commands are checked as they come (name, arguments, access, keys) and kept as the log would carry them. The
 * whole transaction goes to the worker that has the keys; if several have, or a command needs several vShards at once, groups/txn/coordinator.h
 * does it, once all nodes know how. A refused command spoils the transaction, and EXEC does nothing of it.
 * EXEC, WATCH and commands over several vShards stand alone: they begin when everything before them is answered, and nothing behind
 * them is looked at before they are (conn.solo).
 */
#ifndef ND_MULTI_H
#define ND_MULTI_H
#include "clients/conn.h"

/* These return false as front.c's functions do: not now, the command stays in the input. */
/* A command with the flag SESSION. */
bool multi_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* Any command between MULTI and EXEC; row NULL: it was refused already. */
bool multi_queue(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* A command whose keys lie in several vShards. */
bool multi_split(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);

/* Another worker's marks of watched keys become the client's +OK. */
void multi_watched(conn *c, const uint8_t **p, size_t *n);
void multi_end(conn *c);             /* forgets transaction and watched keys */
uint32_t multi_count(const conn *c); /* of queued commands */
size_t multi_bytes(const conn *c);   /* that they take */
bool multi_writes(const conn *c);    /* some of them do */
#endif
