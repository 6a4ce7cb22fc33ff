/* handoff.h: spreads the clients of a shared port evenly, since the kernel only hashes them to the workers.
 *
 * Each worker has an inbox for each shared port: a socket pair that the supervisor made. A worker passes an accepted
 * socket, before reading from it, to the inbox of the worker with the fewest clients. That one never passes it on. */
#ifndef ND_HANDOFF_H
#define ND_HANDOFF_H
#include "engine/engine.h"

/* Passes the socket to a worker with fewer clients and closes it, or returns false. */
bool handoff_send(nd_engine *e, int fd, bool tls);
/* Returns the next socket of an inbox, or -1. */
int handoff_receive(int inbox);
/* Tells the other workers whether they may pass clients to this one. */
void handoff_set_open(nd_engine *e, bool is_open);
#endif
