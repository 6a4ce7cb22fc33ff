/* shares.c: see shares.h. */
#include "groups/txn/shares.h"

#include "engine/entry.h"
#include "clients/conn.h"
#include "groups/log/receipts.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/execute.h"
#include "groups/txn/locks.h"
#include "groups/upcalls.h"

#define SHARES_HEADER 4
#define SHARE_HEADER 14
#define KEY_BYTES 4

static const char OTHER_RESULTS[] = "ERR applied, but the results do not fit the transaction's commands";

/* ---- dividing ---- */

typedef struct tally {
    uint32_t commands, keys, size;
    uint32_t keys_at, commands_at; /* where the share's next key and command go */
} tally;

/* Returns how many entries the command has in its share's list of keys, and writes them to `to` unless that is NULL. */
static uint32_t list_keys(const command *c, uint8_t *to)
{
    const uint32_t written = c->row->flags & ND_CMD_WRITE ? SHARE_KEY_WRITTEN : 0;
    uint32_t n = 0;
    if (!touches_only_named_keys(c->row)) {
        if (to)
            put32(to, SHARE_KEY_ANY | written);
        return 1;
    }
    for (uint32_t k; (k = nd_cmdrow_nth_key_index(c->row, c->argv, c->argc, n)) != 0; n++)
        if (to)
            put32(to + KEY_BYTES * n, (watch_is_prefix(&c->argv[k]) ? SHARE_KEY_ANY : key_hash(&c->argv[k])) | written);
    return n;
}

bool shares_divide(nd_engine *e, const txn_request *ask, uint32_t size_max, bytes *out)
{
    tally tallies[ND_VSHARDS]; /* valid for `used` only */
    vshard_bits used = {0};
    size_t total = SHARES_HEADER;
    uint16_t n = 0;
    bool needs_space = false;
    command c;
    for (command_cursor at = {0}; next_vshard_command(e, ask, &at, &c);) {
        tally *t = &tallies[c.vshard];
        if (!bit_is_set(used.bits, c.vshard)) {
            bit_set(used.bits, c.vshard);
            *t = (tally){0};
            n++;
        }
        const uint32_t keys = list_keys(&c, NULL), size = (uint32_t)logged_command_size(c.argv, c.argc);
        if (size > size_max)
            return false;
        size_max -= size;
        t->commands++;
        t->keys += keys;
        t->size += size;
        total += KEY_BYTES * keys + size;
        needs_space |= (c.row->flags & ND_CMD_DENYOOM) != 0;
    }
    total += SHARE_HEADER * (size_t)n;
    uint8_t *p = bytes_reserve(out, total);
    out->len += total;
    put16(p, n);
    put16(p + 2, needs_space);
    for (uint32_t v = 0, at = SHARES_HEADER; vshards_find_next(&used, &v); v++) {
        tally *t = &tallies[v];
        put16(p + at, (uint16_t)v);
        put32(p + at + 2, t->commands);
        put32(p + at + 6, t->keys);
        put32(p + at + 10, t->size);
        t->keys_at = at + SHARE_HEADER;
        t->commands_at = t->keys_at + KEY_BYTES * t->keys;
        at = t->commands_at + t->size;
    }
    for (command_cursor at = {0}; next_vshard_command(e, ask, &at, &c);) {
        tally *t = &tallies[c.vshard];
        bytes room = {p, t->commands_at, total};
        t->keys_at += KEY_BYTES * list_keys(&c, p + t->keys_at);
        log_encode(&room, c.row->id, (uint16_t)c.vshard, c.argv, c.argc);
        t->commands_at = (uint32_t)room.len;
    }
    return true;
}

/* ---- reading ---- */

/* Decodes the share at offset *at, and advances *at. Returns false if it overruns the buffer. */
static bool next_share(const nd_arg *encoded, size_t *at, member_share *h)
{
    const uint8_t *p = encoded->ptr + *at;
    if (encoded->len - *at < SHARE_HEADER)
        return false;
    const uint64_t keys = KEY_BYTES * (uint64_t)get32(p + 6), size = get32(p + 10);
    if (keys + size > encoded->len - *at - SHARE_HEADER)
        return false;
    *h = (member_share){.vshard = get16(p),
                        .commands = get32(p + 2),
                        .keys = {p + SHARE_HEADER, (uint32_t)keys},
                        .encoded = {p + SHARE_HEADER + keys, (uint32_t)size}};
    *at += SHARE_HEADER + keys + size;
    return true;
}

