/* cmd_graph.c: the anchor of a graph, which is the row under the graph's name. workers/graph/storage/layout.py knows its value.
 *
 * It has a type of its own so that clients can delete a graph or let it expire, but cannot change or duplicate its anchor.
 */
#include "commands/cmd_util.h"

#define ANCHOR_BYTES_MIN 3 /* the store looks at so many to tell whether a row owns pages */

/* As cmd_lookup, but a row of another type is answered with WRONGTYPE and counts as a failure (< 0). */
static int lookup_anchor(nd_cmd *c, nd_row *row)
{
    const int found = cmd_lookup(c, &c->argv[1], row);
    if (found == 1 && row->type != ND_TYPE_GRAPH) {
        nd_reply_error(c->reply, ERR_WRONG_TYPE);
        return -1;
    }
    return found;
}

/* nd.graph.get key: the anchor's value, or nil. */
static void cmd_nd_graph_get(nd_cmd *c)
{
    nd_row row;
    const int found = lookup_anchor(c, &row);
    if (found == 1)
        nd_reply_bulk(c->reply, row.val, row.len);
    else if (found == 0)
        nd_reply_nil(c->reply);
}

/* nd.graph.set key value: creates or replaces the anchor, and keeps its expiry. */
static void cmd_nd_graph_set(nd_cmd *c)
{
    nd_row row;
    const nd_arg *value = &c->argv[2];
    if (value->len < ANCHOR_BYTES_MIN || value->ptr[0] == ND_OWNER) {
        nd_reply_error(c->reply, ERR_SYNTAX);
        return;
    }
    const int found = lookup_anchor(c, &row);
    if (found < 0)
        return;
    const int64_t expire_ms = found ? row.expire_ms : 0;
    const int rc = nd_store_put(c->store, c->vshard, &c->argv[1], ND_TYPE_GRAPH, value->ptr, value->len, expire_ms);
    if (rc < 0)
        cmd_failed(c, rc);
    else
        nd_reply_raw(c->reply, "+OK\r\n", 5);
}

const nd_cmd_reg nd_cmds_graph[] = {
    {"nd_graph_get", cmd_nd_graph_get}, {"nd_graph_set", cmd_nd_graph_set}, {NULL, NULL}};
