/* divided.h: a client's worker divides a distributed transaction into shares (groups/txn/shares.h), and merges their
 * results. This spares the coordinator, whose work is serial.
 *
 * A connection has at most one distributed transaction under way, and keeps its undivided request until the reply.
 */
#ifndef ND_TURN_DIVIDED_H
#define ND_TURN_DIVIDED_H
#include "clients/conn.h"
#include "groups/requests/encoding.h"

/* Returns what to send to the coordinator for the reply slot `seq`: the request's shares, or else the request itself. The
 * result is valid until the next call. */
txn_request divided_prepare_request(nd_engine *e, conn *c, uint32_t seq, const txn_request *request, bool writes);
/* Takes the reply for one of the connection's slots. Replaces the results of shares by the client's reply. */
void divided_merge_reply(nd_engine *e, conn *c, uint32_t seq, const uint8_t **p, size_t *n);
void divided_free(conn *c);
#endif
