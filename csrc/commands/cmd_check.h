/* cmd_check.h: the walk of `nodedb-node check` over one vShard, and the commands that repair what it finds.
 *
 * The walk reads this replica's rows, whoever leads the group. It covers the collections of clients, then the node's own: the index
 * of series and their outbox. store/check.h says what is checked in each. It also finds malformed keys (base/database.h),
 * and compares the index of expiry times with the rows.
 */
#ifndef ND_CMD_CHECK_H
#define ND_CMD_CHECK_H
#include "commands/cmd.h"
#include "store/check.h"

/* cffi:begin */
#define ND_CHECK_KEYS 0   /* parts of a vShard, in the order of the walk */
#define ND_CHECK_INDEX 1  /* the label index of time series */
#define ND_CHECK_OUTBOX 2 /* compaction updates that wait to be sent to other vShards */
#define ND_CHECK_EXPIRY 3 /* the store's index of expiry times, which is no collection: store/expiry.h */
#define ND_CHECK_DONE 4

/* Where a walk continues; all zero at the beginning of a vShard. */
typedef struct nd_check_cursor {
    uint32_t part;
    uint64_t rows;  /* the store's cursor before the current batch of rows */
    uint64_t key;   /* hash of the next key in that batch; 0 = the first */
    uint64_t pages; /* the cursor within that key */
} nd_check_cursor;

/* Damage in one collection. `key` is set for ND_CHECK_KEYS, and its first `prefix` bytes name the database. */
typedef struct nd_finding {
    uint32_t damage, part, db, prefix, key_len;
    uint8_t key[65535];
} nd_finding;

/* Checks a bounded amount and advances the cursor. Returns 1 with *out if it found damage, else 0, or -errno. One collection may
 * be reported more than once. */
int nd_check_step(nd_store *s, uint32_t vshard, nd_check_cursor *at, nd_finding *out);
/* Does what nd.repair or nd.purge does, for a store that no worker has open. Returns the damage that remains, or -errno. */
int nd_check_repair(nd_store *s, uint32_t vshard, uint32_t part, const uint8_t *key, uint32_t key_len, uint64_t stamp);
/* cffi:end */

/* nd.resume changes no row: the engine ends the halt of the group when it applies it (groups/rows/damage.h). */
void cmd_nd_resume(nd_cmd *c);
#endif
