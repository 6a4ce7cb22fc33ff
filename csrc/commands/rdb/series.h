/* series.h: time series in dumps (rdb.h): as a value of a module of our own, which Redis refuses.
 *
 * A dump has no rules, except the one that nd.borrow makes for a workspace. */
#ifndef ND_COMMANDS_RDB_SERIES_H
#define ND_COMMANDS_RDB_SERIES_H
#include "commands/rdb/rdb.h"
#include "commands/series/series.h"

/* Writes the series. Stops early beyond bytes_max. */
void rdb_series_write(nd_reply *to, series *s, bool with_rules, uint64_t bytes_max);
bool rdb_is_series(const uint8_t *p, uint64_t n);
/* Returns the size of the value at p, or -EBADMSG. */
int64_t rdb_series_measure(const uint8_t *p, uint64_t n, bool with_rules);
/* Stores a validated value as the series argv[key], replacing the key's value. */
void rdb_series_store(nd_cmd *c, uint32_t key, const uint8_t *p, uint64_t n);
#endif
