/* latency.h: measures how long clients wait, from the arrival of a command in the socket to its reply.
 *
 * The work is done for each read from a socket, and not for each command. The commands of one read all count with the
 * latency of the last. If more than two reads are unanswered, those in between count with a later one.
 *
 * Input has arrived when a poll first reports it. If the previous poll is long ago, the kernel is asked instead.
 * Sidecars' commands are left out, and so are waits that the client has caused itself.
 */
#ifndef ND_LATENCY_H
#define ND_LATENCY_H
#include "clients/conn.h"

void latency_on_poll(nd_engine *e);
void latency_on_readable(nd_engine *e, conn *c); /* the poll has reported input, which may have to wait */
void latency_on_read(nd_engine *e, conn *c);     /* call before the new input is dispatched */
void latency_on_flush(nd_engine *e, conn *c, uint64_t now_us);
/* Adds the connection's unreported waiting time to the metrics, under timing.reason. */
void latency_report_wait(nd_engine *e, conn *c);

/* Whether the client waits for the node. */
static inline bool latency_is_waiting(const conn *c)
{
    return (conn_has_unanswered_commands(c) || c->timing.ready_us) && !c->waiting && !c->watch_out && !c->left_us;
}
#endif
