/* key_cache.h: the coordinator's cache of keys' values, on which distributed scripts (distributed.h) run.
 *
 * A script's commands run on copies of the values, in a scratch store (workspace.h). For a write on one vShard, the log
 * gets the same command with the same time, which changes the real value exactly as it changed the copy. A command that
 * needs several vShards at once, or chooses at random, cannot be replayed, so the keys that it changed are written back
 * whole, unless it has another form for the log (multikey.h, replay.h).
 *
 * A copy outlives its script. Each vShard has a version that counts the writes which copies do not reflect
 * (txn/locks.h). A copy with the current version is still valid, and its value is not sent again. This does not
 * hold for the partial copy of a large value (txn/partial.h), which each transaction loads anew.
 *
 * If a script touches a key that is not locked or has no copy, the key is recorded and the script continues with
 * what the cache has. That run only serves to discover the keys that the script needs.
 */
#ifndef ND_GROUPS_SCRIPTS_KEY_CACHE_H
#define ND_GROUPS_SCRIPTS_KEY_CACHE_H
#include "groups/rows/key_sets.h"
#include "groups/txn/workspace.h"

typedef struct key_copy {
    nd_arg name; /* the key's name, allocated and freed by the cache */
    uint16_t vshard;
    bool logs_value;         /* log the key's final value instead of the commands that changed it */
    uint32_t run;            /* number of the last script run (key_cache.runs) that needed this key */
    uint64_t version;        /* the vShard's version when the copy was valid; 0 if there is no complete copy */
    uint64_t loaded_version; /* the vShard's version when the copy, complete or partial, was loaded */
    partial *partial;        /* the partial copy that was loaded under this name, or NULL */
    uint32_t script;         /* the value of key_cache.scripts when `logs_value` was set */
} key_copy;

typedef struct key_cache {
    workspace workspace;
    nd_reach reach;
    key_copy *v;
    uint32_t n, cap;
    uint32_t *buckets, buckets_cap; /* hash table by key name: index into v, + 1 */
    uint32_t runs;
    borrowed_keys command_keys; /* the keys of the command being executed */
    /* State of the current run of scripts, from key_cache_begin_script_run to key_cache_end_script_run: */
    list *keys;                /* the keys that the running scripts need, as indexes into v */
    bool dry_run;              /* this is a dry run to predict keys: it has no locks and accepts stale copies */
    uint32_t calls_after_miss; /* commands run since the scripts first used an uncached key; 0 if they have not */
    uint32_t failing_effects;  /* logged writes that changed a value but replied with an error, as replay will too */
    uint32_t scripts, evals;   /* how many scripts or transactions, and how many runs of the interpreter, have begun */
    uint64_t time_us;          /* TIME of the first of the `evals`, each 1 µs apart; 0 until one needs it */
    uint32_t calls_after_miss_max; /* ends a loop on made-up replies */
    write_set written;             /* the keys that the scripts so far may have written */
    vshard_bits vshards;           /* the vShards that the running script has used */
    uint32_t operations_max; /* a merged pipeline goes no further than in its earlier runs, whose keys are known */
} key_cache;

void key_cache_free(key_cache *cs);
/* Whether the cache exceeds its limits. If so, call key_cache_free once no script needs it. */
bool key_cache_is_large(const key_cache *cs);

/* Begins a run of scripts that need `keys`. Any other key that they touch is added to that list. `holder` is the
 * count of the transaction number under which the keys are locked, or 0 for a dry run. */
void key_cache_begin_script_run(nd_engine *e, key_cache *cs, list *keys, uint64_t holder, int64_t now_ms);
/* Undoes the latest script. `mark` is the scratch store's savepoint from before it. */
void key_cache_undo_script(nd_engine *e, key_cache *cs, size_t mark);
key_copy *key_cache_require_key(key_cache *cs, const nd_arg *name); /* the result is valid until the next call */
key_copy *key_cache_find_or_add(key_cache *cs, const nd_arg *name); /* likewise, but the run does not need the key */
void key_cache_end_script_run(nd_engine *e, key_cache *cs,
                              bool keep_changes); /* undoes the scripts' changes unless `keep_changes` */

/* key_cache_encode_fetch appends the read that fetches the key from its vShard, encoded as in a log entry.
 * key_cache_load_reply loads the reply into the cache, whose workspace must be open, and returns NULL or an error. */
void key_cache_encode_fetch(const nd_engine *e, const key_copy *c, bytes *reads);
const char *key_cache_load_reply(nd_engine *e, key_cache *cs, key_copy *c, uint64_t holder, uint64_t version,
                                 const nd_arg *answer, char error[WORKSPACE_ERROR_BYTES]);

/* Appends the command that sets the real key to its cached value. Returns NULL, or an error for the client. */
const char *key_cache_write_back(nd_engine *e, key_cache *cs, const key_copy *c, bytes *writes,
                                 char error[WORKSPACE_ERROR_BYTES]);
#endif
