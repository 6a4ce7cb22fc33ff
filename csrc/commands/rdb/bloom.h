/* bloom.h: Bloom filters in dumps (rdb.h). They are written as a private module type, which Redis refuses. */
#ifndef ND_COMMANDS_RDB_BLOOM_H
#define ND_COMMANDS_RDB_BLOOM_H
#include "commands/bloom/bloom.h"
#include "commands/rdb/rdb.h"

/* Writes the filter of argv[key]. Ends early after bytes_max. */
void rdb_bloom_write(nd_cmd *c, uint32_t key, nd_reply *to, uint64_t bytes_max);
bool rdb_is_bloom(const uint8_t *p, uint64_t n);
/* Returns the size of the value at p, or -EBADMSG. */
int64_t rdb_bloom_measure(const uint8_t *p, uint64_t n);
/* Stores a validated value as the filter argv[key], replacing the key's value. */
void rdb_bloom_store(nd_cmd *c, uint32_t key, const uint8_t *p, uint64_t n);
#endif
