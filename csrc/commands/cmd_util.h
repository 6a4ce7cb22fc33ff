/* cmd_util.h: what the command families share: argument words, typed look-ups, the error texts of Redis.
 *
 * Used by cmd_*.c only, but for cmd_glob and cmd_is_word. Every function that can fail has already written its reply (or set c->fatal)
 * when it says so: the caller just returns.
 */
#ifndef ND_CMD_UTIL_H
#define ND_CMD_UTIL_H
#include <string.h>
#include <strings.h>

#include "base/slot.h"
#include "commands/cmd.h"
#include "base/num.h"

#define ERR_SYNTAX "ERR syntax error"
#define ERR_NOT_INTEGER "ERR value is not an integer or out of range"
#define ERR_WRONG_TYPE "WRONGTYPE Operation against a key holding the wrong kind of value"
#define ERR_GRAPH_STAYS \
    "ERR a graph cannot be renamed to another hash tag or during an upgrade, nor copied, moved or dumped: use " \
    "GRAPH.COPY"
#define ERR_TOO_LONG "ERR string exceeds maximum allowed size (proto-max-bulk-len)"

/* Records a store failure and returns rc. The worker stops, so no reply is needed. */
static inline int cmd_record_store_error(nd_cmd *c, int rc)
{
    if (c->fatal == 0)
        c->fatal = rc;
    return rc;
}

/* For a write that has nothing to store, but that aborts a WATCH in Redis. */
static inline void cmd_note_empty_write(nd_cmd *c) { cmd_record_store_error(c, nd_store_count_empty_change(c->store)); }

static inline int cmd_count_hit_or_miss(nd_cmd *c, int found)
{
    if (__builtin_expect(found < 0, 0))
        return cmd_record_store_error(c, found);
    c->found += found == 1;
    c->missed += found == 0;
    return found;
}

/* Returns the vShard in which the command looks for this key. */
static inline uint32_t cmd_vshard(const nd_cmd *c, const nd_arg *key)
{
    return __builtin_expect(c->vshard == ND_VSHARD_ANY, 0) ? nd_vshard_of_key(key) : c->vshard;
}

/* Whether the command may read a key that none of its arguments names. It must check before it reads one. */
bool cmd_may_read_unnamed_key(nd_cmd *c, const nd_arg *key);

/* Looks a key up. Returns 1, 0 if it is absent or expired, or < 0 on a fatal error. The row is valid until the next
 * store call. */
static inline int cmd_lookup(nd_cmd *c, const nd_arg *key, nd_row *row)
{
    return cmd_count_hit_or_miss(c, nd_store_get(c->store, cmd_vshard(c, key), key, c->now_ms, true, row));
}

/* Like cmd_lookup, but does not count as a use of the key (TTL, TYPE, OBJECT). */
static inline int cmd_lookup_no_touch(nd_cmd *c, const nd_arg *key, nd_row *row)
{
    return cmd_count_hit_or_miss(c, nd_store_get(c->store, cmd_vshard(c, key), key, c->now_ms, false, row));
}

/* Looks up a key's type, length and expiry time. The bytes of a string or document need cmd_load_range. */
static inline int cmd_lookup_header(nd_cmd *c, const nd_arg *key, bool touch, nd_row *row)
{
    return cmd_count_hit_or_miss(c, nd_store_get_header(c->store, cmd_vshard(c, key), key, c->now_ms, touch, row));
}

/* Makes the bytes from `first` to `last` of argv[1] readable in row->val, and returns that. Call once after a lookup. */
static inline const uint8_t *cmd_load_range(nd_cmd *c, nd_row *row, int64_t first, int64_t last)
{
    if (__builtin_expect(!row->val, 0))
        nd_store_load_range(c->store, &c->argv[1], (uint32_t)first, (uint32_t)last + 1, row);
    return row->val;
}

/* Passes on a lookup's result, but a row that is not a string is answered with WRONGTYPE and counts as a failure (< 0). */
static inline int cmd_require_string(nd_cmd *c, int found, const nd_row *row)
{
    if (found == 1 && __builtin_expect(row->type != ND_TYPE_STRING, 0)) {
        nd_reply_error(c->reply, ERR_WRONG_TYPE);
        return -1;
    }
    return found;
}

static inline int cmd_lookup_string(nd_cmd *c, const nd_arg *key, nd_row *row)
{
    return cmd_require_string(c, cmd_lookup(c, key, row), row);
}

static inline int cmd_lookup_string_header(nd_cmd *c, const nd_arg *key, nd_row *row)
{
    return cmd_require_string(c, cmd_lookup_header(c, key, true, row), row);
}

