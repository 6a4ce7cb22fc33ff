/* databases.h: commands on databases 1 to 15, and those that name another database.
 *
 * The connection's database number is prefixed to a command's keys (base/database.h) before routing. From then on they
 * are ordinary keys. The destination of COPY or MOVE gets the prefix of the database that the command names.
 */
#ifndef ND_DATABASES_H
#define ND_DATABASES_H
#include "base/database.h"
#include "clients/conn.h"

/* cffi:begin */
/* Selects the database for the connection's later commands. */
void nd_engine_conn_select(nd_engine *e, uint32_t conn, uint32_t gen, uint32_t db);
/* cffi:end */

typedef struct databases { /* buffers for the current command, one set per worker */
    nd_arg *argv;
    uint32_t cap;
    bytes keys;
} databases;

/* Adds the database prefix to the command's keys. *argv may be replaced by a copy, which is valid until the next
 * call. Returns NULL, or an error if a key is reserved. */
const char *databases_prefix_keys(nd_engine *e, uint32_t db, const nd_cmdrow *row, const nd_arg **argv, uint32_t argc);
/* Calls databases_prefix_keys for a connection's command. Returns false after replying with an error. */
bool databases_prefix_command(nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg **argv, uint32_t argc);
void databases_free(nd_engine *e);
/* Finds the destination key of a rewritten MOVE or COPY. Returns false if no key prefix gives the database. */
bool databases_find_destination(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, nd_arg *to);

/* Whether the connection has named a reserved key that is out of its reach. A sidecar acts for users, and reaches no more than they
 * do. The only exception is the hidden database, for the graph process. */
static inline bool names_reserved_key(const conn *c, const nd_arg *key)
{
    return !c->named && nd_key_is_reserved(key->ptr, key->len) && !(c->of_graphs && nd_db_of_key(key) == ND_DB_HIDDEN);
}
#endif
