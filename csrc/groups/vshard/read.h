/* read.h: runs a read that has waited in a batch for its client's earlier writes. */
#ifndef ND_GROUPS_VSHARD_READ_H
#define ND_GROUPS_VSHARD_READ_H
#include "engine/engine.h"
#include "groups/log/batch.h"

/* Call once those writes are committed or refused. */
void run_read(nd_engine *e, batch *b, const op *o);
#endif
