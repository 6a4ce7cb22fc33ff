/* owned_keys.h: the keys of tables that SQL owns, which only SQL processes may write and which flushes and eviction leave.
 *
 * They begin with "sql:table:NAME:" or "sql:index:NAME:" in database 0 (workers/engines/sql/schema/table.py). While no table has the
 * name, they are keys like all others. Without owned tables a command costs one branch. Loop thread only.
 */
#ifndef ND_OWNED_KEYS_H
#define ND_OWNED_KEYS_H
#include "engine/engine.h"

/* cffi:begin */
/* Sets the names of the owned tables, each between colons, as in ":a:b:" (copied); "" = none. "?" = they are not known
 * yet, so all keys with the two prefixes are protected. */
void nd_engine_set_owned_tables(nd_engine *e, const char *names);
/* cffi:end */

/* Whether the key belongs to a table that only SQL may write. */
bool is_sql_owned_key(const nd_engine *e, const nd_arg *key);
/* Returns the error for a command that would write a key of an SQL table, or NULL. It is valid until the next call. The
 * keys must have their database prefixes (databases.h). */
const char *sql_owned_key_error(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
/* Returns the error for a flush inside MULTI, which cannot spare the tables, or NULL. */
const char *queued_flush_error(const nd_engine *e, bool covers_database_0);
#endif
