/* cmd_graph.c: the anchor of a graph, which is the row under the graph's name. workers/engines/graph/storage/layout.py knows its value.
 *
 * It has a type of its own so that clients can delete or rename a graph or let it expire, but cannot change or duplicate its anchor.
 */
#include "commands/cmd_graph.h"

#include <stdio.h>

#include "base/database.h"
#include "base/slot.h"
#include "commands/cmd_util.h"
#include "commands/old_entries.h"

#define ANCHOR_BYTES_MIN 3 /* the store reads this many bytes to see whether a row owns pages */
#define UID_AT 3           /* behind the MessagePack headers of the array and of the uid */
#define NAME_BYTES_MAX 1024

/* As cmd_lookup, but a row of another type is answered with WRONGTYPE and counts as a failure (< 0). */
static int lookup_graph_key(nd_cmd *c, nd_row *row)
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
    const int found = lookup_graph_key(c, &row);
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
    const int found = lookup_graph_key(c, &row);
    if (found < 0)
        return;
    const int64_t expire_ms = found ? row.expire_ms : 0;
    const int rc = nd_store_put(c->store, c->vshard, &c->argv[1], ND_TYPE_GRAPH, value->ptr, value->len, expire_ms);
    if (rc < 0)
        cmd_record_store_error(c, rc);
    else
        nd_reply_raw(c->reply, "+OK\r\n", 5);
}

bool graph_may_rename(nd_cmd *c, const nd_row *anchor, const nd_arg *to, uint8_t uid[GRAPH_UID_BYTES])
{
    if (old_entry_cannot_rename_graphs(c->level) || nd_db_of_key(to) != 0 || anchor->len < UID_AT + GRAPH_UID_BYTES) {
        nd_reply_non_redis_error(c->reply, ERR_GRAPH_STAYS);
        return false;
    }
    if (to->len > NAME_BYTES_MAX) {
        nd_reply_errorf(c->reply, "ERR the name of a graph may have %d bytes", NAME_BYTES_MAX);
        return false;
    }
    memcpy(uid, anchor->val + UID_AT, GRAPH_UID_BYTES);
    return true;
}

/* Finds the first hexadecimal number that, as a hash tag, maps to the vShard. */
static uint32_t find_hash_tag(uint32_t vshard)
{
    char text[16];
    for (uint32_t tag = 0;; tag++) {
        const int len = snprintf(text, sizeof text, "%x", tag);
        if (nd_vshard_of_slot(nd_hash_slot((const uint8_t *)text, (uint32_t)len)) == vshard)
            return tag;
    }
}

/* The record holds a rename counter, by which readers detect a concurrent rename, and then the new name. */
int graph_record_rename(nd_cmd *c, const uint8_t uid[GRAPH_UID_BYTES], const nd_arg *to)
{
    uint64_t renames = 0;
    uint8_t name[64], record[sizeof renames + NAME_BYTES_MAX];
    uint32_t len = ND_OWN_PREFIX_BYTES;
    memcpy(name, ND_OWN_PREFIX, len);
    name[len++] = ND_DB_HIDDEN_MARK;
    len += (uint32_t)snprintf((char *)name + len, sizeof name - len, "graph-name:{%x}", find_hash_tag(c->vshard));
    memcpy(name + len, uid, GRAPH_UID_BYTES);
    const nd_arg key = {name, len + GRAPH_UID_BYTES};
    nd_row row;
    const int found = nd_store_get(c->store, c->vshard, &key, c->now_ms, false, &row);
    if (found < 0)
        return found;
    if (found && row.len >= sizeof renames)
        memcpy(&renames, row.val, sizeof renames);
    renames++;
    memcpy(record, &renames, sizeof renames);
    memcpy(record + sizeof renames, to->ptr, to->len);
    return nd_store_put(c->store, c->vshard, &key, ND_TYPE_STRING, record, (uint32_t)sizeof renames + to->len, 0);
}

const nd_cmd_reg nd_cmds_graph[] = {
    {"nd_graph_get", cmd_nd_graph_get}, {"nd_graph_set", cmd_nd_graph_set}, {NULL, NULL}};
