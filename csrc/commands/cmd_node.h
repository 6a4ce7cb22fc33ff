/* cmd_node.h: the internal commands without declared keys whose rows a probe fetches ahead (groups/probe.h). */
#ifndef ND_CMD_NODE_H
#define ND_CMD_NODE_H
#include "commands/cmd.h"

void cmd_nd_dbkeys(nd_cmd *c);
void cmd_nd_dropkeys(nd_cmd *c);

#define ND_RECORDS_PART_ROWS 4096u /* row limit of one reply of nd.records */
void cmd_nd_records(nd_cmd *c);
#endif
