/* budget.h: limits the memory of all clients of a worker together: partly read commands and unsent replies.
 *
 * Each connection has its own limits, but many connections at their limits would exhaust any memory, so they share
 * clients_bytes_max. Beyond it, reading a large value or building a large reply waits. If no client
 * finishes with a large buffer for deadline_ms, the command gets OVERLOAD. While anyone waits, a stalled client loses
 * its large buffers. One client may always proceed while the others hold little, or wait themselves.
 */
#ifndef ND_BUDGET_H
#define ND_BUDGET_H
#include "clients/conn.h"

#define BUDGET_LARGE 65536 /* a smaller request is counted, and never waits */

enum { BUDGET_YES, BUDGET_WAIT, BUDGET_NO };

/* cffi:begin */
uint64_t nd_engine_client_memory(const nd_engine *e);
void nd_engine_limit_client_memory(nd_engine *e, uint64_t bytes); /* changes clients_bytes_max */
/* Limits the connections of all workers together. Workers that accept at the same instant may each exceed it by one. */
void nd_engine_share_connection_limit(nd_engine *e, nd_shm *node, uint32_t connections_max);
/* cffi:end */

bool budget_admits_client(const nd_engine *e);         /* whether the node is below its limit on connections */
void budget_update_conn_memory(nd_engine *e, conn *c); /* call after its buffers have changed */
void budget_release_conn(nd_engine *e, const conn *c); /* call when it closes */
/* Requests memory for the connection. BUDGET_WAIT: it is not served until there is room. BUDGET_NO: it cannot wait
 * any longer. */
int budget_request_memory(nd_engine *e, conn *c, size_t more, bool can_wait);
void budget_discard_command(nd_engine *e, conn *c);  /* discards and refuses the partly read command */
void budget_resume_waiting(nd_engine *e);            /* resumes the waiting connections that now fit */
void budget_check_deadline(nd_engine *e, conn *c);   /* call regularly for each connection */
bool budget_has_waiting_clients(const nd_engine *e); /* whether any connection waits */
bool budget_has_room_for_spares(const nd_engine *e); /* whether connections may keep empty buffers for a moment */
#endif
