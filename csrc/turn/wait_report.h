/* wait_report.h: gives the clients' waiting time (clients/latency.h) its reasons, about ten times a second.
 *
 * A queue seldom tells the reason: a client that waits for admission really waits for whatever holds up the admitted
 * work. So each worker publishes what holds up its reads and its writes (workers/runtime/bottleneck.py), and a
 * connection gets the reason of the worker that has its oldest command.
 */
#ifndef ND_WAIT_REPORT_H
#define ND_WAIT_REPORT_H
#include "clients/conn.h"

/* cffi:begin */
typedef struct nd_queue_facts {
    uint64_t commits, commit_us; /* the batches applied so far, and their total time since their first writes */
    uint64_t uncommitted_us;     /* the age of the oldest proposed batch */
    bool is_replicated, is_store_full, has_locks, awaits_leader, awaits_sidecar;
} nd_queue_facts;
nd_queue_facts nd_engine_queue_facts(const nd_engine *e);
/* Updates nd_metrics.waits for the time since the last call. */
void nd_engine_report_waits(nd_engine *e, uint64_t elapsed_us);
/* Notes that the command that Python runs for the connection waits for an engine. */
void nd_engine_note_engine_wait(nd_engine *e, uint32_t conn, uint32_t gen);
/* Notes that the client has asked that command to take time, which is then no latency. */
void nd_engine_note_voluntary_wait(nd_engine *e, uint32_t conn, uint32_t gen);
/* cffi:end */

void wait_report_on_close(nd_engine *e, conn *c);
#endif
