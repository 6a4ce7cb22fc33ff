/* changes.h: reports changed keys to the features that track keys: WATCH, blocked commands, client-side caching and the
 * sidecar processes (search, SQL, vectors).
 *
 * Every write, expiry, flush and installed snapshot is reported here after its rows have changed, on leaders and
 * followers alike. A key may be reported without a change, but no change goes unreported. While nothing tracks keys, a
 * write costs one check of changes_are_tracked. A new kind of tracker must therefore be added there, and to key_changed
 * and vshard_changed.
 */
#ifndef ND_CHANGES_H
#define ND_CHANGES_H
#include "engine/engine.h"

typedef enum change {
    CHANGE_WRITTEN,   /* a command wrote or deleted the key */
    CHANGE_EXPIRED,   /* the key had expired, and its row was deleted */
    CHANGE_FLUSHED,   /* FLUSHALL or FLUSHDB dropped keys of a vShard without naming them */
    CHANGE_INSTALLED, /* a snapshot replaced the rows of a vShard */
} change;

bool changes_are_tracked(const nd_engine *e);
void key_changed(nd_engine *e, uint32_t vshard, const nd_arg *key, change how);
void vshard_changed(nd_engine *e, uint32_t vshard, change how);
/* The state of a command's keys before it runs. A write may leave some of its keys unchanged, such as SMOVE to a set
 * that already has the member, or DEL of a missing key. */
#define CHANGES_KEYS 16 /* at most this many keys are compared; further ones count as changed */
typedef struct unchanged {
    uint64_t count;              /* number of rows in the vShard */
    uint32_t n;                  /* entries in `rows`; 0 if the command writes at most one key, or no key is watched */
    uint64_t rows[CHANGES_KEYS]; /* hash of each key's row; 0 if the key does not exist */
} unchanged;

void changes_before_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                          int64_t now_ms, unchanged *before);
/* Reports the keys that a write has changed to WATCH, blocked clients and the other key trackers. `before` is the keys'
 * state that changes_before_write recorded before the write. */
void changes_report_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                          int64_t now_ms, const unchanged *before);
/* Reports to WATCH a write that stored what its keys already held, such as SET with the same value. */
void changes_report_equal_write(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
#endif
