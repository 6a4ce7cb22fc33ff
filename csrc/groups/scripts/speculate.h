/* speculate.h: runs a script speculatively before anything is logged, and logs only its writes (its effects).
 *
 * A script is a transaction whose commands are discovered by running it. When the next append to the write-ahead log is
 * assembled and the script's groups have no writes in flight, the rows are exactly what the script would see after all
 * earlier commits. So the script runs then, on the real rows. The writes that changed something become the
 * transaction's commands, and the rows are rolled back before the append is sent (nd_store_savepoint, store.h). The log,
 * replicas and replays see ordinary commands. The reply waits for the commit.
 *
 * During the speculative run each write gets the timestamp, random seed and command index that the log will give it, so
 * the reply matches what is later applied. Reads see the same time.
 *
 * A script runs at the worker that leads its first key. A script that declares no keys starts where it arrives; if the
 * first key that it touches belongs to another worker, it stops and is sent there. If its keys belong to several
 * workers, or it writes to groups that commit independently, it runs on copies of the values (distributed.h). The run
 * is abandoned when it reaches a group that has a write in flight, or that a non-speculative transaction in the same
 * append writes. The script then waits for that group, as do later commands for it (txn/txn.h).
 *
 * A script whose last run changed nothing is first tried immediately, with the store set to refuse writes. If it again
 * changes nothing, it gets its reply like a read.
 *
 * An error that Redis would give too keeps the script's earlier writes. A refusal of this server's own, known by its
 * code or by nd_reply.refused, ends the script, even inside pcall, and rolls it back together with its transaction.
 * Above maxmemory, only a script's first write can be refused, so that job queues can drain.
 */
#ifndef ND_GROUPS_SCRIPTS_SPECULATE_H
#define ND_GROUPS_SCRIPTS_SPECULATE_H
#include "groups/groupset.h"
#include "groups/scripts/call.h"
#include "groups/scripts/history.h"
#include "lua/functions.h"
#include "lua/vm.h"

/* How a speculative run ended. Every value but SPECULATE_RAN means that the run was abandoned without changes. */
typedef enum speculate_end {
    SPECULATE_RAN,
    SPECULATE_WAITS,   /* the group of `vshard` has a write in flight */
    SPECULATE_LEAVES,  /* must run at the worker that owns `vshard` or leads its group */
    SPECULATE_APART,   /* the keys span workers or groups, so the script must run as a distributed one */
    SPECULATE_LOCKED,  /* a distributed transaction has locked `vshard` (txn/locks.h) */
    SPECULATE_CHANGES, /* the script tried to write during a read-only trial run */
    SPECULATE_FAILS    /* the store failed; see e->fatal */
} speculate_end;

struct txn;
struct txn_request;
struct txn_append;

typedef struct sealing { /* the base timestamp and random seed for the entries of the next WAL append */
    uint64_t stamp, seed;
    bool alone; /* no group is replicated, so a script may write to several groups */
} sealing;

typedef struct repeated_run { /* what makes the runs of an optimistic script alike (optimistic.h) */
    uint64_t seed;
    uint64_t time_us;        /* TIME of the first script; 0 until one needs it */
    uint32_t evals;          /* how many scripts of this run have begun */
    uint32_t operations_max; /* a merged pipeline goes no further than in its earlier runs */
} repeated_run;

typedef struct speculation { /* state of the script that this worker is running speculatively */
    bool declares_keys;      /* also set in MULTI; if false, the first key that the script uses decides where it runs */
    bool on;
    struct key_cache *key_cache; /* cached values that the script runs on (key_cache.h); NULL for the real rows */
    struct optimistic_script *optimistic; /* the script whose commands are sent as optimistic reads, or NULL */
    repeated_run *repeated;               /* set together with `optimistic` */
    bytes missing;                        /* a key that the script needs and another worker owns */
    bytes *wanted_list;                   /* in a dry run, receives the KEYS, SCAN or DBSIZE request to prefetch */
    struct scan_order *scans;             /* the lists that the running script has scanned (keyspace.c) */
    bool read_only_probe;                 /* this is a read-only trial run, so the store refuses writes */
    char abort_error[512];                /* the error that aborted the script, whose writes are discarded; or "" */
    bool failed;                          /* the script exceeded a limit, so its writes are discarded */
    const script_call *call;
    struct txn_append *append;
    uint8_t db; /* the script's current database, which SELECT may have changed */
    sealing now;
    speculate_end end;
    uint32_t vshard;
    uint64_t began_us; /* when the run began, to check leader leases; 0 if no group is replicated */
    group_set touched;
    uint32_t touched_n;
    uint32_t written_group; /* number of the group that the script wrote to, + 1; 0 before the first write */
    uint32_t depends_on;    /* the group whose log entry must commit before the reply is sent; ND_GROUPS_MAX if none */
    bytes effects;          /* the script's writes, encoded as in a log entry */
    uint32_t n;
    uint32_t new_entries; /* number of log entries, one per group, that this script adds to the WAL append */
    struct {
        uint32_t commands, place; /* by group: the script's write count; WAL append index + 1 of the entry it created */
    } by_group[ND_GROUPS_MAX];
    bool needs_space; /* some effect is refused when the disk is full */
    bool has_written; /* a write command has run, whether or not it changed anything */
    enum { UNIT_SCRIPT, UNIT_TRANSACTION, UNIT_COMMAND } unit; /* what the client sent */
    uint64_t time_us;                                          /* the latest result of TIME */
    bool has_time;                                             /* the running script has called TIME */
    uint32_t randomkey_calls;                                  /* how often the running script has called RANDOMKEY */
    uint32_t scan_calls;                                       /* how many prefetched steps of SCAN it has used */
    list called;           /* the ids of the commands that scripts have called, until speculate_update_commandstats */
    uint64_t slow_turn_us; /* e->now_us when a run was last abandoned for its large values */
    uint64_t suspended_ns; /* how long the running script has waited for reads (reconnaissance.h) */
    nd_reply answer;
} speculation;

