/* execute.h: runs a transaction's commands on the rows, and builds the client's reply. local/txn.h schedules them. */
#ifndef ND_GROUPS_TXN_EXECUTE_H
#define ND_GROUPS_TXN_EXECUTE_H
#include "engine/engine.h"
#include "groups/requests/groupset.h"
#include "groups/queues/lock_table.h"
#include "groups/requests/encoding.h"

typedef struct txn {
    struct txn *next;
    dest to;
    txn_request ask; /* the request; its buffers are allocated directly after this struct */
    size_t size;     /* size of its commands in the log, in bytes; an estimate for scripts */
    uint32_t group;
    uint32_t locked; /* a vShard whose lock the transaction must wait for, or ND_VSHARD_NONE */
    uint32_t away;   /* a vShard to whose leader the transaction must be forwarded, or ND_VSHARD_NONE */
    lock_waits waits;
    uint32_t any_flags, all_flags; /* the ND_CMD_* that some of its commands have, and that all have */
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
    uint32_t n;
    size_t bytes; /* total size of the commands of the added transactions */
    write_set written;
    group_set plain; /* groups of the append's non-script transactions, whose writes scripts cannot see yet */
} txn_append;

typedef struct txn_state {  /* a worker's state for its local transactions */
    txn *first, *last;      /* queue of transactions waiting for the next WAL append */
    group_set held;         /* groups that a waiting transaction needs; their other writes queue behind it */
    bool left;              /* scripts were left queued for lack of time, so the next WAL append is due at once */
    bool leased;            /* the running transaction has checked the leader leases of all its groups */
    nd_reply part;          /* buffer for one key's reply when a command such as MGET runs key by key */
    char text[MOVED_BYTES]; /* scratch space for a MOVED error */
} txn_state;

/* Whether a transaction's command on one vShard goes into the log. A read does if the replicas keep a receipt. */
static inline bool txn_logs_command(const dest *to, const command *c)
{
    return (c->row->flags & ND_CMD_WRITE) || (to->tag && c->row->fn && !(c->row->flags & ND_CMD_PUBSUB));
}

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
/* Answers the first commands of a connection's run, as far as they change nothing (vshard/noop_writes.h). Returns false
 * unless the first is such a write. Its client sends the others again. */
bool txn_answer_run_without_log(nd_engine *e, const txn_request *ask, const dest *to);
/* Applies the writes that a speculative run recorded, and then sends the reply that the run produced. */
void txn_run_effects(nd_engine *e, txn *t);
txn_request
txn_commands_to_log(const txn *t); /* returns the commands to log: after a speculative run, only its writes */

typedef void part_runner(nd_engine *e, const command *c, nd_reply *reply);
/* Runs one command of a transaction or script by `run_part`: key by key if it is split across vShards, else whole. */
void txn_run_command(nd_engine *e, const command *c, part_runner *run_part, nd_reply *reply);
#endif
