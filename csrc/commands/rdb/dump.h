/* dump.h: a key's value in the form of Redis's dumps (rdb.h), for DUMP and for whole files. */
#ifndef ND_COMMANDS_RDB_DUMP_H
#define ND_COMMANDS_RDB_DUMP_H
#include "commands/cmd.h"

#define ERR_DUMP_TOO_LARGE "ERR this value is larger than 17 MiB: read or write it in parts"

/* Writes the type and the value of `row`, whose key is argv[1]. Stops early beyond bytes_max. Returns false if all
 * fields have expired. Unless `exact`, the active times of a stream's consumers are left out, so that Redis 7.0 reads
 * it. */
bool dump_value(nd_cmd *c, const nd_row *row, nd_reply *to, bool exact, size_t bytes_max);
/* Returns whether RESTORE would accept the dump for a key of a vShard, in an entry of this apply level. If not, its error is appended
 * to `error`. A private store accepts more, and a value may grow there beyond what RESTORE takes. */
bool dump_is_restorable(const nd_arg *dump, uint32_t level, nd_reply *error);
#endif
