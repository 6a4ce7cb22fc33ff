/* asked.h: commands of a transaction that Python answers, and FLUSHALL and FLUSHDB in one.
 *
 * They stand beside the commands that C does. EXEC then goes to Python (workers/frontend/handlers/transactions.py), which has the others done as
 * one transaction, answers these before or after it, and puts the replies in order.
 */
#ifndef ND_ASKED_H
#define ND_ASKED_H
#include "engine/entry.h"
#include "groups/txn/txn.h"

typedef struct asked { /* of a transaction */
    bytes commands;    /* u32 ASKED_*, u32 place among all commands, then each as in an entry */
    uint32_t n;
} asked;
#define ASKED_DB 15
#define ASKED_BEHIND 16 /* some write stands before it */

void asked_add(asked *all, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint32_t how, uint32_t place);
/* The one at *at, into e->argv; *at moves behind it. NULL: there is none. */
const nd_cmdrow *asked_next(nd_engine *e, const asked *all, size_t *at, uint32_t *how, uint32_t *place, uint32_t *argc);
/* EXEC is Python's. row, argv: how a worker is asked for the commands that C does. */
void asked_exec(nd_engine *e, conn *c, const asked *all, const nd_cmdrow *row, const nd_arg argv[4], uint32_t worker,
                uint32_t vshard);

#define FLUSH_ARGS (ND_VSHARDS + 2)
/* The same as a command that falls apart by vShard: nd.empty. Returns how many arguments it has; 0: Python says what is wrong with it. */
uint32_t asked_flush(nd_engine *e, const conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                     nd_arg out[FLUSH_ARGS]);
#endif
