/* changes.h: reports changed keys to everything that tracks them: WATCH, blocked commands, client-side caching and sidecars.
 *
 * Every write, expiry, flush and installed snapshot is reported here after its rows have changed, on leaders and
 * followers alike. A key may be reported without a change, but no change goes unreported. While nothing tracks keys, a
 * write costs one check of changes_followed. A new kind of tracker must therefore be added there, and to the two
 * functions that report.
 */
#ifndef ND_CHANGES_H
#define ND_CHANGES_H
#include "clients/conn.h"

typedef enum change {
    CHANGE_WRITTEN,   /* a command wrote or deleted it */
    CHANGE_EXPIRED,   /* its time had passed, and the row is gone */
    CHANGE_FLUSHED,   /* of a vShard: keys were dropped unnamed, by FLUSHALL or FLUSHDB */
    CHANGE_INSTALLED, /* of a vShard: a snapshot has taken the place of its rows */
} change;

bool changes_followed(const nd_engine *e);
void key_changed(nd_engine *e, uint32_t vshard, const nd_arg *key, change how);
void vshard_changed(nd_engine *e, uint32_t vshard, change how);
/* Keys as they were before a write. A command may leave some of its keys as they were: SMOVE to a set that has the member, DEL of a
 * key that is not there. */
#define CHANGES_KEYS 16 /* that are looked at; those behind them count as changed */
typedef struct unchanged {
    uint64_t count;              /* rows of the vShard */
    uint32_t n;                  /* keys below; 0: the command writes one at most, or nobody watches any */
    uint64_t rows[CHANGES_KEYS]; /* hashes; 0 = there is none */
} unchanged;

void changes_look(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                  int64_t now_ms, unchanged *before);
/* Tell what a write has changed in the vShard. */
void changes_of_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                      int64_t now_ms, const unchanged *before);
#endif
