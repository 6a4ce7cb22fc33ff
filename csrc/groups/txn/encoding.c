/* encoding.c: encodes, decodes and validates transactions as command arguments, for sending between workers (txn.h). */
#include "groups/follower_read.h"
#include "groups/mirror.h"
#include "groups/scripts/speculate.h"
#include "groups/txn/coordinator.h"
#include "groups/txn/element_move.h"
#include "groups/txn/locks.h"
#include "groups/txn/txn.h"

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
    argv[0] = command_name_arg(row);
    argv[1] = (nd_arg){head, TXN_HEAD_BYTES};
    argv[2] = ask->watches;
    argv[3] = ask->commands;
    return row;
}

/* ---- decoding ---- */

txn_request txn_decode_request(const nd_arg *argv, uint32_t argc)
{
    ND_ASSERT(argc == 4 && argv[1].len == TXN_HEAD_BYTES);
    return (txn_request){
        .commands = argv[3], .watches = argv[2], .n = get32(argv[1].ptr), .single = argv[1].ptr[4] & 1};
}

bool next_command(nd_engine *e, const txn_request *ask, size_t *at, command *c)
{
    if (*at == ask->commands.len)
        return false;
    const uint8_t *p = ask->commands.ptr + *at;
    ND_ASSERT(ask->commands.len - *at >= COMMAND_HEADER);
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

bool reads_unnamed_remote_keys(const nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc,
                               uint32_t vshard)
{
    if (row->flags & ND_CMD_LATEST)
        return vshard == ND_VSHARD_NONE && series_has_latest_option(argv, argc) && key_cache_allows_unnamed_keys(e);
    return (row->flags & ND_CMD_PATTERNS) && key_cache_allows_unnamed_keys(e) &&
           sort_may_read_other_vshards(argv, argc, vshard);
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

/* ---- validating requests from other nodes ---- */

/* Whether `commands` holds exactly n valid commands. Writes that need several vShards at once are valid only at the
 * coordinator (`apart`), or in a transaction that runs speculatively. */
static bool commands_are_well_formed(nd_engine *e, const nd_arg *commands, uint32_t n, bool apart)
{
    size_t at = 0;
    uint32_t found = 0;
    bool spans = false, speculative = false;
    while (commands->len - at >= COMMAND_HEADER) {
        const nd_cmdrow *row = nd_cmdtab_by_id(e->tab, get16(commands->ptr + at));
        uint32_t vshard = get16(commands->ptr + at + 2);
        at += 4;
        uint32_t argc = decode_args(e, commands->ptr, commands->len, &at);
        const bool script = row && row == e->call_row;
        const bool own = row && row->flags & (ND_CMD_INTERNAL | ND_CMD_PYTHON) && !(row->flags & ND_CMD_SIDECAR) &&
                         row != e->empty_row && row != e->place_row && !is_mirror_command(e, row);
        if (!argc || !row || !nd_cmdrow_arity_fits(row, argc) || (script ? !call_is_well_formed(e->argv, argc) : own))
            return false;
        bool splits = row->flags & ND_CMD_SPLIT && nd_cmdrow_args_divide_among_keys(row, argc);
        const command one = {.row = row, .vshard = vshard, .argc = argc, .argv = e->argv};
        if (vshard >= ND_VSHARDS && vshard != ND_VSHARD_NONE)
            return false;
        spans |= vshard == ND_VSHARD_NONE && !splits && (row->flags & ND_CMD_WRITE);
        speculative |= script || is_pipeline_separator(&one) || (n == 1 && is_cross_vshard_list_or_set_move(&one));
        found++;
    }
    return at == commands->len && found == n && (!spans || apart || speculative);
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

bool txn_is_well_formed(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    if (row == e->lock_row || row == e->slice_row || row == e->optimistic_read_row)
        return locks_are_well_formed(e, row, vshard, argv, argc);
    if (row == e->pages_row)
        return lending_is_well_formed(e, argv, argc);
    if (row == e->follower_reads->row)
        return argc == 1;
    if (row == e->outcome_row)
        return argc == 3 && argv[1].len == ND_TX_BYTES && argv[2].len == 2 && get16(argv[2].ptr) < ND_VSHARDS;
    if (row->fn) /* commit records and the coordinator's other log writes never come from another node */
        return false;
    if (row == e->watch_row)
        return argc > 1;
    if (row == e->call_row)
        return call_is_well_formed(argv, argc);
    return argc == 4 && argv[1].len == TXN_HEAD_BYTES && watches_are_well_formed(&argv[2]) &&
           commands_are_well_formed(e, &argv[3], get32(argv[1].ptr), row == e->spread_row);
}
