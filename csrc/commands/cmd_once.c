/* cmd_once.c: ONCE token command …: a write that is applied at most once, however often it is retried.
 *
 * The token is a client-generated version 7 UUID (RFC 9562), whose first 48 bits are its creation time in ms. The same
 * log entry that applies the command stores its reply in a row next to the command's keys. So the reply exists exactly
 * when the write does, even after a crash, and a retry gets it. Row and token expire ten minutes after the token's
 * creation. An older token is refused, because it is no longer known whether it was used.
 *
 * The row's key is described in once.h. Its value is the u64 hash of the command's arguments, then the reply as
 * ND_RESP_KEPT (reply.h).
 */
#include "commands/cmd_util.h"
#include "store/once.h"
#include "store/rowhash.h"

#define TOKEN_BYTES 16
#define TOKEN_TEXT 36
#define KEPT_MS 600000
#define HASH_BYTES 8

/* Parses a UUID such as "018f2e5a-7b3c-7def-8123-456789abcdef", in either case. */
static bool parse_token(const nd_arg *text, uint8_t token[TOKEN_BYTES])
{
    if (text->len != TOKEN_TEXT)
        return false;
    uint32_t digits = 0;
    for (uint32_t i = 0; i < TOKEN_TEXT; i++) {
        uint8_t b = text->ptr[i], low = b | 32;
        if (i == 8 || i == 13 || i == 18 || i == 23) {
            if (b != '-')
                return false;
            continue;
        }
        bool letter = low >= 'a' && low <= 'f';
        if (!letter && (b < '0' || b > '9'))
            return false;
        uint8_t digit = letter ? low - 'a' + 10 : b - '0';
        token[digits / 2] = (uint8_t)(digits % 2 ? token[digits / 2] | digit : digit << 4);
        digits++;
    }
    return token[6] >> 4 == 7 && token[8] >> 6 == 2;
}

static int64_t token_time_ms(const uint8_t token[TOKEN_BYTES])
{
    int64_t ms = 0;
    for (int i = 0; i < 6; i++)
        ms = ms << 8 | token[i];
    return ms;
}

static uint64_t command_fingerprint(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    uint64_t hash = row->id;
    for (uint32_t i = 1; i < argc; i++)
        hash = hash * 0x9e3779b97f4a7c15u + nd_rowhash_key(argv[i].ptr, argv[i].len);
    return hash;
}

/* Runs the wrapped command, and stores its reply for retries. */
static void run_and_save_reply(nd_cmd *c, const nd_cmdrow *row, const nd_arg *key, uint64_t hash, int64_t expire_ms)
{
    nd_reply kept;
    nd_reply_init(&kept);
    kept.resp = ND_RESP_KEPT;
    nd_reply_raw(&kept, &hash, HASH_BYTES);
    nd_cmd inner = *c;
    inner.argv += 2;
    inner.argc -= 2;
    inner.reply = &kept;
    row->fn(&inner);
    c->fatal = inner.fatal;
    c->owes = inner.owes;
    c->reply->refused |= kept.refused;
    if (inner.lacks && inner.stopped) { /* the command had no effect, so no reply is stored */
        c->lacks = inner.lacks;
        c->stopped = true;
        nd_reply_from_stored(c->reply, kept.buf + HASH_BYTES, kept.len - HASH_BYTES);
        nd_reply_free(&kept);
        return;
    }
    int rc =
        c->fatal ? 0 : nd_store_put(c->store, c->vshard, key, ND_TYPE_ANSWER, kept.buf, (uint32_t)kept.len, expire_ms);
    if (rc < 0)
        cmd_record_store_error(c, rc);
    nd_reply_from_stored(c->reply, kept.buf + HASH_BYTES, kept.len - HASH_BYTES);
    nd_reply_free(&kept);
}

static void cmd_once(nd_cmd *c)
{
    uint32_t at;
    uint8_t name[ND_ONCE_KEY_BYTES] = ND_OWN_PREFIX, *token = name + ND_OWN_PREFIX_BYTES;
    const nd_cmdrow *row = nd_cmdtab_find(c->tab, c->argv, c->argc);
    row = nd_cmdtab_unwrap_once(c->tab, row, c->argv, c->argc, &at);
    ND_ASSERT(row && row->fn); /* checked before it was proposed, and at replay */
    if (!parse_token(&c->argv[1], token)) {
        nd_reply_error(c->reply, "ERR a token must be a version 7 UUID, such as 018f2e5a-7b3c-7def-8123-456789abcdef");
        return;
    }
    int64_t expire_ms = token_time_ms(token) + KEPT_MS;
    if (expire_ms <= c->now_ms) {
        nd_reply_error(c->reply, "EXPIRED this token is more than ten minutes old: nothing was applied now, but an "
                                 "earlier attempt may have been");
        return;
    }
    if (expire_ms > c->now_ms + 2 * KEPT_MS) {
        nd_reply_non_redis_error(c->reply,
                                 "ERR the token's time is more than ten minutes ahead of the node's: check the clocks");
        return;
    }
    nd_arg key = {name, sizeof name};
    nd_row kept;
    const uint64_t hash = command_fingerprint(row, c->argv + at, c->argc - at);
    int found = cmd_lookup_no_touch(c, &key, &kept);
    if (found < 0)
        return;
    if (found == 0) {
        run_and_save_reply(c, row, &key, hash, expire_ms);
        return;
    }
    if (kept.type == ND_TYPE_ANSWER && kept.len >= HASH_BYTES && memcmp(kept.val, &hash, HASH_BYTES) == 0)
        nd_reply_from_stored(c->reply, kept.val + HASH_BYTES, kept.len - HASH_BYTES);
    else
        nd_reply_error(c->reply, "ERR this token was used for another command");
}

const nd_cmd_reg nd_cmds_once[] = {{"once", cmd_once}, {NULL, NULL}};
