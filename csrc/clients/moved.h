/* moved.h: redirects a client to the worker that has its key. */
#ifndef ND_MOVED_H
#define ND_MOVED_H
#include "clients/conn.h"

void conn_reply_moved(nd_engine *e, conn *c, uint32_t slot_number, const nd_route *route);
/* Returns true if this node serves the shard channel's slot. Otherwise replies MOVED. */
bool conn_serves_slot(nd_engine *e, conn *c, const nd_arg *name);
/* Sets c->in_family for the command. Cluster clients compute the wrong owner for a family's key, and a redirection would
 * spoil their map of slots. So such a command is forwarded, and so is the rest of its transaction. */
void conn_detect_key_families(const nd_engine *e, conn *c, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc);
#endif
