/* vset.h: vector sets in dumps (rdb.h): as a value of a module of our own, which Redis refuses. */
#ifndef ND_COMMANDS_RDB_VSET_H
#define ND_COMMANDS_RDB_VSET_H
#include "commands/rdb/rdb.h"
#include "commands/typed.h"

#define VSET_LEVEL 7 /* the apply level (cmd.h) from which on versions know them */

/* Ends early behind bytes_max. */
void rdb_vset_write(nd_reply *to, nd_coll *h, uint64_t bytes_max);
bool rdb_is_vset(const uint8_t *p, uint64_t n);
/* How many bytes the value at p takes, or -EBADMSG. */
int64_t rdb_vset_measure(const uint8_t *p, uint64_t n);
/* A value that was found whole becomes the set of argv[key], in the place of what that holds. */
void rdb_vset_store(nd_cmd *c, uint32_t key, const uint8_t *p, uint64_t n);
#endif
