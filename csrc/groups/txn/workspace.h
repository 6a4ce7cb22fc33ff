/* workspace.h: a private scratch store in which a command runs on keys of several vShards.
 *
 * A log entry names one vShard for each command, and a replay may skip some vShards. So a command such as RENAME or
 * SINTERSTORE cannot be logged when its keys lie in different vShards. Instead it runs in three steps:
 *
 *   1. Borrow: each key's vShard sends the value (nd.copy), which is loaded into the workspace. A large collection is
 *      copied only in part (partial.h).
 *   2. Run: the command runs in the workspace, which no client, log, checkpoint or listener sees.
 *   3. Write back: each key that the command changed gets one RESTORE or UNLINK, for its own vShard. Only these are
 *      logged, and the command's keyspace events if any are enabled.
 *
 * The command table says which keys a command may change (nd_cmdrow_writes_key). The callers differ only in how
 * requests and writes travel: an optimistic read sends them to participants (txn/participants.h), a script on one
 * worker runs them itself (scripts/multikey.h), and all others keep the fetched values for later runs
 * (txn/key_cache.h).
 */
#ifndef ND_WORKSPACE_H
#define ND_WORKSPACE_H
#include "groups/txn/partial.h"

#define WORKSPACE_ERROR_BYTES 160

typedef struct workspace {
    nd_store *store;       /* NULL until workspace_open is called */
    uint32_t commands;     /* count of commands run here, which makes the names of new collection pages unique */
    int64_t now_ms;        /* the time by which commands judge expiry */
    const nd_reach *reach; /* callback for keys that a command reads without naming them; NULL forbids such reads */
    uint64_t seed;         /* advances with each command, so that a repeated run draws the same numbers */
    partials partials;
} workspace;

typedef struct borrowed_key {
    nd_arg name; /* the key's name; points into the command's arguments */
    uint16_t vshard;
    bool written; /* a command may write this key, which must then be written back */
    /* The value as loaded, in DUMP format; points into the vShard's reply. Empty if the key did not exist, NULL if
     * unknown. */
    nd_arg value;
    int64_t expire_ms;
    partial *partial; /* set by workspace_load_fetched_value if the value is copied only in part */
} borrowed_key;

typedef struct borrowed_keys {
    borrowed_key *v; /* array of n keys, to be freed by the caller */
    uint32_t n, cap;
} borrowed_keys;

/* Adds all keys of a command, including the target of MOVE, to the list of keys to fetch. */
void borrowed_add_command_keys(const nd_engine *e, borrowed_keys *keys, const nd_cmdrow *row, const nd_arg *argv,
                               uint32_t argc);
void borrowed_drop_duplicates(borrowed_keys *keys);

/* Creates the workspace's scratch store if there is none, and sets the time for key expiry. */
void workspace_open(nd_engine *e, workspace *w, int64_t now_ms);
void workspace_free(workspace *w);
/* Returns the worker's reusable scratch store, empty. Its partial copies read absent pages from this worker's rows.
 * Call workspace_release before returning to the event loop. */
workspace *workspace_acquire(nd_engine *e, int64_t now_ms);
void workspace_release(nd_engine *e, workspace *w);

/* Appends the command that fetches the key's value (nd.copy) to `reads`, encoded as in a log entry. */
void workspace_request_value(const nd_engine *e, const borrowed_key *key, bytes *reads);
/* Like workspace_request_value, with the given fetch command (nd.copy or nd.borrow) and its version argument. */
void workspace_request_value_with_command(const nd_engine *e, const nd_cmdrow *row, const nd_arg *key,
                                          const nd_arg *version, bytes *reads);
/* Stores the value from a reply to workspace_request_value in the workspace, replacing any earlier one. Returns NULL,
 * or an error for the client, which may point to `error`. */
const char *workspace_load_fetched_value(nd_engine *e, workspace *w, borrowed_key *key, const nd_arg *reply,
                                         char error[WORKSPACE_ERROR_BYTES]);
/* Runs a command on the values loaded into the workspace. Returns true if it changed any value. After a miss
 * (w->partials.command_missed), it returns false, and the reply is made up. */
bool workspace_run(nd_engine *e, workspace *w, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                   nd_reply *reply);
/* Like workspace_run, for a command whose keys will be written back. Appends its keyspace events to `events`, as
 * commands to be logged after these writes. */
bool workspace_run_recorded(nd_engine *e, workspace *w, const command *c, nd_reply *reply, bytes *events);
/* Appends the RESTORE or UNLINK that writes the key back, unless its value still equals key->value. Returns NULL or an
 * error, as workspace_load_fetched_value does. It also fails if the key's vShard would refuse that command; the caller must then not
 * commit any of the writes. */
const char *workspace_write_back(nd_engine *e, workspace *w, const borrowed_key *key, bytes *writes,
                                 char error[WORKSPACE_ERROR_BYTES]);
bool workspace_is_size_error(const char *error); /* whether a load or write-back failed on a size limit */
#endif
