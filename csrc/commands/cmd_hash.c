/* cmd_hash.c: hashes. Replies and error texts are those of Redis 7.0. */
#include <math.h>

#include "commands/hash.h"

enum { FIELDS = 1, VALUES = 2 };

/* ---- one field ---- */

static void reply_field(nd_cmd *c, nd_coll *h, const nd_arg *field)
{
    nd_place p;
    if (hash_find(c, h, field, &p, NULL))
        cmd_reply_bulk(c, &p.elem.val);
    else
        cmd_reply_nil(c);
}

static void cmd_hget(nd_cmd *c)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    reply_field(c, &h, cmd_arg(c, 2));
}

static void cmd_hstrlen(nd_cmd *c)
{
    nd_place p;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    cmd_reply_int(c, hash_find(c, &h, cmd_arg(c, 2), &p, NULL) ? p.elem.val.len : 0);
}

static void cmd_hexists(nd_cmd *c)
{
    nd_place p;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    cmd_reply_int(c, hash_find(c, &h, cmd_arg(c, 2), &p, NULL));
}

static void cmd_hlen(nd_cmd *c)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    cmd_reply_int(c, (int64_t)hash_count(&h, c->now_ms));
}

static void cmd_hmget(nd_cmd *c)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    size_t at = c->reply->len;
    cmd_reply_array(c, c->argc - 2);
    for (uint32_t i = 2; i < c->argc && cmd_reply_fits(c, at); i++)
        reply_field(c, &h, cmd_arg(c, i));
}

/* ---- changes ---- */

/* Sets the field-value pairs from argv[2] on. Returns the number of new fields. */
static int64_t set_pairs(nd_cmd *c, const char *name)
{
    int64_t added = 0;
    nd_place p;
    if (c->argc % 2 != 0)
        cmd_wrong_arity(c, name);
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    for (uint32_t i = 2; i < c->argc && !cmd_stopped(c); i += 2) {
        added += !hash_find(c, &h, cmd_arg(c, i), &p, NULL);
        hash_put(&h, &p, cmd_arg(c, i), cmd_arg(c, i + 1), 0);
    }
    return added;
}

static void cmd_hset(nd_cmd *c)
{
    int64_t added = set_pairs(c, "hset");
    cmd_reply_int(c, added);
}

static void cmd_hmset(nd_cmd *c)
{
    set_pairs(c, "hmset");
    cmd_reply_ok(c);
}

static void cmd_hsetnx(nd_cmd *c)
{
    nd_place p;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    bool found = hash_find(c, &h, cmd_arg(c, 2), &p, NULL);
    if (!found && !cmd_stopped(c))
        hash_put(&h, &p, cmd_arg(c, 2), cmd_arg(c, 3), 0);
    cmd_reply_int(c, !found);
}

static void cmd_hdel(nd_cmd *c)
{
    int64_t removed = 0;
    nd_place p;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    for (uint32_t i = 2; i < c->argc; i++)
        if (hash_find(c, &h, cmd_arg(c, i), &p, NULL)) {
            hash_remove(&h, &p, cmd_arg(c, i));
            removed++;
        }
    cmd_reply_int(c, removed);
}

static void cmd_hincrby(nd_cmd *c)
{
    int64_t by = cmd_arg_int(c, 3), value = 0, time_ms;
    char text[ND_I64_CHARS];
    nd_place p;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    if (hash_find(c, &h, cmd_arg(c, 2), &p, &time_ms) && !nd_parse_i64(p.elem.val.ptr, p.elem.val.len, &value))
        cmd_error(c, "ERR hash value is not an integer");
    else if (ckd_add(&value, value, by))
        cmd_error(c, "ERR increment or decrement would overflow");
    if (cmd_stopped(c))
        return;
    hash_put(&h, &p, cmd_arg(c, 2), &(nd_arg){(const uint8_t *)text, nd_print_i64(text, value)}, time_ms);
    cmd_reply_int(c, value);
}

static void cmd_hincrbyfloat(nd_cmd *c)
{
    long double by = 0, value = 0;
    char text[ND_LONG_DOUBLE_CHARS];
    int64_t time_ms;
    nd_place p;
    if (!nd_parse_long_double(c->argv[3].ptr, c->argv[3].len, &by))
        cmd_error(c, ERR_NOT_FLOAT);
    else if (isinf(by))
        cmd_error(c, "ERR value is NaN or Infinity");
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    if (hash_find(c, &h, cmd_arg(c, 2), &p, &time_ms) && !nd_parse_long_double(p.elem.val.ptr, p.elem.val.len, &value))
        cmd_error(c, "ERR hash value is not a float");
    value = nd_add_long_double(value, by);
    if (isnan(value) || isinf(value))
        cmd_error(c, "ERR increment would produce NaN or Infinity");
    if (cmd_stopped(c))
        return;
    nd_arg sum = {(const uint8_t *)text, nd_print_long_double(text, value)};
    hash_put(&h, &p, cmd_arg(c, 2), &sum, time_ms);
    cmd_reply_bulk(c, &sum);
}

/* ---- many fields ---- */

static void reply_elem(nd_cmd *c, const nd_elem *e, int what)
{
    if (what & FIELDS)
        cmd_reply_bulk(c, &e->key);
    if (what & VALUES)
        cmd_reply_bulk(c, &e->val);
}

static void reply_whole_hash(nd_cmd *c, int what)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_HASH, &h);
    uint64_t count = hash_count(&h, c->now_ms);
    size_t at = c->reply->len;
    nd_walker w;
    nd_elem e;
    if (cmd_stopped(c))
        return;
    if (what == (FIELDS | VALUES))
        nd_reply_map(c->reply, count);
    else
        nd_reply_array(c->reply, count);
    nd_walker_begin(&w, &h, ND_TREE_MAIN, 0, nd_coll_count(&h), false);
    while (cmd_reply_fits(c, at) && nd_walker_next(&w, &e))
        if (hash_field_is_live(&h, c->now_ms, &e))
            reply_elem(c, &e, what);
    nd_walker_end(&w);
}

static void cmd_hgetall(nd_cmd *c) { reply_whole_hash(c, FIELDS | VALUES); }

static void cmd_hkeys(nd_cmd *c) { reply_whole_hash(c, FIELDS); }

static void cmd_hvals(nd_cmd *c) { reply_whole_hash(c, VALUES); }

static void cmd_hrandfield(nd_cmd *c) { cmd_random_elems(c, ND_TYPE_HASH); }

static void cmd_hscan(nd_cmd *c) { cmd_scan_elems(c, ND_TYPE_HASH); }

const nd_cmd_reg nd_cmds_hash[] = {
    {"hget", cmd_hget},
    {"hstrlen", cmd_hstrlen},
    {"hexists", cmd_hexists},
    {"hlen", cmd_hlen},
    {"hmget", cmd_hmget},
    {"hset", cmd_hset},
    {"hmset", cmd_hmset},
    {"hsetnx", cmd_hsetnx},
    {"hdel", cmd_hdel},
    {"hincrby", cmd_hincrby},
    {"hincrbyfloat", cmd_hincrbyfloat},
    {"hgetall", cmd_hgetall},
    {"hkeys", cmd_hkeys},
    {"hvals", cmd_hvals},
    {"hrandfield", cmd_hrandfield},
    {"hscan", cmd_hscan},
    {NULL, NULL},
};
