/* stream.h: streams as Redis writes them into its dumps (rdb.h): packed nodes of entries, then metadata, groups and
 * consumers. */
#ifndef ND_COMMANDS_RDB_STREAM_H
#define ND_COMMANDS_RDB_STREAM_H
#include "commands/rdb/rdb.h"
#include "commands/stream/group.h"

#define RDB_STREAM 15   /* since Redis 5 */
#define RDB_STREAM_2 19 /* Redis 7.0: adds the counters of added and read entries */
#define RDB_STREAM_3 21 /* Redis 7.2: adds consumers' active times */
#define RDB_STREAM_4 26 /* Redis 8.6: adds idempotent producers */
#define RDB_STREAM_5 27 /* adds entries released by XNACK */

/* Callbacks for a stream's parts, in this order. Their arguments are valid during the call. If the entry callback
 * returns false, the value counts as malformed. */
typedef struct rdb_stream_visitor {
    void *ctx;
    bool (*entry)(void *ctx, stream_id id, const nd_arg *pairs, uint32_t fields);
    void (*figures)(void *ctx, const stream_meta *m);
    void (*group)(void *ctx, const nd_arg *name, const group_state *g);
    /* A consumer of the last group; a NULL name precedes released entries. */
    void (*consumer)(void *ctx, const nd_arg *name, const consumer_state *who);
    /* A pending entry of the last consumer, or a released one. */
    void (*pending)(void *ctx, stream_id id, const pending_state *p);
} rdb_stream_visitor;

/* Returns the size of the value at p, or -EBADMSG, which voids the callbacks so far. A NULL visitor only validates. */
int64_t rdb_stream_read(uint32_t type, const uint8_t *p, uint64_t n, const rdb_stream_visitor *visitor);
/* Validates the value like rdb_stream_read, and sets *large if it is too large for RESTORE. Refuses released entries
 * below apply level 8. */
int64_t rdb_stream_measure(const nd_cmd *c, uint32_t type, const uint8_t *p, uint64_t n, bool *large);
/* Stores a validated value as the stream argv[key], replacing the key's value. */
void rdb_stream_store(nd_cmd *c, uint32_t key, uint32_t type, const uint8_t *p, uint64_t n);
/* Writes the type and the value, in the oldest form that has room for its released entries and, if `exact`, for its
 * consumers' active times. Stops early beyond bytes_max. */
void rdb_stream_write(nd_reply *to, stream *s, bool exact, uint64_t bytes_max);
/* Converts a stream for nd_rdb_to_commands, and returns the number of commands. A temporary group creates an empty
 * stream. */
int64_t rdb_stream_commands(uint32_t type, const uint8_t *p, uint64_t n, const nd_arg *key, nd_reply *out);
#endif
