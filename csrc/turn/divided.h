/* divided.h: a client's worker divides a distributed transaction into shares (groups/txn/shares.h), and merges their
 * results. This spares the coordinator, whose work is serial.
 *
 * A connection has at most one distributed transaction under way, and keeps its undivided request until the reply.
 */
#ifndef ND_TURN_DIVIDED_H
#define ND_TURN_DIVIDED_H
#include "clients/conn.h"
#include "groups/requests/encoding.h"

typedef struct routed_request { /* a request as it travels, and the worker that takes it */
    command cmd;
    uint32_t worker;
    txn_request distributed; /* as it is sent to the coordinator */
    uint8_t head[TXN_HEAD_BYTES];
    nd_arg argv[4];
} routed_request;

/* Encodes the transaction of the reply slot `seq` as routed->cmd, which is valid until the next call. The caller has set the
 * worker and the vShard of its keys. A distributed one goes to the coordinator instead, as shares if it can. */
void route_transaction(nd_engine *e, conn *c, uint32_t seq, const txn_request *request, bool writes,
                       bool is_distributed, routed_request *routed);
/* Takes the reply for one of the connection's slots. Replaces the results of shares by the client's reply. */
void divided_merge_reply(nd_engine *e, conn *c, uint32_t seq, const uint8_t **p, size_t *n);
void divided_free(conn *c);
#endif
