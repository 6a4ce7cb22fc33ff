/* timing.h: times scripts and transactions, under the names by which clients call them (clients/costs.h).
 *
 * As in Redis, their statistics include the time of their commands. vShards, keys and clients are charged only once.
 */
#ifndef ND_TXN_TIMING_H
#define ND_TXN_TIMING_H
#include "groups/requests/encoding.h"

typedef struct timing_start {
    uint64_t ns, charged_ns, slow_total;
} timing_start;

timing_start timing_begin(const nd_engine *e);
/* A slow transaction is logged as EXEC, unless one of its commands was logged. */
void timing_end_transaction(nd_engine *e, const timing_start *start, const txn_request *ask, bool final);
#endif
