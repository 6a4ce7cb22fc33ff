/* route.h: chooses how a transaction or script runs whose keys span workers or groups. The choice is pure.
 *
 * docs/internals/write-path.md has the same table, and the routes of all other requests.
 */
#ifndef ND_GROUPS_COORDINATOR_ROUTE_H
#define ND_GROUPS_COORDINATOR_ROUTE_H
#include "engine/engine.h"
#include "groups/requests/encoding.h"

/* A request takes the first route whose condition holds. */
typedef enum route_kind {
    /* Another node sent it to a coordinator, or sent a write to a leader, that has been replaced. */
    ROUTE_RETURN,
    /* It has only reads and scripts that are expected to only read, no `WATCH`, and has not failed without locks. */
    ROUTE_OPTIMISTIC_SCRIPT,
    /* It only reads keys that it names, has no `WATCH`, and has not failed without locks. */
    ROUTE_OPTIMISTIC_READ,
    /* It is another node's write that was sent to its keys' leader. */
    ROUTE_RETURN_FOR_COORDINATOR,
    /* This worker is not the coordinator. */
    ROUTE_TO_COORDINATOR,
    /* It has a script, reads keys that it does not name, or has a command that needs several vShards at once, other
     * than a lone element move. */
    ROUTE_SCRIPT_BATCH,
    /* Each command divides by vShard, or it is one move between lists or sets. */
    ROUTE_COMMAND_BATCH,
    /* It is anything else: a backup's or mirror's commands, or a rule between time series. */
    ROUTE_UNBATCHED,
} route_kind;

typedef struct txn_shape { /* what a request's commands need */
    bool writes;           /* a script counts as a write */
    bool watches;
    bool may_only_read; /* it has only reads and scripts, at least one, that no command of the client can overtake */
    bool needs_copies;  /* it has a script, or reads unnamed keys of other vShards */
    bool borrows;       /* a command needs several vShards at once, and is not a lone element move */
    bool may_use_unnamed_keys;
    bool forbids_copies; /* it has ONCE or FLUSHALL, so participants_assign_commands refuses it if it borrows */
    bool can_be_batched;
    bool moves_or_publishes; /* the coordinator must see the commands, to compute writes or to keep messages in order */
} txn_shape;

typedef enum route_sender {
    SENT_BY_THIS_NODE,
    SENT_TO_LEADER,        /* by another node, to this worker as the leader of its keys */
    SENT_TO_FORMER_LEADER, /* likewise, but this worker no longer leads that group */
    SENT_TO_COORDINATOR    /* by another node, which takes this worker for the leader of group 0 */
} route_sender;

typedef struct route_context {
    route_sender sender;
    bool is_coordinator;
    bool needs_locks;   /* an attempt without locks has failed */
    bool expects_reads; /* the histories of its scripts allow such an attempt (scripts/history.h) */
} route_context;

txn_shape txn_shape_of(nd_engine *e, const txn_request *ask, bool writes);
/* Whether the request runs as scripts do if it takes locks: on copies of its keys, at the coordinator. */
bool txn_runs_on_copies(const txn_shape *shape, bool needs_locks);
bool txn_sender_may_divide(const txn_shape *shape); /* whether the request may come as shares (txn/shares.h) */
route_kind txn_route(const txn_shape *shape, const route_context *at);
#endif
