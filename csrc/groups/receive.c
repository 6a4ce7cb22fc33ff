/* receive.c: see receive.h. */
#include "groups/receive.h"

#include "channels/pubsub.h"
#include "clients/progress.h"
#include "engine/entry.h"
#include "groups/vshard/follower_read.h"
#include "groups/queues/forward.h"
#include "groups/queues/parking.h"
#include "groups/queues/questions.h"
#include "groups/requests/call_header.h"
#include "groups/requests/encoding.h"
#include "groups/requests/group_steps.h"
#include "groups/rows/fence.h"
#include "groups/rows/run.h"
#include "groups/coordinator/coordinator.h"
#include "groups/txn/element_move.h"
#include "groups/txn/lending.h"
#include "groups/txn/locks.h"
#include "groups/txn/shares.h"
#include "groups/local/txn.h"

#include <errno.h>

static_assert(FORWARD_PREFIX_BYTES == PARKING_NOTE_BYTES, "a parked command keeps its prefix");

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

/* Whether a request from another node is well formed. The request is an encoded transaction, a list of keys to watch, a
 * script, or a message of the distributed transaction protocol (coordinator.h). */
static bool txn_is_well_formed(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc)
{
    if (row == e->lock_row || row == e->slice_row || row == e->optimistic_read_row || is_group_step(e, row))
        return locks_are_well_formed(e, row, vshard, argv, argc);
    if (row == e->pages_row)
        return lending_is_well_formed(e, argv, argc);
    if (row == e->follower_reads->row)
        return argc == 1;
    if (row == e->question_row)
        return argc == 2 && argv[1].len == QUESTION_BYTES;
    if (row == e->outcome_row)
        return argc == 3 && argv[1].len == ND_TX_BYTES && argv[2].len == 2 && get16(argv[2].ptr) < ND_VSHARDS;
    if (row->fn) /* commit records and the coordinator's other log writes never come from another node */
        return false;
    if (row == e->watch_row)
        return argc > 1;
    if (row == e->call_row)
        return call_is_well_formed(argv, argc);
    if (row != e->read_row && row != e->exec_row && row != e->spread_row) /* the others never leave a node */
        return false;
    if (argc != 4 || argv[1].len != TXN_HEAD_BYTES || !watches_are_well_formed(&argv[2]))
        return false;
    const uint8_t flags = argv[1].ptr[4];
    if (flags & REQUEST_DIVIDED)
        return row == e->spread_row && vshard == ND_COORDINATOR_VSHARD &&
               (flags & (REQUEST_WRITES | READ_FAILED)) == REQUEST_WRITES && shares_are_well_formed(e, &argv[3]);
    return commands_are_well_formed(e, &argv[3], get32(argv[1].ptr), row == e->spread_row);
}

static bool handle_command(nd_engine *e, uint32_t number, const uint8_t *p, size_t n, size_t *at)
{
    const uint8_t *q = p + *at;
    const size_t tag_bytes = n - *at >= FORWARD_PREFIX_BYTES && q[19] & FORWARD_TAGGED ? 8 : 0;
    if (n - *at < FORWARD_PREFIX_BYTES + tag_bytes)
        return false;
    *at += FORWARD_PREFIX_BYTES + tag_bytes;
    uint32_t vshard = get16(q + 4), argc = decode_args(e, p, n, at);
    const nd_cmdrow *row = nd_cmdtab_by_id(e->tab, get16(q + 16));
    if (!argc || !row || !(row->fn || row->flags & ND_CMD_TXN) || vshard >= ND_VSHARDS)
        return false;
    remote *r = &e->remotes[number];
    dest to = {.conn = get32(q),
               .gen = r->origin.gen,
               .seq = vshard,
               .src = (uint16_t)(SRC_REMOTE | number),
               .resp = q[18],
               .is_read = !(row->flags & ND_CMD_WRITE),
               .term = get32(q + 8),
               .tag = tag_bytes ? get64(q + FORWARD_PREFIX_BYTES) : 0};
    deadline_begin(e, &to);
    /* This worker does not own the vShard: the sender has not yet learned that this node's worker count changed. */
    if (vshard < e->vshard_first || vshard > e->vshard_last) {
        forward_reply_not_leader(e, &to);
        return true;
    }
    nd_arg asked[5], *argv = e->argv;
    if (row->flags & ND_CMD_TXN && argc <= 5) /* copy the arguments: validating the transaction overwrites e->argv */
        argv = memcpy(asked, argv, argc * sizeof *argv);
    if (row->flags & ND_CMD_TXN && !txn_is_well_formed(e, row, vshard, argv, argc))
        return false;
    e->m->commands_served_for_peers++;
    const vshard_request req = {row, vshard, argc, argv, &to};
    if (!parking_delays_command(e, &req, forward_serve_command, q))
        forward_serve_command(e, &req, q);
    return true;
}

int nd_engine_remote_receive(nd_engine *e, uint32_t member, uint32_t kind, const uint8_t *p, uint64_t n,
                             uint64_t now_us, uint64_t stamp)
{
    e->now_us = now_us;
    set_read_stamp(e, stamp);
    if (kind == ND_REMOTE_MESSAGES)
        return pubsub_receive_remote(e, member, p, n) ? 0 : -EBADMSG;
    remote *r = remote_find_or_add(e, member);
    bool good = r && (kind == ND_REMOTE_COMMANDS || kind == ND_REMOTE_REPLIES);
    for (size_t at = 0; good && at < n && !e->fatal;)
        good = kind == ND_REMOTE_REPLIES ? forward_handle_reply(e, r, p, n, &at)
                                         : handle_command(e, (uint32_t)(r - e->remotes), p, n, &at);
    coordinator_advance(e);
    return good ? (e->open_groups.n || txns_are_queued(e) ? ND_TURN_PROPOSE : 0) : -EBADMSG;
}
