/* multi_python.h: the commands of a transaction that Python answers, and FLUSHALL and FLUSHDB in a transaction.
 *
 * They are queued apart from the commands that C runs. EXEC then goes to Python
 * (workers/frontend/handlers/transactions.py), which submits those as one transaction, answers its own before or
 * after it, and puts the replies in order.
 */
#ifndef ND_MULTI_PYTHON_H
#define ND_MULTI_PYTHON_H
#include "clients/conn.h"
#include "engine/entry.h"

typedef struct python_queue { /* one per transaction */
    bytes commands;           /* for each: u32 QUEUED_* flags, u32 position in the transaction, the encoded command */
    uint32_t n;
} python_queue;
#define QUEUED_DB 15
#define QUEUED_AFTER_WRITE 16 /* a write precedes the command */

void python_queue_add(python_queue *all, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint32_t flags,
                      uint32_t position);
/* Decodes the command at *at into e->argv, and advances *at. Returns NULL at the end. */
const nd_cmdrow *python_queue_next(nd_engine *e, const python_queue *all, size_t *at, uint32_t *flags,
                                   uint32_t *position, uint32_t *argc);
/* Hands EXEC to Python. `row` and `argv` are the request for the commands that C runs. */
void python_queue_exec(nd_engine *e, conn *c, const python_queue *all, const nd_cmdrow *row, const nd_arg argv[4],
                       uint32_t worker, uint32_t vshard);

#define FLUSH_ARGS (ND_VSHARDS + 2)
/* Rewrites a flush as nd.empty, which can be split by vShard. Returns its number of arguments, or 0 if the command
 * is not a valid flush. */
uint32_t rewrite_flush(nd_engine *e, const conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                       nd_arg out[FLUSH_ARGS]);
#endif
