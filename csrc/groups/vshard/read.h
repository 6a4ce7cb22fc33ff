/* read.h: runs an older node's read that has waited in a batch for that node's earlier writes (queues/older_nodes.h). */
#ifndef ND_GROUPS_VSHARD_READ_H
#define ND_GROUPS_VSHARD_READ_H
#include "engine/engine.h"
#include "groups/log/batch.h"

/* Call once those writes are committed. */
void run_read(nd_engine *e, batch *b, const op *o);
#endif
