/* cmd_graph.h: RENAME of a graph's anchor, which is the row stored under the graph's name. */
#ifndef ND_CMD_GRAPH_H
#define ND_CMD_GRAPH_H
#include "commands/cmd.h"

#define GRAPH_UID_BYTES 16

/* Checks that the anchor may get this name, and copies its graph's uid. Returns false after the reply. */
bool graph_may_rename(nd_cmd *c, const nd_row *anchor, const nd_arg *to, uint8_t uid[GRAPH_UID_BYTES]);
/* Records the new name, without which the graph's rows would be swept as those of a deleted one. Returns < 0 if the store fails. */
int graph_record_rename(nd_cmd *c, const uint8_t uid[GRAPH_UID_BYTES], const nd_arg *to);
#endif
