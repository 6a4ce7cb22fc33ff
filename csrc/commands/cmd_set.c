/* cmd_set.c: sets. Replies and error texts are those of Redis 7.0, the order of members is the store's. */
#include "commands/bag.h"

static bool has_member(nd_coll *h, const nd_arg *member)
{
    nd_place p;
    return nd_coll_find(h, ND_TREE_MAIN, member, &p);
}

static bool add_member(nd_coll *h, const nd_arg *member)
{
    nd_place p;
    if (nd_coll_find(h, ND_TREE_MAIN, member, &p))
        return false;
    nd_coll_put(h, &p, member, &(nd_arg){0});
    return true;
}

static bool remove_member(nd_coll *h, const nd_arg *member)
{
    nd_place p;
    return nd_coll_find(h, ND_TREE_MAIN, member, &p) && nd_coll_remove(h, &p, 1);
}

/* ---- members ---- */

static void cmd_sadd(nd_cmd *c)
{
    int64_t added = 0;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_SET, &h);
    for (uint32_t i = 2; i < c->argc && !cmd_stopped(c); i++)
        added += add_member(&h, cmd_arg(c, i));
    cmd_reply_int(c, added);
}

static void cmd_srem(nd_cmd *c)
{
    int64_t removed = 0;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_SET, &h);
    for (uint32_t i = 2; i < c->argc; i++)
        removed += remove_member(&h, cmd_arg(c, i));
    cmd_reply_int(c, removed);
}

static void cmd_smove(nd_cmd *c)
{
    nd_coll from;
    cmd_open_coll(c, 1, ND_TYPE_SET, &from);
    if (!from.exists) {
        cmd_reply_int(c, 0);
        return;
    }
    nd_coll to;
    cmd_open_coll(c, 2, ND_TYPE_SET, &to);
    bool same = nd_bytes_equal(&from.key, &to.key);
    bool moved = !cmd_stopped(c) && (same ? has_member(&from, cmd_arg(c, 3)) : remove_member(&from, cmd_arg(c, 3)));
    if (moved && !same)
        add_member(&to, cmd_arg(c, 3));
    cmd_reply_int(c, moved);
}

static void cmd_sismember(nd_cmd *c)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_SET, &h);
    cmd_reply_int(c, has_member(&h, cmd_arg(c, 2)));
}

static void cmd_smismember(nd_cmd *c)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_SET, &h);
    cmd_reply_array(c, c->argc - 2);
    for (uint32_t i = 2; i < c->argc; i++)
        cmd_reply_int(c, has_member(&h, cmd_arg(c, i)));
}

static void cmd_scard(nd_cmd *c)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_SET, &h);
    cmd_reply_int(c, (int64_t)nd_coll_count(&h));
}

static void cmd_smembers(nd_cmd *c)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_SET, &h);
    uint64_t count = nd_coll_count(&h);
    size_t at = c->reply->len;
    nd_walker w;
    nd_elem e;
    cmd_reply_set_header(c, count);
    nd_walker_begin(&w, &h, ND_TREE_MAIN, 0, count, false);
    while (cmd_reply_fits(c, at) && nd_walker_next(&w, &e))
        cmd_reply_bulk(c, &e.key);
    nd_walker_end(&w);
}

/* Draws one member at a time from those that remain. */
static void cmd_spop(nd_cmd *c)
{
    bool many = c->argc > 2;
    if (c->argc > 3)
        cmd_error(c, ERR_SYNTAX);
    uint64_t count = many ? (uint64_t)cmd_arg_in_range(c, 2, 0, INT64_MAX, ERR_NOT_POSITIVE) : 1;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_SET, &h);
    size_t at = c->reply->len, bytes = 0;
    uint64_t taken = 0, left = nd_coll_count(&h);
    nd_place p;
    while (taken < count && left > 0 && !cmd_stopped(c) && nd_coll_at(&h, ND_TREE_MAIN, cmd_random(c) % left, &p) &&
           (taken == 0 || bytes + p.elem.size + CMD_TAKEN_FRAME <= CMD_TAKEN_BYTES_MAX)) {
        cmd_reply_bulk(c, &p.elem.key);
        bytes += p.elem.size + CMD_TAKEN_FRAME;
        nd_coll_remove(&h, &p, 1);
        taken++;
        left--;
    }
    if (many)
        cmd_insert_set_header(c, at, taken);
    else if (taken == 0)
        cmd_reply_nil(c);
}

static void cmd_srandmember(nd_cmd *c) { cmd_random_elems(c, ND_TYPE_SET); }

static void cmd_sscan(nd_cmd *c) { cmd_scan_elems(c, ND_TYPE_SET); }

/* ---- several sets ---- */

/* Opens the sets argv[first..end). The caller frees the array. */
static nd_coll *open_sets(nd_cmd *c, uint32_t first, uint32_t end)
{
    nd_coll *sets = malloc((end - first + 1) * sizeof *sets);
    ND_ASSERT(sets);
    for (uint32_t i = first; i < end; i++)
        cmd_open_coll(c, i, ND_TYPE_SET, &sets[i - first]);
    return sets;
}

