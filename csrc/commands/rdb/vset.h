/* vset.h: vector sets in dumps (rdb.h). They are written as a private module type, which Redis refuses. */
#ifndef ND_COMMANDS_RDB_VSET_H
#define ND_COMMANDS_RDB_VSET_H
#include "commands/rdb/rdb.h"
#include "commands/typed.h"

/* Writes the vector set. Stops early beyond bytes_max. */
void rdb_vset_write(nd_reply *to, nd_coll *h, uint64_t bytes_max);
bool rdb_is_vset(const uint8_t *p, uint64_t n);
/* Returns the size of the value at p, or -EBADMSG. */
int64_t rdb_vset_measure(const uint8_t *p, uint64_t n);
/* Stores a validated value as the vector set argv[key], replacing the key's value. */
void rdb_vset_store(nd_cmd *c, uint32_t key, const uint8_t *p, uint64_t n);
#endif
