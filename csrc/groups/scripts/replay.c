/* replay.c: see replay.h. */
#include "groups/scripts/replay.h"

#include "base/slot.h"
#include "engine/entry.h"
#include "groups/txn/coordinator_state.h"

#define MEMBERS_MAX 65536 /* in one command */

bool replay_can_rewrite_command(const nd_cmdrow *row)
{
    return row->key_streams || (row->traits & ND_TRAIT_POPS_MEMBERS);
}

static void encode_each_stream(const command *c, bytes *writes)
{
    const uint32_t first = nd_cmdrow_nth_key_index(c->row, c->argv, c->argc, 0), streams = (c->argc - first) / 2;
    nd_arg *argv = malloc((first + 2) * sizeof *argv);
    ND_ASSERT(argv);
    memcpy(argv, c->argv, first * sizeof *argv);
    for (uint32_t i = 0; i < streams; i++) {
        argv[first] = c->argv[first + i];
        argv[first + 1] = c->argv[first + streams + i];
        log_encode(writes, c->row->id, (uint16_t)nd_vshard_of_key(&argv[first]), argv, first + 2);
    }
    free(argv);
}

/* Encodes the removal of the members in the reply, which is one bulk string or an aggregate of them. */
static void encode_removal(const nd_cmdrow *row, const nd_arg *key, const nd_arg *reply, bytes *writes)
{
    nd_arg *argv = malloc((2 + (reply->len < MEMBERS_MAX ? reply->len : MEMBERS_MAX)) * sizeof *argv);
    uint32_t argc = 2;
    ND_ASSERT(argv);
    argv[0] = command_name_arg(row);
    argv[1] = *key;
    for (const uint8_t *p = reply->ptr, *end = p + reply->len; p < end;) {
        char *line_end;
        const bool is_member = *p == '$';
        const uint32_t len = (uint32_t)strtoul((const char *)p + 1, &line_end, 10);
        p = (const uint8_t *)line_end + 2;
        if (!is_member)
            continue;
        argv[argc++] = (nd_arg){p, len};
        p += len + 2;
        if (p == end || argc == 2 + MEMBERS_MAX) {
            log_encode(writes, row->id, (uint16_t)nd_vshard_of_key(key), argv, argc);
            argc = 2;
        }
    }
    free(argv);
}

void replay_encode_deterministic_writes(const nd_engine *e, const command *c, const nd_arg *reply, bytes *writes)
{
    if (c->row->key_streams)
        encode_each_stream(c, writes);
    else if (reply->len && reply->ptr[0] != '-')
        encode_removal(e->coordinator->popped_row, &c->argv[1], reply, writes);
}