/* Collects up to `limit` members of `base` that are in all other sets (`in`), or in none of them. */
static void filter_members(nd_cmd *c, nd_coll *sets, uint32_t n, uint32_t base, bool in, uint64_t limit, bag *to)
{
    nd_walker w;
    nd_elem e;
    bool added;
    nd_walker_begin(&w, &sets[base], ND_TREE_MAIN, 0, UINT64_MAX, false);
    while (to->n < limit && !cmd_stopped(c) && nd_walker_next(&w, &e)) {
        uint32_t i = 0;
        while (i < n && (i == base || has_member(&sets[i], &e.key) == in))
            i++;
        if (i == n)
            bag_add(to, &e.key, &added);
    }
    nd_walker_end(&w);
}

static void intersect_sets(nd_cmd *c, uint32_t first, uint32_t end, uint64_t limit, bag *to)
{
    nd_coll *sets = open_sets(c, first, end);
    uint32_t base = 0;
    uint64_t least = UINT64_MAX;
    for (uint32_t i = 0; i < end - first && !cmd_stopped(c); i++) {
        uint64_t count = nd_coll_count(&sets[i]);
        base = count < least ? i : base;
        least = count < least ? count : least;
    }
    if (!cmd_stopped(c) && least > 0)
        filter_members(c, sets, end - first, base, true, limit, to);
    free(sets);
}

static void subtract_sets(nd_cmd *c, uint32_t first, bag *to)
{
    nd_coll *sets = open_sets(c, first, c->argc);
    if (!cmd_stopped(c))
        filter_members(c, sets, c->argc - first, 0, false, UINT64_MAX, to);
    free(sets);
}

static void union_sets(nd_cmd *c, uint32_t first, bag *to)
{
    nd_coll *sets = open_sets(c, first, c->argc);
    for (uint32_t i = 0; i < c->argc - first && !cmd_stopped(c); i++)
        filter_members(c, &sets[i], 1, 0, true, UINT64_MAX, to);
    free(sets);
}

static void reply_bag(nd_cmd *c, bag *b)
{
    size_t at = c->reply->len;
    cmd_reply_set_header(c, b->n);
    for (uint32_t i = 0; i < b->n && cmd_reply_fits(c, at); i++) {
        nd_arg member = bag_member(b, &b->v[i]);
        cmd_reply_bulk(c, &member);
    }
    bag_free(b);
}

static void store_bag(nd_cmd *c, bag *b)
{
    nd_coll to = cmd_coll_new(c, 1, ND_TYPE_SET);
    if (!cmd_stopped(c))
        bag_store_at_key(b, &to);
    cmd_reply_int(c, b->n);
    bag_free(b);
}

static void cmd_sinter(nd_cmd *c)
{
    bag b = {0};
    intersect_sets(c, 1, c->argc, UINT64_MAX, &b);
    reply_bag(c, &b);
}

static void cmd_sunion(nd_cmd *c)
{
    bag b = {0};
    union_sets(c, 1, &b);
    reply_bag(c, &b);
}

static void cmd_sdiff(nd_cmd *c)
{
    bag b = {0};
    subtract_sets(c, 1, &b);
    reply_bag(c, &b);
}

static void cmd_sinterstore(nd_cmd *c)
{
    bag b = {0};
    intersect_sets(c, 2, c->argc, UINT64_MAX, &b);
    store_bag(c, &b);
}

static void cmd_sunionstore(nd_cmd *c)
{
    bag b = {0};
    union_sets(c, 2, &b);
    store_bag(c, &b);
}

static void cmd_sdiffstore(nd_cmd *c)
{
    bag b = {0};
    subtract_sets(c, 2, &b);
    store_bag(c, &b);
}

static void cmd_sintercard(nd_cmd *c)
{
    uint32_t end = cmd_index_after_keys(c, 1, "ERR numkeys should be greater than 0",
                                        "ERR Number of keys can't be greater than number of args");
    uint64_t limit = 0;
    bag b = {0};
    for (uint32_t i = end; i < c->argc && !cmd_stopped(c); i += 2) {
        if (i + 1 < c->argc && cmd_is_word(cmd_arg(c, i), "limit"))
            limit = (uint64_t)cmd_arg_in_range(c, i + 1, 0, INT64_MAX, "ERR LIMIT can't be negative");
        else
            cmd_error(c, ERR_SYNTAX);
    }
    if (!cmd_stopped(c))
        intersect_sets(c, 2, end, limit ? limit : UINT64_MAX, &b);
    cmd_reply_int(c, b.n);
    bag_free(&b);
}

const nd_cmd_reg nd_cmds_set[] = {
    {"sadd", cmd_sadd},
    {"srem", cmd_srem},
    {"smove", cmd_smove},
    {"sismember", cmd_sismember},
    {"smismember", cmd_smismember},
    {"scard", cmd_scard},
    {"smembers", cmd_smembers},
    {"spop", cmd_spop},
    {"srandmember", cmd_srandmember},
    {"sscan", cmd_sscan},
    {"sinter", cmd_sinter},
    {"sunion", cmd_sunion},
    {"sdiff", cmd_sdiff},
    {"sinterstore", cmd_sinterstore},
    {"sunionstore", cmd_sunionstore},
    {"sdiffstore", cmd_sdiffstore},
    {"sintercard", cmd_sintercard},
    {NULL, NULL},
};
