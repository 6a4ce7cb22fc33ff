/* timing.h: times scripts and transactions, under the names by which clients call them (clients/costs.h).
 *
 * As in Redis, their statistics include the time of their commands. vShards, keys and clients are charged only once.
 */
#ifndef ND_TXN_TIMING_H
#define ND_TXN_TIMING_H
#include "groups/requests/encoding.h"
#include "groups/scripts/call.h"

typedef struct timing_start {
    uint64_t ns, charged_ns, slow_total, answer_bytes;
} timing_start;

timing_start timing_begin(const nd_engine *e);
/* Returns the run's time. A run that will be repeated costs time too, but is not `final`, and is not logged as slow. */
uint64_t timing_end_script(nd_engine *e, const timing_start *start, const script_call *call, bool final);
/* A slow transaction is logged as EXEC, unless one of its commands was logged. */
void timing_end_transaction(nd_engine *e, const timing_start *start, const txn_request *ask, bool final);
#endif