static bool has_its_commands(nd_engine *e, const member_share *h)
{
    size_t at = 0;
    for (uint32_t i = 0; i < h->commands; i++) {
        const nd_cmdrow *row = locks_check_next_command(e, &h->encoded, &at, h->vshard);
        if (!row || !share_may_have_command(e, row))
            return false;
    }
    return at == h->encoded.len && h->commands > 0;
}

bool shares_are_well_formed(nd_engine *e, const nd_arg *encoded)
{
    size_t at = SHARES_HEADER;
    member_share h;
    if (encoded->len <= SHARES_HEADER)
        return false;
    for (uint32_t left = get16(encoded->ptr), least = 0; left; left--, least = h.vshard + 1u)
        if (!next_share(encoded, &at, &h) || h.vshard < least || h.vshard >= ND_VSHARDS || !has_its_commands(e, &h))
            return false;
    return at == encoded->len;
}

uint32_t shares_count(const nd_arg *encoded) { return get16(encoded->ptr); }

void shares_decode(const nd_arg *encoded, member_share *shares)
{
    size_t at = SHARES_HEADER;
    for (uint32_t i = 0, n = shares_count(encoded); i < n; i++)
        ND_ASSERT(next_share(encoded, &at, &shares[i]));
}

bool shares_need_space(const nd_arg *encoded) { return get16(encoded->ptr + 2) & 1; }

void share_add_keys_to_lock(const member_share *h, requested_keys *k)
{
    for (uint32_t at = 0; at < h->keys.len; at += KEY_BYTES) {
        const uint32_t key = get32(h->keys.ptr + at);
        if (key & SHARE_KEY_ANY)
            requested_keys_add_all(k, key & SHARE_KEY_WRITTEN);
        else
            requested_keys_add_hash(k, (uint16_t)key, key & SHARE_KEY_WRITTEN);
    }
}

void share_add_written_keys(const member_share *h, write_set *w)
{
    for (uint32_t at = 0; at < h->keys.len; at += KEY_BYTES) {
        const uint32_t key = get32(h->keys.ptr + at);
        if (!(key & SHARE_KEY_WRITTEN))
            continue;
        bit_set(w->vshards.bits, h->vshard);
        if (key & SHARE_KEY_ANY)
            bit_set(w->whole.bits, h->vshard);
        else
            bit_set(w->keys, (uint16_t)key);
    }
}

/* ---- merging ---- */

/* Finds the first result of each vShard. Returns false unless there is exactly one result for each command. */
static bool locate_results(nd_engine *e, const txn_request *ask, const nd_arg *results, share_results *found)
{
    uint32_t counts[ND_VSHARDS]; /* valid for `used` only */
    vshard_bits used = {0};
    uint32_t at = 1;
    command c;
    if (!results->len || results->ptr[0] != SHARE_RESULTS)
        return false;
    for (command_cursor cursor = {0}; next_vshard_command(e, ask, &cursor, &c);) {
        counts[c.vshard] = bit_is_set(used.bits, c.vshard) ? counts[c.vshard] + 1 : 1;
        bit_set(used.bits, c.vshard);
    }
    for (uint32_t v = 0; vshards_find_next(&used, &v); v++) {
        found->next[v] = results->ptr + at;
        for (uint32_t i = 0; i < counts[v]; i++) {
            if (results->len - at < 4 || results->len - at - 4 < get32(results->ptr + at))
                return false;
            at += 4 + get32(results->ptr + at);
        }
    }
    return at == results->len;
}

void shares_merge_results(nd_engine *e, const txn_request *ask, const nd_arg *results, const dest *to)
{
    share_results found;
    if (!locate_results(e, ask, results, &found)) {
        e->reply.len = 0;
        nd_reply_error(&e->reply, OTHER_RESULTS);
        return;
    }
    e->coordinator->merged = &found;
    txn_run_commands(e, ask, to);
    e->coordinator->merged = NULL;
}

static_assert(RECEIPT_RESULTS == SHARE_RESULTS, "the answer to a question is the reply to a divided request");

void shares_reply_from_results(nd_engine *e, const vshard_request *req, const nd_arg *results)
{
    const txn_request ask = txn_decode_request(req->argv, req->argc);
    if (ask.divided) { /* its client's worker merges them */
        deliver_reply(e, req->to, results->ptr, results->len);
        return;
    }
    shares_merge_results(e, &ask, results, req->to);
    deliver_reply(e, req->to, e->reply.buf, e->reply.len);
}
