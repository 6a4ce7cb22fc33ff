/* watch.h: WATCH: tracks whether watched keys have changed, at the worker that owns them.
 *
 * WATCH gives a key a version number, called its mark, which stays valid until a write changes the key. The key is then
 * forgotten. There is no state per client, so a disconnect needs no cleanup, but the table cannot tell which of the
 * unchanged keys are still watched. It keeps at least the WATCH_KEYS_KEPT that were watched last. The marks of others
 * may end: their transactions fail as if the keys had changed, and clients retry them.
 *
 * From apply level (log format version) 9 on, a key prefix can be watched in one vShard (key partition), through a
 * special key name that only sidecar processes may use:
 *
 *   "\0once\0", WATCH_PREFIX_MARK, 0, "{", a hash tag of the vShard, "}", prefix
 *
 * The prefix's mark becomes invalid when any key of that vShard that begins with the prefix is written, expires or is
 * flushed.
 */
#ifndef ND_GROUPS_WATCH_H
#define ND_GROUPS_WATCH_H
#include "base/nd.h"
#include "engine/engine.h"

#define WATCH_KEYS_KEPT 65536
#define WATCH_PREFIX_MARK 65
#define WATCH_PREFIX_BYTES 63 /* longer prefixes are truncated to this length */

typedef struct watch_entry {
    uint64_t key, mark; /* the key's hash (0 in a free entry), and its current WATCH version */
} watch_entry;

typedef struct watch_set {
    watch_entry *entries;
    uint32_t n, cap;
} watch_set;

typedef struct watch_table {
    watch_set recent, older;      /* a key is in at most one of them, and WATCH moves it to `recent` */
    uint32_t n;                   /* the entries of both */
    uint64_t last;                /* the newest WATCH version issued */
    uint64_t voided[ND_VSHARDS];  /* by vShard: WATCH versions of keys up to this value are invalid */
    uint64_t flushed[ND_VSHARDS]; /* by vShard: WATCH versions of prefixes up to this value are invalid */
    uint64_t prefix_lengths;      /* bit n is set if a prefix of length n may be watched */
} watch_table;

/* Initializes the table. `first`, the initial WATCH version, must be random, so that versions from other tables are not
 * valid in this one. */
void watch_init(watch_table *t, uint64_t first);
void watch_free(watch_table *t);
uint64_t watch_current_version(watch_table *t, uint32_t vshard, const nd_arg *key);
bool watch_is_unchanged(const watch_table *t, uint32_t vshard, const nd_arg *key, uint64_t mark);
void watch_on_key_change(watch_table *t, const nd_arg *key);
/* Invalidates the WATCH versions of all watched prefixes of the key. */
void watch_prefixes_changed(watch_table *t, uint32_t vshard, const nd_arg *key);
void watch_on_vshard_flush(watch_table *t, uint32_t vshard);   /* invalidates the vShard's watches on prefixes */
void watch_invalidate_vshard(watch_table *t, uint32_t vshard); /* invalidates all watches in the vShard */
/* Returns a number that changes with every write to the key, including those that WATCH ignores. */
uint64_t changes_key_version(nd_engine *e, uint32_t vshard, const nd_arg *key);
void record_unreported_write(nd_engine *e, const nd_arg *key);
#endif
