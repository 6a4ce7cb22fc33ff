/* encoding.c: see encoding.h. */
#include "groups/requests/encoding.h"

#include <string.h>

#include "base/slot.h"
#include "commands/cmd_util.h"
#include "engine/entry.h"

const nd_cmdrow *txn_encode_request(const nd_engine *e, const txn_request *ask, bool writes,
                                    uint8_t head[TXN_HEAD_BYTES], nd_arg argv[4])
{
    const nd_cmdrow *row = writes ? e->exec_row : e->read_row;
    put32(head, ask->n);
    head[4] = ask->single;
    if (ask->is_run)
        head[4] |= REQUEST_RUN | (ask->is_first_run ? REQUEST_FIRST_RUN : 0);
    argv[0] = command_name_arg(row);
    argv[1] = (nd_arg){head, TXN_HEAD_BYTES};
    argv[2] = ask->watches;
    argv[3] = ask->commands;
    return row;
}

const nd_cmdrow *coordinator_encode_request(const nd_engine *e, const txn_request *asked, bool writes,
                                            uint8_t head[TXN_HEAD_BYTES], nd_arg argv[4])
{
    txn_encode_request(e, asked, writes, head, argv);
    head[4] = (uint8_t)(asked->single | (writes ? REQUEST_WRITES : 0) | (asked->divided ? REQUEST_DIVIDED : 0));
    argv[0] = command_name_arg(e->spread_row);
    return e->spread_row;
}

/* ---- decoding ---- */

txn_request txn_decode_request(const nd_arg *argv, uint32_t argc)
{
    ND_ASSERT(argc == 4 && argv[1].len == TXN_HEAD_BYTES);
    return (txn_request){.commands = argv[3],
                         .watches = argv[2],
                         .n = get32(argv[1].ptr),
                         .single = argv[1].ptr[4] & 1,
                         .divided = argv[1].ptr[4] & REQUEST_DIVIDED,
                         .is_run = argv[1].ptr[4] & REQUEST_RUN,
                         .is_first_run = argv[1].ptr[4] & REQUEST_FIRST_RUN};
}

bool next_command(nd_engine *e, const txn_request *ask, size_t *at, command *c)
{
    if (*at == ask->commands.len)
        return false;
    const uint8_t *p = ask->commands.ptr + *at;
    ND_ASSERT(!ask->divided && ask->commands.len - *at >= COMMAND_HEADER);
    *c = (command){.row = nd_cmdtab_by_id(e->tab, get16(p)), .vshard = get16(p + 2)};
    *at += 4;
    c->argc = decode_args(e, ask->commands.ptr, ask->commands.len, at);
    c->argv = e->argv;
    ND_ASSERT(c->row && c->argc);
    return true;
}

bool next_vshard_command(nd_engine *e, const txn_request *ask, command_cursor *at, command *c)
{
    while (!at->key || at->key >= key_args_end_index(&at->split)) {
        at->key = 0;
        if (!next_command(e, ask, &at->at, c))
            return false;
        if (c->vshard != ND_VSHARD_NONE)
            return true;
        at->split = *c;
        at->key = is_split_across_vshards(c);
    }
    *c = (command){.row = at->split.row, .argv = at->argv};
    c->argc = single_key_command(&at->split, at->key, at->argv, &c->vshard);
    at->key += (uint32_t)c->row->key_step;
    return true;
}

txn_request txn_request_copy(const txn_request *ask, uint8_t *room)
{
    txn_request copy = *ask;
    copy.commands.ptr = room;
    copy.watches.ptr = room + ask->commands.len;
    if (ask->commands.len)
        memcpy(room, ask->commands.ptr, ask->commands.len);
    if (ask->watches.len)
        memcpy(room + ask->commands.len, ask->watches.ptr, ask->watches.len);
    return copy;
}

bool is_split_across_vshards(const command *c) { return c->vshard == ND_VSHARD_NONE && (c->row->flags & ND_CMD_SPLIT); }

bool is_pipeline_separator(const command *c) { return c->row->traits & ND_TRAIT_BEGINS_MULTI; }

bool needs_workspace(const command *c)
{
    return c->vshard == ND_VSHARD_NONE && !is_split_across_vshards(c) && nd_cmdrow_has_keys(c->row);
}

bool reads_unnamed_remote_keys(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc, uint32_t vshard)
{
    if (row->flags & ND_CMD_LATEST)
        return vshard == ND_VSHARD_NONE && series_has_latest_option(argv, argc);
    return (row->flags & ND_CMD_PATTERNS) && sort_may_read_other_vshards(argv, argc, vshard);
}

/* A SORT with patterns reads other keys, and the compaction rules of a time series write some. */
bool may_use_unnamed_keys(const txn_request *asked, const command *c)
{
    return is_script(c) || reads_unnamed_remote_keys(c->row, c->argv, c->argc, ND_VSHARD_NONE) ||
           (!asked->single && (c->row->traits & ND_TRAIT_SERIES));
}

bool transaction_may_use_unnamed_keys(nd_engine *e, const txn_request *ask)
{
    command c;
    for (size_t at = 0; next_command(e, ask, &at, &c);)
        if (may_use_unnamed_keys(ask, &c))
            return true;
    return false;
}

uint32_t single_key_command(const command *c, uint32_t i, nd_arg part[ND_CMD_PART_ARGS], uint32_t *vshard)
{
    uint32_t n = (uint32_t)c->row->key_step, shared = nd_cmdrow_count_args_after_keys(c->row);
    ND_ASSERT(1 + n + shared <= ND_CMD_PART_ARGS && i + n + shared <= c->argc);
    part[0] = c->argv[0];
    memcpy(part + 1, c->argv + i, n * sizeof *part);
    memcpy(part + 1 + n, c->argv + c->argc - shared, shared * sizeof *part);
    *vshard = nd_vshard_of_key(&part[1]);
    return 1 + n + shared;
}

uint32_t key_args_end_index(const command *c) { return c->argc - nd_cmdrow_count_args_after_keys(c->row); }

nd_arg next_watch(const txn_request *ask, size_t *at, uint64_t *mark, uint32_t *vshard, int *existed)
{
    const uint8_t *p = ask->watches.ptr + *at;
    ND_ASSERT(ask->watches.len - *at >= WATCH_HEADER && ask->watches.len - *at - WATCH_HEADER >= get32(p + 12));
    *mark = get64(p);
    *vshard = get16(p + 8);
    *existed = get16(p + 10);
    *at += WATCH_HEADER + get32(p + 12);
    return (nd_arg){p + WATCH_HEADER, get32(p + 12)};
}

bool watches_are_well_formed(const nd_arg *watches)
{
    size_t at = 0;
    while (watches->len - at >= WATCH_HEADER) {
        const uint8_t *p = watches->ptr + at;
        if (get16(p + 8) >= ND_VSHARDS || get32(p + 12) > watches->len - at - WATCH_HEADER)
            return false;
        at += WATCH_HEADER + get32(p + 12);
    }
    return at == watches->len;
}
