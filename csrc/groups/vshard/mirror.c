/* mirror.c: see mirror.h. */
#include "groups/vshard/mirror.h"

#include <stdio.h>
#include <string.h>

#include "commands/series/cold.h"
#include "engine/entry.h"
#include "groups/queues/lock_table.h"
#include "groups/rows/fence.h"
#include "groups/rows/run.h"
#include "groups/vshard/changes.h"
#include "groups/vshard/write.h"
#include "store/rowhash.h"

#define RECORD_HEAD 42
#define IN_SLICE 0x80000000u

bool nd_engine_is_up_to_date(nd_engine *e, uint32_t number)
{
    const group *g = &e->groups[number];
    return g->mine && !g->halted && (!g->shared || holds_leader_lease(g));
}

int nd_store_peek_page(nd_store *s, uint32_t vshard, const uint8_t *name, uint32_t name_len, const uint8_t **val,
                       uint32_t *len, uint64_t *hash)
{
    nd_row page;
    const int found = nd_store_find(s, vshard, ND_TYPE_PAGE, &(nd_arg){name, name_len}, &(nd_spot){0}, &page);
    if (found == 1) {
        *val = page.val;
        *len = page.len;
        *hash = nd_rowhash(nd_rowhash_key(name, name_len), page.type, page.expire_ms, page.val, page.len);
    }
    return found;
}

bool nd_has_orphan_pages(nd_store *s, uint32_t vshard) { return nd_store_orphans_next(s, vshard) == vshard; }

/* Decodes the command of the record at `at` into e->argv. Returns its row of the command table, or NULL if the record
 * is malformed or cannot run here. */
static const nd_cmdrow *decode_record_command(nd_engine *e, const nd_arg *records, size_t at, uint32_t *argc)
{
    const uint8_t *p = records->ptr + at;
    const size_t left = records->len - at, size = left >= RECORD_HEAD ? get32(p) : 0;
    if (size < RECORD_HEAD + COMMAND_HEADER || size > left || get16(p + 40) > ND_APPLY_LEVEL)
        return NULL;
    const nd_cmdrow *row = nd_cmdtab_by_id(e->tab, get16(p + RECORD_HEAD));
    size_t end = RECORD_HEAD + 4;
    uint32_t begin;
    *argc = decode_args(e, p, size, &end);
    if (!row || !row->fn || !*argc || end != size || row->flags & ND_CMD_TXN || is_mirror_command(e, row))
        return NULL;
    const nd_cmdrow *inner = nd_cmdtab_unwrap_once(e->tab, row, e->argv, *argc, &begin);
    return inner && inner->fn && nd_cmdrow_arity_fits(inner, *argc - begin) ? row : NULL;
}

static bool records_are_well_formed(nd_engine *e, const nd_arg *records)
{
    uint32_t argc;
    for (size_t at = 0; at < records->len; at += get32(records->ptr + at))
        if (!decode_record_command(e, records, at, &argc))
            return false;
    return true;
}

static void run_mirrored_commands(nd_engine *e, uint32_t vshard, const nd_arg *records, bool discard)
{
    const uint32_t level = e->entry_level;
    group *g = vshard_group(e, vshard);
    nd_reply unheard;
    nd_reply_init(&unheard);
    unheard.discard = discard; /* keep the replies if the caller does: keyspace events are derived from them */
    e->in_record = true;
    for (size_t at = 0; at < records->len && !e->fatal; at += get32(records->ptr + at)) {
        const uint8_t *p = records->ptr + at;
        uint32_t argc;
        const nd_cmdrow *row = decode_record_command(e, records, at, &argc);
        const uint32_t number = get32(p + 36);
        const uint64_t stamp = get64(p + 12), seed = get64(p + 28);
        if (!(row->flags & ND_CMD_WRITE))
            continue;
        const entry_time when = {stamp, (int64_t)get64(p + 20),
                                 number & IN_SLICE ? nd_mix64(seed + (number - IN_SLICE)) : command_seed(seed, number)};
        e->command = number;
        e->entry_level = get16(p + 40);
        unheard.len = 0;
        txn_apply_write(e, row, vshard, e->argv, argc, &when, &unheard);
        /* Advance the group's clock past the source cluster's. Collection pages are named by timestamp, so a mirror
         * that is later promoted to accept writes must not reuse the source's timestamps. */
        g->stamp = stamp > g->stamp ? stamp : g->stamp;
    }
    e->in_record = false;
    e->entry_level = level;
    e->lacks = LACKS_NOTHING;
    nd_reply_free(&unheard);
}

