/* listener.h: accepts clients. turn.h declares the functions that add and remove listening sockets. */
#ifndef ND_LISTENER_H
#define ND_LISTENER_H
#include "engine/engine.h"

#define LISTENER 0xFFFFFF00u /* epoll data of listening sockets: LISTENER | port kind */

void listener_accept_clients(nd_engine *e, uint32_t listener);
#endif
