/* cmd_node.h: the internal commands without declared keys whose rows a probe fetches ahead (groups/rows/probe.h). */
#ifndef ND_CMD_NODE_H
#define ND_CMD_NODE_H
#include "commands/cmd_util.h"

static inline bool cmd_row_has_pages(const nd_row *row)
{
    return cmd_is_collection(row->type) && row->len && row->val[0] == ND_OWNER;
}

void cmd_nd_dbkeys(nd_cmd *c);
void cmd_nd_dropkeys(nd_cmd *c);
void cmd_nd_dropdb(nd_cmd *c);

/* One reply of nd.records ends with the step that reaches one of these limits. */
#define ND_RECORDS_PART_ROWS 4096u
#define ND_RECORDS_PART_BYTES (1u << 20)
#define ND_RECORDS_PART_PAGED 64u /* collections with pages, whose size a probe cannot tell */
#define ND_RECORDS_STEP_ROWS 16u
void cmd_nd_records(nd_cmd *c);
/* Appends the entry of a key in c->vshard: its database as a u8, its name, and its record in dump.rdb. Each of the last
 * two follows its u32 length. The record of a missing key is empty; without `dumps`, that of any other is one byte. */
void cmd_records_put_entry(nd_cmd *c, const nd_arg *key, bool dumps, nd_reply *out);
bool cmd_records_include_type(uint8_t type);
#endif