/* Appends to `all` the source cluster's commands that earlier log entries stored ahead in the internal rows "staged/N",
 * and deletes those rows. */
static void consume_staged_records(nd_engine *e, uint32_t vshard, uint32_t staged, bytes *all)
{
    int rc = 1;
    for (uint32_t i = 0; i < staged && rc == 1; i++) {
        char text[24];
        const nd_arg name = {(const uint8_t *)text, (uint32_t)snprintf(text, sizeof text, "staged/%u", i)};
        nd_row page;
        rc = nd_store_find(e->store, vshard, ND_TYPE_PAGE, &name, &(nd_spot){0}, &page);
        if (rc == 1) {
            bytes_add(all, page.val, page.len);
            rc = nd_store_page_del(e->store, vshard, &name);
        }
    }
    store_failed(e, rc);
}

static void apply_mirrored_records(nd_engine *e, uint32_t vshard, const nd_arg *argv, nd_reply *reply)
{
    nd_arg records = argv[3]; /* copied, because argv may be e->argv, which decoding overwrites */
    const uint32_t staged = argv[2].len == 4 ? get32(argv[2].ptr) : 0;
    bytes all = {0};
    if (staged) {
        consume_staged_records(e, vshard, staged, &all);
        bytes_add(&all, records.ptr, records.len);
        records = bytes_view(&all);
    }
    if (records_are_well_formed(e, &records)) {
        run_mirrored_commands(e, vshard, &records, nd_reply_is_unheard(reply));
        nd_reply_int(reply, 1);
    } else {
        nd_reply_error(reply, "ERR a record of the source cannot be run by this version");
    }
    free(all.p);
}

/* Applies nd.fence, which changes the write fence on a mirror's vShard. `holds` says whether `token` is the fence's
 * current token. `how` is one of:
 * close  fences an open vShard.
 * take   gives a fenced vShard this token.
 * load   refuses reads too; `ready` admits them again, and `open` lifts the fence. These three need the fence's token.
 * The reply is 1 if it was done, else 0. */
static void apply_write_fence_change(nd_engine *e, uint32_t vshard, uint64_t token, bool holds, const nd_arg *how,
                                     nd_reply *reply)
{
    const int before = nd_store_fence_state(e->store, vshard);
    int after = -1;
    if (before == ND_FENCE_OPEN)
        after = arg_equals(how, "close") ? ND_FENCE_CLOSED : -1;
    else if (arg_equals(how, "take"))
        after = before;
    else if (holds && arg_equals(how, "load"))
        after = ND_FENCE_LOADING;
    else if (holds && arg_equals(how, "ready"))
        after = ND_FENCE_CLOSED;
    else if (holds && arg_equals(how, "open"))
        after = ND_FENCE_OPEN;
    const int rc = after < 0 ? 0 : nd_store_fence_set(e->store, vshard, after, token);
    store_failed(e, rc);
    if (after >= 0 && after != before) {
        locks_bump_change_counters(e, vshard);
        if (before == ND_FENCE_LOADING || after == ND_FENCE_LOADING)
            vshard_changed(e, vshard, CHANGE_INSTALLED);
    }
    if (after == ND_FENCE_OPEN)
        e->owes = true; /* now writable: check for downsampled time series values still to be sent to other vShards */
    nd_reply_int(reply, after >= 0);
}

void mirror_apply(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, nd_reply *reply)
{
    uint64_t held = 0;
    const uint64_t token = argv[1].len == 8 ? get64(argv[1].ptr) : 0;
    const int rc = nd_store_fence_token(e->store, vshard, &held);
    if (rc < 0)
        fence_rejects_command(e, rc, row, vshard, argv, 1, reply); /* the arguments name no client key */
    else if (row == e->fence_row)
        apply_write_fence_change(e, vshard, token, held == token, &argv[2], reply);
    else if (held == token)
        apply_mirrored_records(e, vshard, argv, reply);
    else
        nd_reply_int(reply, 0);
}
