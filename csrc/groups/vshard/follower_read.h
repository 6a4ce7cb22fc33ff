/* follower_read.h: reads served by a follower, for clients that accept bounded staleness (READONLY).
 *
 * The follower asks the leader for its applied index (nd.closed). Once the follower has applied that index, its replica
 * is complete up to the time of the request, the closed timestamp (raft/closed.h). One request covers all groups of
 * that leader, and requests are sent only while such clients read. A read goes to the leader if the replica is too old,
 * or if a transaction has locked the vShard, whose writes may not have arrived yet. A connection reads its own writes:
 * it accepts no state from before the reply to its last write.
 */
#ifndef ND_FOLLOWER_READ_H
#define ND_FOLLOWER_READ_H
#include "clients/conn.h"
#include "engine/group.h"
#include "engine/remotes.h"
#include "groups/requests/request.h"
#include "raft/closed.h"

/* cffi:begin */
/* Sets the maximum staleness of the connection's reads; 0 disables follower reads. Returns 1, or 0 if the connection is
 * gone. */
int nd_engine_set_conn_staleness(nd_engine *e, uint32_t conn, uint32_t gen, uint32_t ms);
/* Stops or resumes follower reads on the group, as the state of its replica demands. */
void nd_engine_suspend_follower_reads(nd_engine *e, uint32_t group, bool suspended);

#define ND_REPLICAS_CURRENT 0
#define ND_REPLICAS_BEHIND 1 /* a leader's reply or its entries are awaited */
#define ND_REPLICAS_ASKING 2 /* likewise, and the next turn sends a request */
#define ND_REPLICAS_UNUSABLE 3
/* Checks whether this worker has every write to these vShards (1024 bits) that was acknowledged before since_us, and
 * asks their leaders if necessary. With since_us = 0, only a leader has. Returns ND_REPLICAS_*. */
int nd_engine_check_replicas(nd_engine *e, const uint8_t vshards[128], uint64_t since_us);
void nd_engine_set_replicas_eventfd(nd_engine *e, int fd); /* it is signalled when those leaders reply */
/* cffi:end */

typedef struct follower_read_request { /* the latest request for a leader's applied indexes (nd.closed) */
    uint64_t asked_us;
    uint64_t query_us; /* the `since_us` of the query that caused it, or 0 */
    uint16_t number;
    bool open, signals; /* signals: a query waits for the reply */
} follower_read_request;

typedef struct follower_reads { /* one per worker */
    nd_closed *closed;          /* by group: the time up to which the replica is known to be complete */
    bool *clears;               /* by group: the replica's rows are being deleted, so it serves no reads */
    follower_read_request asks[REMOTES_MAX];
    uint32_t readers; /* number of connections that accept stale reads */
    uint32_t ms;      /* the lowest staleness bound of the connections that accept stale reads */
    bool awaited;     /* a follower has asked this leader, and so waits for the commit index */
    int eventfd;
    const nd_cmdrow *row;
} follower_reads;

void follower_read_init(nd_engine *e);
void follower_read_free(nd_engine *e);
void follower_read_on_close(nd_engine *e, conn *c);
void follower_read_tick(nd_engine *e); /* asks the leaders for their applied indexes; called about every 100 ms */

/* Like nd_engine_check_replicas, for one replicated group. It leaves the asking to the caller. */
int follower_read_check_replica(nd_engine *e, const group *g, uint64_t since_us);
/* Tries to serve a read from this follower's replica. Returns false if the command must go to the leader. */
bool follower_read_serve(nd_engine *e, group *g, const vshard_request *req);
/* Replies to a follower's nd.closed request with the applied index of each group that this worker leads. Returns false
 * for any other command. */
bool follower_read_handle_request(nd_engine *e, const nd_cmdrow *row, const dest *to);
/* Handles a leader's reply that lists its groups' applied indexes. A local replica that reaches the listed index has
 * all writes up to the time of the request. */
void follower_read_on_reply(nd_engine *e, const dest *to, const uint8_t *p, size_t n);
#endif
