/* run_state.h: the state of the running script, which the shared code and the modes both use (run.h). */
#ifndef ND_GROUPS_SCRIPTS_RUN_STATE_H
#define ND_GROUPS_SCRIPTS_RUN_STATE_H
#include "engine/engine.h"
#include "groups/requests/encoding.h"
#include "groups/scripts/call.h"

/* How a speculative run ended. Every value but SPECULATE_RAN means that the run was abandoned without changes. */
typedef enum speculate_end {
    SPECULATE_RAN,
    SPECULATE_WAITS,   /* a group has a write in flight, or an optimistic read has no reply yet */
    SPECULATE_LEAVES,  /* must run at the worker that owns its first key or leads its group */
    SPECULATE_APART,   /* the keys span workers or groups, so the script must run as a distributed one */
    SPECULATE_LOCKED,  /* a distributed transaction has locked one of its keys */
    SPECULATE_CHANGES, /* the script needs more than a mode without `may_write` offers */
    SPECULATE_FAILS    /* the store failed; see e->fatal */
} speculate_end;

/* One way to run a script. Each mode's file has a constant of this type. */
typedef struct script_mode {
    uint64_t (*begin_script)(nd_engine *e);   /* returns the seed of math.random */
    uint64_t (*choose_time_us)(nd_engine *e); /* at a script's first TIME */
    /* These run a redis.call that may have keys; a command of the transaction around the scripts; and KEYS, SCAN, DBSIZE
     * or RANDOMKEY. `error` is for ND_CALL_REFUSED. */
    nd_called (*run_call)(nd_engine *e, const command *c, nd_reply *reply, char error[ND_CALL_ERROR_BYTES]);
    nd_called (*run_queued)(nd_engine *e, const command *c, nd_reply *reply, char error[ND_CALL_ERROR_BYTES]);
    nd_called (*list_keys)(nd_engine *e, const command *c, nd_reply *reply, char error[ND_CALL_ERROR_BYTES]);
    /* Runs the part of a command that stays within one vShard, or has no key. */
    void (*run_part)(nd_engine *e, const command *c, nd_reply *reply);
    bool (*is_final)(const nd_engine *e); /* whether a complete run will not be repeated, as far as is known */
    bool may_write;
    bool may_suspend; /* the worker serves others meanwhile, so MONITOR and the costs of commands leave the run out */
    bool loads_its_vshard; /* its time counts for the vShard of its first key */
} script_mode;

typedef struct run_setup { /* what a mode gives to script_run_in_mode */
    const script_mode *mode;
    void *state;             /* the mode's own */
    const script_call *call; /* the script, or NULL to run `ask` */
    const txn_request *ask;
    const dest *to;
    int64_t now_ms;           /* the time by which the run judges expiry */
    nd_store *store;          /* the store that it changes; set if and only if the mode may write */
    uint32_t *operations_max; /* keeps a merged pipeline from going further than in its earlier runs; may be NULL */
    bool lacks_space;         /* the disk is full, and the log would not refuse the run's writes */
    bool commands_fail_alone; /* a refusal of this server's own does not roll the transaction back */
} run_setup;

typedef struct script_run { /* the worker keeps one, with its buffers, for all runs */
    run_setup setup;        /* zero between runs */
    enum { UNIT_SCRIPT, UNIT_TRANSACTION, UNIT_COMMAND } unit; /* what the client sent */
    bool has_written; /* a write command has run, whether or not it changed anything */

    /* The results, which stay until the next run: */
    speculate_end end;
    nd_reply answer;
    bytes effects;         /* the writes, encoded as in a log entry */
    bytes missing;         /* with SPECULATE_APART: a key that the script needs */
    bool needs_space;      /* some effect is refused when the disk is full */
    bool failed;           /* a script exceeded a limit, so the writes must be discarded */
    char abort_error[512]; /* the error that aborted the run, whose writes must be discarded; or "" */
    list called;           /* the ids of the commands that scripts have called, until speculate_update_commandstats */

    /* These fields belong to the current script. A transaction may have several. */
    const script_call *call;
    uint8_t db;               /* SELECT may have changed it */
    uint64_t time_us;         /* its TIME, or 0 */
    struct scan_order *scans; /* the lists that it has scanned (keyspace.c) */
    bytes written_keys;       /* the keys that it has written, if it lists keys (keyspace.c) */
    bool follows_write;       /* its transaction has written before it */
    uint32_t last_declared;   /* where the last search among its declared keys ended */
    uint32_t randomkey_calls;
    uint32_t scan_calls; /* how many prefetched steps of SCAN it has used */
    uint64_t suspended_ns;
} script_run;

static inline bool script_run_is_discarded(const script_run *t) { return t->failed || t->abort_error[0]; }

/* Ends the run after the current command. Returns ND_CALL_ENDS. */
nd_called speculate_stop(nd_engine *e, speculate_end why);
nd_called speculate_refuse_call(char error[ND_CALL_ERROR_BYTES], const char *text); /* returns ND_CALL_REFUSED */
/* Aborts the script with this error reply and discards its writes, as when a command fails after some of its steps. */
void speculate_abort(nd_engine *e, const nd_arg *refusal);
/* Aborts the script because of a refusal of this server's own. The reply is `error`, and says what was rolled back. */
void speculate_abort_with_refusal(nd_engine *e, const char *error);
/* Aborts the run if a command was refused for a reason that Redis does not have. The command's result is `error` if
 * `done` is ND_CALL_REFUSED, and otherwise the part of `reply` from `begun` on. */
void speculate_abort_if_refused(nd_engine *e, nd_called done, const char *error, const nd_reply *reply, size_t begun);

/* These apply maxmemory to a redis.call, and to a transaction's command. The command may run after ND_CALL_DONE. */
nd_called speculate_admit_call(nd_engine *e, const nd_cmdrow *row, char error[ND_CALL_ERROR_BYTES]);
nd_called speculate_admit_queued(nd_engine *e, const nd_cmdrow *row);

/* Whether a script's multi-key command is split into one command per key. `several` says that its keys are in different
 * vShards. DEL and UNLINK are always split, so that the log gets only the keys that existed: job queues delete several
 * optional keys for each job. */
bool speculate_splits_by_key(const nd_cmdrow *row, uint32_t argc, bool several);
/* Runs a command by the mode's run_part. `vshard` is ND_VSHARD_NONE if the command has no key, or runs key by key. */
void speculate_run_parts(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                         nd_reply *reply);
void speculate_run_as_read(nd_engine *e, const command *c,
                           nd_reply *reply); /* on this worker's rows, at its own time */
/* Calls `run_steps` with an empty reply, which each step of a command on several vShards overwrites, and appends the result. */
nd_called speculate_run_with_own_reply(nd_engine *e, const command *c,
                                       nd_called (*run_steps)(nd_engine *e, const command *c, nd_reply *reply),
                                       nd_reply *reply);
void speculate_record_write(nd_engine *e, const command *c); /* adds it to the effects */

/* Returns a new script's TIME, which is later than that of every earlier script on this node, unless the clock was set
 * back. The clock only supplies the microseconds within the millisecond `now_ms`. */
uint64_t speculate_next_time_us(nd_engine *e, int64_t now_ms);
/* Returns the TIME of the n-th script, from 1, of a run that may be repeated. *first_us is 0 until a run has needed it,
 * and then gives every run the same times, so that they need the same keys and pages. */
uint64_t speculate_repeatable_time_us(nd_engine *e, int64_t now_ms, uint64_t *first_us, uint32_t n);
#endif
