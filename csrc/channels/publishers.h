/* publishers.h: pauses the clients that publish faster than the rings and lanes carry their messages.
 *
 * A client that publishes little is seldom checked. If a receiver takes nothing for deadline_ms, publishers go on, and
 * it misses their messages.
 */
#ifndef ND_PUBLISHERS_H
#define ND_PUBLISHERS_H
#include "clients/conn.h"

/* Call before the client publishes a message. Returns true if the connection was paused instead. */
bool publishers_pause_if_behind(nd_engine *e, conn *c, size_t size);
void publishers_resume(nd_engine *e); /* call at the end of each turn */
#endif
