/* txn.h: transactions within one worker: commands that run atomically and in isolation.
 *
 * MULTI … EXEC is a transaction, and so is a single command whose keys are in several vShards (MSET, DEL, MGET …). Each
 * command either stays within one vShard or is split by key, so the log can carry each group's part as its own entry,
 * and a replay can apply the parts in any order. A read-only transaction runs immediately. A transaction that writes
 * goes first in the next append to the write-ahead log; when that append commits, the commands run in order and the
 * reply is built.
 *
 * Atomicity: while none of this worker's groups is replicated, all parts are in one append, which reaches the disk
 * entirely or not at all and commits by doing so. Replicated groups commit independently, so a transaction over several
 * of them takes locks (coordinator.h). Until all nodes support that, it may write to only one group.
 *
 * Watched keys: the transaction sees the applied state at the time the append is assembled. The groups of its watched
 * keys have no writes in flight, and only other transactions precede it. If one of them may write a watched key,
 * the transaction waits for a later append.
 *
 * Progress: while a transaction waits for a group, later transactions that need the group queue behind it, and so do
 * the group's other writes (txns_block_group). So the writes in flight drain, and no new ones start. If the group gets
 * an entry in the append anyway, its other writes go along. Other groups are unaffected.
 *
 * A transaction that has waited for a vShard's lock goes before the next lock, which stays out of the log until then.
 * One that finds a lock in its way again and again, as it needs several busy vShards, becomes a distributed
 * transaction, and so gets a place in the order of the locks.
 *
 * If the group's leader is on another node and the client cannot be redirected, the whole transaction is forwarded
 * (forward.h).
 */
#ifndef ND_GROUPS_TXN_TXN_H
#define ND_GROUPS_TXN_TXN_H
#include "groups/groupset.h"
#include "groups/requests/encoding.h"
#include "groups/txn/key_sets.h"

typedef struct lock_waits { /* how long a transaction or script has been waiting for locks */
    uint32_t n;             /* how many times it was queued behind a lock */
    uint32_t vshard;        /* the vShard of the last such lock */
} lock_waits;

typedef struct txn {
    struct txn *next;
    dest to;
    txn_request ask; /* the request; its buffers are allocated directly after this struct */
    size_t size;     /* size of its commands in the log, in bytes; an estimate for scripts */
    uint32_t group;
    uint32_t locked; /* a vShard whose lock the transaction must wait for, or ND_VSHARD_NONE */
    uint32_t away;   /* a vShard to whose leader the transaction must be forwarded, or ND_VSHARD_NONE */
    lock_waits waits;
    uint32_t start_ms; /* start of its deadline in the queue (clients/progress.h) */
    bool writes, needs_space;
    bool wide;        /* the transaction writes to more than one group */
    bool keyed;       /* the transaction has at least one key, so `groups` is not empty */
    group_set groups; /* the groups of all its keys, including watched keys */
    /* The remaining fields are for transactions that run speculatively before they are logged, which sets `tried`:
     * scripts, transactions with scripts, and element moves between vShards (scripts/on_rows.h). */
    struct script_call *call; /* the script to run; NULL if the commands are in `ask` */
    bool tried;
    bytes effects, answer; /* the speculative run's writes, encoded like txn_request.commands, and its reply */
} txn;

typedef struct txn_append { /* tracks the transactions added to the WAL append being assembled */
    txn *last;              /* the transaction added last; if no group is replicated, all form one list */
    uint32_t n;
    size_t bytes; /* total size of the commands of the added transactions */
    write_set written;
    group_set plain; /* groups of the append's non-script transactions, whose writes scripts cannot see yet */
} txn_append;

typedef struct txn_state {  /* a worker's state for its local transactions */
    txn *first, *last;      /* queue of transactions waiting for the next WAL append */
    group_set held;         /* groups that a waiting transaction needs; their other writes queue behind it */
    bool left;              /* scripts were left queued for lack of time, so the next WAL append is due at once */
    lock_waits resumed;     /* the lock waits of the request that is leaving a lock's queue; zero at other times */
    bool leased;            /* the running transaction has checked the leader leases of all its groups */
    nd_reply part;          /* buffer for one key's reply when a command such as MGET runs key by key */
    char text[MOVED_BYTES]; /* scratch space for a MOVED error */
} txn_state;

/* Judges the watched key at offset *at by the applied state, and advances *at. Returns 0 if the key has changed or
 * expired, and otherwise the time at which it will expire, or INT64_MAX. */
int64_t watched_key_valid_until(nd_engine *e, const txn_request *ask, size_t *at, int64_t now_ms);
/* Returns true if no watched key has changed or expired, judging by the applied state. */
bool watches_are_unchanged(nd_engine *e, const txn_request *ask, int64_t now_ms);
/* Runs the transaction's commands or, for a distributed transaction, merges the participants' results (coordinator.h).
 * Leaves the complete reply in e->reply. */
void txn_run_commands(nd_engine *e, const txn_request *ask, const dest *to);
/* Runs the transaction's commands with txn_run_commands, and sends the reply to the client. Used by txn.c. */
void txn_run(nd_engine *e, const txn_request *ask, const dest *to);
/* Applies the writes that a speculative run recorded, and then sends the reply that the run produced. */
void txn_run_effects(nd_engine *e, txn *t);
txn_request
txn_commands_to_log(const txn *t); /* returns the commands to log: after a speculative run, only its writes */

void txn_init(nd_engine *e);
void txn_free(nd_engine *e);             /* call before batches_free, as it also frees the transactions in flight */
void txns_report_progress(nd_engine *e); /* for the queued transactions */
/* Starts a transaction. Its reply goes to `to`, either at once or after the commit. */
void txn_submit(nd_engine *e, const txn_request *ask, const dest *to);

/* Starts a script. A script that is probably read-only is tried at once; others wait for the next WAL append. */
void txn_submit_script(nd_engine *e, const struct script_call *call, const dest *to);
typedef void part_runner(nd_engine *e, const command *c, nd_reply *reply);
/* Runs one command of a transaction or script by `run_part`: key by key if it is split across vShards, else whole. */
void txn_run_command(nd_engine *e, const command *c, part_runner *run_part, nd_reply *reply);

#endif
