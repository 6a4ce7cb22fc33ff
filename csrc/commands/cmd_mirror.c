/* cmd_mirror.c: the commands of groups/vshard/mirror.h that need no engine. */
#include "commands/cmd_util.h"

#define ROW_HEAD 20

/* nd.mirror.rows chunk */
static void cmd_nd_mirror_rows(nd_cmd *c)
{
    const nd_arg *chunk = &c->argv[1];
    size_t at = 0;
    while (chunk->len - at >= ROW_HEAD) {
        const uint8_t *p = chunk->ptr + at;
        uint32_t lengths[2];
        int64_t expire_ms;
        memcpy(lengths, p, sizeof lengths);
        memcpy(&expire_ms, p + 12, sizeof expire_ms);
        const size_t size = ROW_HEAD + (size_t)lengths[0] + lengths[1];
        if (size > chunk->len - at || lengths[0] > ND_KEY_BYTES_MAX)
            break;
        const nd_arg key = {p + ROW_HEAD, lengths[0]};
        const int rc = nd_store_put(c->store, c->vshard, &key, p[8], key.ptr + key.len, lengths[1], expire_ms);
        if (rc < 0) {
            cmd_record_store_error(c, rc);
            return;
        }
        at += size;
    }
    nd_reply_int(c->reply, at == chunk->len);
}

/* A stub for nd.mirror and nd.fence, which the engine applies itself. */
static void cmd_nd_mirror(nd_cmd *c) { nd_reply_error(c->reply, ERR_SYNTAX); }

const nd_cmd_reg nd_cmds_mirror[] = {
    {"nd_mirror", cmd_nd_mirror}, {"nd_mirror_rows", cmd_nd_mirror_rows}, {NULL, NULL}};