typedef struct script_state { /* a worker's Lua interpreter and script state */
    nd_vm *vm;                /* created when the first script runs */
    nd_functions *functions;  /* NULL until this worker has loaded the function libraries */
    uint32_t cpu_ms;
    void (*keep_alive)(void *ctx); /* called regularly during a long script or command */
    void *keep_alive_ctx;
    uint64_t busy_turn_us;  /* e->now_us of the latest turn that reported long work (base/long_work.h) */
    uint64_t catch_up_us;   /* after a very long turn, no client times out before this time */
    uint64_t keep_alive_us; /* when keep_alive is due, if that turn is still running */
    speculation speculation;
    nd_arg *argv; /* reusable argument array for encoding a script call (call_encode) */
    uint32_t argv_cap;
    script_history histories[SCRIPT_HISTORIES];
} script_state;

static inline script_history *history_of(const nd_engine *e, const nd_script *script)
{
    return &e->script->histories[history_index(script)];
}

void script_init(nd_engine *e);
void script_free(nd_engine *e);
void script_state_free(script_state *s);
nd_vm *script_vm(nd_engine *e); /* returns NULL if there is no memory for an interpreter */

/* Runs a script, or a transaction with scripts, speculatively for the WAL append being assembled. On SPECULATE_RAN,
 * e->script->speculation has the reply in `answer`, the writes in `effects` and their count in `n`. Later runs for the
 * same append see the changed rows; after the last, the caller undoes them with nd_store_rollback(e->store, 0). */
speculate_end speculate_run_script(nd_engine *e, struct txn_append *a, const struct txn *t, const sealing *now);
/* Runs the script, or the transaction `ask` if `call` is NULL, on cached copies of the values. Leaves the reply and the
 * writes in e->script->speculation. Returns false if the run was aborted or exceeded a limit; the reply is then the
 * error. */
bool speculate_on_key_cache(nd_engine *e, const script_call *call, const struct txn_request *ask,
                            struct key_cache *key_cache, const dest *to);
/* Like speculate_on_key_cache, but with optimistic reads. Returns how the run ended. */
speculate_end speculate_optimistically(nd_engine *e, const script_call *call, const struct txn_request *ask,
                                       struct optimistic_script *optimistic, repeated_run *repeated, const dest *to);
/* Adds the commands in speculation.called to INFO commandstats. Call only for runs that are not repeated. */
void speculate_update_commandstats(nd_engine *e);
/* Records a null reply and no writes instead of running a transaction whose watched key has changed. */
void speculate_record_watch_failure(nd_engine *e, const dest *to);
/* Runs the script with writes blocked, if it is likely to be read-only. Returns SPECULATE_RAN if it changed nothing. */
speculate_end speculate_try_read_only_script(nd_engine *e, const script_call *call, const dest *to);
/* Runs a script with writes blocked, to find the worker that owns the first key it touches. If that is another worker,
 * returns SPECULATE_LEAVES, and e->script->speculation.vshard is the key's vShard. */
speculate_end speculate_find_first_key_owner(nd_engine *e, const script_call *call, const dest *to);

/* Checks that the script may access every group, for a command that covers all keys on a single node with one worker.
 * Returns ND_CALL_DONE, or the result that redis.call must give. */
nd_called speculate_access_all_groups(nd_engine *e, char error[ND_CALL_ERROR_BYTES]);
/* Whether a script's multi-key command is split into one command per key. `several` says that its keys are in different
 * vShards. DEL and UNLINK are always split, so that the log gets only the keys that existed: job queues delete several
 * optional keys for each job. */
bool speculate_splits_by_key(const nd_cmdrow *row, uint32_t argc, bool several);
/* Returns the time by which the running script judges expiry. */
int64_t speculate_now_ms(const nd_engine *e);
/* Adds a write on the vShard to the commands that will be logged for the running script. Used by key_cache.c. */
void speculate_record_write(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc);
/* Abandons the run after the current command, so that the script runs as a distributed one that needs this key. */
void speculate_restart_as_distributed(nd_engine *e, const nd_arg *key);
/* Aborts the script with this error reply and discards its writes, as when a command fails after some of its steps. */
void speculate_abort(nd_engine *e, const nd_arg *refusal);
/* Aborts the script because of a refusal of this server's own. The reply is `error`, and says what was rolled back. */
void speculate_abort_with_refusal(nd_engine *e, const char *error);
/* Runs one of the running script's commands that stays within one vShard or has no key. Used by transactions. */
void speculate_run_script_command(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv,
                                  uint32_t argc, nd_reply *reply);
#endif