/* Stores a string value. Returns false on a fatal error. */
static inline bool cmd_put(nd_cmd *c, const nd_arg *key, const void *val, uint32_t len, int64_t expire_ms)
{
    int rc = nd_store_put(c->store, c->vshard, key, ND_TYPE_STRING, val, len, expire_ms);
    return __builtin_expect(rc < 0, 0) ? cmd_record_store_error(c, rc) >= 0 : true;
}

/* Deletes a key. Returns 1 if it existed, 0 if not, or < 0 on a fatal error. */
static inline int cmd_del(nd_cmd *c, const nd_arg *key)
{
    int rc = nd_store_del(c->store, c->vshard, key);
    return rc < 0 ? cmd_record_store_error(c, rc) : rc;
}

/* Whether the type is a collection (coll.h), as opposed to a value stored whole in its row. */
static inline bool cmd_is_collection(uint8_t type)
{
    return type >= ND_TYPE_HASH && type != ND_TYPE_JSON && type != ND_TYPE_GRAPH;
}

/* Case-insensitive equality with a word given in lower case. */
static inline bool cmd_is_word(const nd_arg *arg, const char *lower)
{
    size_t len = strlen(lower);
    if (arg->len != len)
        return false;
    for (size_t i = 0; i < len; i++) {
        uint8_t b = arg->ptr[i];
        if ((b >= 'A' && b <= 'Z' ? b + 32 : b) != (uint8_t)lower[i])
            return false;
    }
    return true;
}

/* Returns the type's name as the TYPE command reports it. */
static inline const char *cmd_type_name(uint8_t type)
{
    static const char *const names[] = {
        [ND_TYPE_STRING] = "string",   [ND_TYPE_HASH] = "hash",         [ND_TYPE_SET] = "set",
        [ND_TYPE_ZSET] = "zset",       [ND_TYPE_LIST] = "list",         [ND_TYPE_STREAM] = "stream",
        [ND_TYPE_JSON] = "ReJSON-RL",  [ND_TYPE_TIMED] = "hash",        [ND_TYPE_SERIES] = "TSDB-TYPE",
        [ND_TYPE_COLD] = "TSDB-TYPE",  [ND_TYPE_VECTORS] = "vectorset", [ND_TYPE_GRAPH] = "graphdata",
        [ND_TYPE_BLOOM] = "MBbloom--",
    };
    return type < sizeof names / sizeof *names && names[type] ? names[type] : "none";
}

static inline bool cmd_is_series(uint8_t type) { return type == ND_TYPE_SERIES || type == ND_TYPE_COLD; }

/* Whether the argument is the type's name, in any case. */
static inline bool cmd_is_type(const nd_arg *arg, uint8_t type)
{
    const char *name = cmd_type_name(type);
    return arg->len == strlen(name) && strncasecmp((const char *)arg->ptr, name, arg->len) == 0;
}

/* Parses an integer argument. Returns false after replying "value is not an integer or out of range". */
static inline bool cmd_parse_int(nd_cmd *c, const nd_arg *arg, int64_t *out)
{
    if (nd_parse_i64(arg->ptr, arg->len, out))
        return true;
    nd_reply_error(c->reply, ERR_NOT_INTEGER);
    return false;
}

/* The unit of an expiry argument, and whether it is relative or absolute. */
typedef enum cmd_unit { CMD_SECONDS, CMD_MILLISECONDS, CMD_AT_SECONDS, CMD_AT_MILLISECONDS } cmd_unit;

/* Converts the positive time of SET, GETEX or SETEX to an absolute one. Returns false after replying with an error,
 * which names the command `name`. */
bool cmd_parse_expiry(nd_cmd *c, const nd_arg *arg, cmd_unit unit, const char *name, int64_t *expire_ms);
/* Sets the expiry of an existing row; 0 removes it. Returns false on a fatal error. */
bool cmd_set_expiry(nd_cmd *c, const nd_arg *key, int64_t expire_ms);
/* Like cmd_set_expiry, but deletes the row if the time has passed. */
bool cmd_expire_at(nd_cmd *c, const nd_arg *key, int64_t expire_ms);
/* Whether BY or GET of SORT name keys outside of the vShard, or may do so. */
bool sort_may_read_other_vshards(const nd_arg *argv, uint32_t argc, uint32_t vshard);
/* Whether a command with the flag LATEST has that option. */
bool series_has_latest_option(const nd_arg *argv, uint32_t argc);
/* Calls nd_store_edit_begin, after deleting any expired row if `found` is 0. Returns NULL on a fatal error. */
uint8_t *cmd_begin_value_edit(nd_cmd *c, const nd_arg *key, int found, uint32_t lo, uint32_t hi, uint32_t len_new);
/* cffi:begin */
/* Glob as Redis matches keys: * ? [a-z] [^a] and \ to quote; bytes, case-sensitive.
 * Costs at most pattern times text. */
bool cmd_glob(const uint8_t *pattern, uint32_t pattern_len, const uint8_t *text, uint32_t text_len);
/* cffi:end */
#endif
