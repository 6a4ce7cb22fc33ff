/* cmd_list.c: lists. Replies and error texts are those of Redis 7.0. */
#include "commands/typed.h"
#include "store/fetch.h"

#define LEAF_BYTES_LOW 512 /* a low estimate of the bytes in a leaf */

static void insert_at(nd_coll *h, uint64_t rank, const nd_arg *value)
{
    nd_place p;
    nd_coll_at(h, ND_TREE_MAIN, rank, &p);
    p.found = false; /* insert instead of replacing */
    nd_coll_put(h, &p, value, &(nd_arg){0});
}

/* ---- pushing ---- */

static void push_command(nd_cmd *c, bool left, bool always)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_LIST, &h);
    uint64_t count = nd_coll_count(&h);
    for (uint32_t i = 2; i < c->argc && (count > 0 || always) && !cmd_stopped(c); i++, count++)
        insert_at(&h, left ? 0 : count, cmd_arg(c, i));
    cmd_reply_int(c, (int64_t)count);
}

static void cmd_lpush(nd_cmd *c) { push_command(c, true, true); }

static void cmd_rpush(nd_cmd *c) { push_command(c, false, true); }

static void cmd_lpushx(nd_cmd *c) { push_command(c, true, false); }

static void cmd_rpushx(nd_cmd *c) { push_command(c, false, false); }

static bool element_equals(const nd_elem *e, const nd_arg *value)
{
    return e->key.len == value->len && (value->len == 0 || memcmp(e->key.ptr, value->ptr, value->len) == 0);
}

static void cmd_linsert(nd_cmd *c)
{
    bool after = cmd_is_word(cmd_arg(c, 2), "after");
    if (!after && !cmd_is_word(cmd_arg(c, 2), "before"))
        cmd_error(c, ERR_SYNTAX);
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_LIST, &h);
    uint64_t count = nd_coll_count(&h), rank = 0;
    nd_walker w;
    nd_elem e;
    bool found = false;
    nd_walker_begin(&w, &h, ND_TREE_MAIN, 0, count, false);
    while (!found && nd_walker_next(&w, &e)) {
        found = element_equals(&e, cmd_arg(c, 3));
        rank += !found;
    }
    nd_walker_end(&w);
    if (found && !cmd_stopped(c))
        insert_at(&h, rank + after, cmd_arg(c, 4));
    cmd_reply_int(c, count == 0 ? 0 : found ? (int64_t)count + 1 : -1);
}

/* ---- reading ---- */

static void cmd_llen(nd_cmd *c)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_LIST, &h);
    cmd_reply_int(c, (int64_t)nd_coll_count(&h));
}

/* Finds an element by index; negative ones count from the end. Returns false if it is out of range. */
static bool find_by_index(nd_coll *h, int64_t index, nd_place *p)
{
    index = index < 0 ? index + (int64_t)nd_coll_count(h) : index;
    return index >= 0 && nd_coll_at(h, ND_TREE_MAIN, (uint64_t)index, p);
}

static void cmd_lindex(nd_cmd *c)
{
    nd_place p;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_LIST, &h);
    int64_t index = h.exists ? cmd_arg_int(c, 2) : 0;
    if (!cmd_stopped(c) && find_by_index(&h, index, &p))
        cmd_reply_bulk(c, &p.elem.key);
    else
        cmd_reply_nil(c);
}

static void reply_elems(nd_cmd *c, nd_coll *h, uint64_t rank, uint64_t n, bool back)
{
    size_t at = c->reply->len;
    nd_walker w;
    nd_elem e;
    cmd_reply_array(c, n);
    nd_walker_begin(&w, h, ND_TREE_MAIN, rank, n, back);
    while (cmd_reply_fits(c, at) && nd_walker_next(&w, &e))
        cmd_reply_bulk(c, &e.key);
    nd_walker_end(&w);
}

/* Clips the indexes first..last to the list, as [*from, *from + n). Returns n. */
static uint64_t clip_range(nd_coll *h, int64_t first, int64_t last, uint64_t *from)
{
    int64_t count = (int64_t)nd_coll_count(h);
    first = first < 0 ? first + count : first;
    last = last < 0 ? last + count : last;
    first = first < 0 ? 0 : first;
    last = last >= count ? count - 1 : last;
    *from = (uint64_t)first;
    return first > last ? 0 : (uint64_t)(last - first + 1);
}

static void cmd_lrange(nd_cmd *c)
{
    int64_t first = cmd_arg_int(c, 2), last = cmd_arg_int(c, 3);
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_LIST, &h);
    uint64_t from, n = clip_range(&h, first, last, &from);
    reply_elems(c, &h, from, n, false);
    if (c->fatal == ND_STORE_DEFERRED && n) /* fetch the whole range at once, as far as a reply can hold it */
        nd_coll_read_ahead(&h, ND_TREE_MAIN, from, from + n, false, (uint32_t)(c->max_reply_size / LEAF_BYTES_LOW));
}

static uint64_t parse_lpos_limit(nd_cmd *c, uint32_t i, const char *text)
{
    int64_t v = cmd_arg_in_range(c, i, 0, INT64_MAX, text);
    return v == 0 ? UINT64_MAX : (uint64_t)v;
}

static void cmd_lpos(nd_cmd *c)
{
    int64_t rank = 1;
    uint64_t count = 1, length = UINT64_MAX, found = 0, seen = 0;
    bool many = false;
    for (uint32_t i = 3; i < c->argc && !cmd_stopped(c); i += 2) {
        if (i + 1 < c->argc && cmd_is_word(cmd_arg(c, i), "rank")) {
            rank = cmd_arg_int(c, i + 1);
            if (rank == 0)
                cmd_error(c,
                          "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use "
                          "negative to start from the end of the list");
        } else if (i + 1 < c->argc && cmd_is_word(cmd_arg(c, i), "count")) {
            count = parse_lpos_limit(c, i + 1, "ERR COUNT can't be negative");
            many = true;
        } else if (i + 1 < c->argc && cmd_is_word(cmd_arg(c, i), "maxlen")) {
            length = parse_lpos_limit(c, i + 1, "ERR MAXLEN can't be negative");
        } else {
            cmd_error(c, ERR_SYNTAX);
        }
    }
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_LIST, &h);
    uint64_t size = nd_coll_count(&h), skip = (rank < 0 ? 0 - (uint64_t)rank : (uint64_t)rank) - 1;
    size_t at = c->reply->len;
    nd_walker w;
    nd_elem e;
    nd_walker_begin(&w, &h, ND_TREE_MAIN, rank < 0 ? size - 1 : 0, size < length ? size : length, rank < 0);
    for (; found < count && !cmd_stopped(c) && nd_walker_next(&w, &e); seen++) {
        if (!element_equals(&e, cmd_arg(c, 2)) || (skip > 0 && skip--))
            continue;
        cmd_reply_int(c, (int64_t)(rank < 0 ? size - 1 - seen : seen));
        found++;
    }
    nd_walker_end(&w);
    if (many)
        cmd_insert_array_header(c, at, found);
    else if (found == 0)
        cmd_reply_nil(c);
}

/* ---- changing ---- */

static void cmd_lset(nd_cmd *c)
{
    nd_place p;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_LIST, &h);
    if (!h.exists)
        cmd_error(c, ERR_NO_KEY);
    int64_t index = cmd_arg_int(c, 2);
    if (!cmd_stopped(c) && !find_by_index(&h, index, &p))
        cmd_error(c, "ERR index out of range");
    if (!cmd_stopped(c))
        nd_coll_put(&h, &p, cmd_arg(c, 3), &(nd_arg){0});
    cmd_reply_ok(c);
}

static void cmd_ltrim(nd_cmd *c)
{
    int64_t first = cmd_arg_int(c, 2), last = cmd_arg_int(c, 3);
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_LIST, &h);
    uint64_t from, count = nd_coll_count(&h), n = clip_range(&h, first, last, &from);
    if (n == 0 && h.exists && !cmd_stopped(c)) {
        nd_coll_build(&h, NULL, 0);
    } else if (!cmd_stopped(c)) {
        cmd_remove_range(&h, from + n, count - from - n);
        cmd_remove_range(&h, 0, from);
        if (h.exists)
            cmd_note_empty_write(c);
    }
    cmd_reply_ok(c);
}

static void cmd_lrem(nd_cmd *c)
{
    int64_t count = cmd_arg_int(c, 2);
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_LIST, &h);
    uint64_t size = nd_coll_count(&h), n = count == 0 ? UINT64_MAX : count < 0 ? 0 - (uint64_t)count : (uint64_t)count;
    uint64_t rank = count < 0 ? size - 1 : 0, removed = 0;
    bool back = count < 0;
    nd_walker w;
    nd_elem e;
    nd_walker_begin(&w, &h, ND_TREE_MAIN, rank, size, back);
    for (; removed < n && !cmd_stopped(c) && nd_walker_next(&w, &e); rank += back ? (uint64_t)-1 : 1) {
        if (!element_equals(&e, cmd_arg(c, 3)))
            continue;
        cmd_remove_range(&h, rank, 1);
        removed++;
        if (!back) { /* the later elements have moved up */
            rank--;
            w.rank--;
        }
    }
    nd_walker_end(&w);
    cmd_reply_int(c, (int64_t)removed);
}

/* ---- popping ---- */

static void pop_many(nd_cmd *c, nd_coll *h, uint64_t n, bool left)
{
    uint64_t count = nd_coll_count(h), from = left ? 0 : count - 1;
    n = n == 0 ? 0 : cmd_limit_pop_count(h, from, n < count ? n : count, !left);
    if (cmd_stopped(c))
        return;
    reply_elems(c, h, from, n, !left);
    cmd_remove_range(h, left ? 0 : count - n, n);
}

static void pop_command(nd_cmd *c, bool left, const char *name)
{
    if (c->argc > 3)
        cmd_wrong_arity(c, name);
    int64_t n = c->argc == 3 ? cmd_arg_in_range(c, 2, 0, INT64_MAX, ERR_NOT_POSITIVE) : 1;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_LIST, &h);
    nd_place p;
    if (cmd_stopped(c))
        return;
    if (!h.exists && c->argc == 3) {
        nd_reply_nil_array(c->reply);
    } else if (c->argc == 3) {
        pop_many(c, &h, (uint64_t)n, left);
    } else if (find_by_index(&h, left ? 0 : -1, &p)) {
        cmd_reply_bulk(c, &p.elem.key);
        nd_coll_remove(&h, &p, 1);
    } else {
        cmd_reply_nil(c);
    }
}

static void cmd_lpop(nd_cmd *c) { pop_command(c, true, "lpop"); }

static void cmd_rpop(nd_cmd *c) { pop_command(c, false, "rpop"); }

/* Parses LEFT or RIGHT. */
static bool parse_side(nd_cmd *c, uint32_t i)
{
    bool left = i < c->argc && cmd_is_word(cmd_arg(c, i), "left");
    if (!left && (i >= c->argc || !cmd_is_word(cmd_arg(c, i), "right")))
        cmd_error(c, ERR_SYNTAX);
    return left;
}

static void lmove_command(nd_cmd *c, bool from_left, bool to_left)
{
    nd_place p;
    nd_coll from;
    cmd_open_coll(c, 1, ND_TYPE_LIST, &from);
    if (!from.exists) {
        cmd_reply_nil(c);
        return;
    }
    nd_coll to;
    cmd_open_coll(c, 2, ND_TYPE_LIST, &to);
    if (cmd_stopped(c) || !find_by_index(&from, from_left ? 0 : -1, &p))
        return;
    uint8_t *copy = malloc((size_t)p.elem.key.len + 1);
    ND_ASSERT(copy);
    nd_arg value = {copy, p.elem.key.len};
    memcpy(copy, p.elem.key.ptr, value.len);
    bool same = nd_bytes_equal(&from.key, &to.key);
    if (!same || nd_coll_count(&from) > 1) { /* rotating a single element would only lose the key's expiry */
        find_by_index(&from, from_left ? 0 : -1, &p);
        nd_coll_remove(&from, &p, 1);
        nd_coll *into = same ? &from : &to;
        insert_at(into, to_left ? 0 : nd_coll_count(into), &value);
    } else {
        cmd_note_empty_write(c);
    }
    cmd_reply_bulk(c, &value);
    free(copy);
}

static void cmd_lmove(nd_cmd *c)
{
    bool from_left = parse_side(c, 3), to_left = parse_side(c, 4);
    if (!cmd_stopped(c))
        lmove_command(c, from_left, to_left);
}

static void cmd_rpoplpush(nd_cmd *c) { lmove_command(c, false, true); }

/* Pops from the first non-empty list of those that argv[count] counts. `waits`: the blocking form. */
static void pop_first_nonempty(nd_cmd *c, uint32_t count, bool waits)
{
    uint32_t end = cmd_index_after_keys(c, count, "ERR numkeys should be greater than 0", ERR_SYNTAX);
    bool left = parse_side(c, end);
    uint64_t n = cmd_parse_count_option(c, end + 1);
    if (waits && !cmd_blocking_may_run_now(c, ND_TYPE_LIST, count + 1, end, 1))
        return;
    for (uint32_t i = count + 1; i < end && !cmd_stopped(c); i++) {
        nd_coll h;
        cmd_open_coll(c, i, ND_TYPE_LIST, &h);
        if (!h.exists)
            continue;
        nd_reply_array(c->reply, 2);
        cmd_reply_key(c, i);
        pop_many(c, &h, n, left);
        return;
    }
    if (!cmd_stopped(c))
        nd_reply_nil_array(c->reply);
}

static void cmd_lmpop(nd_cmd *c) { pop_first_nonempty(c, 1, false); }

/* ---- attempts of blocking commands ---- */

static void cmd_blmpop(nd_cmd *c) { pop_first_nonempty(c, 2, true); }

static void cmd_blmove(nd_cmd *c)
{
    bool from_left = parse_side(c, 3), to_left = parse_side(c, 4);
    if (cmd_blocking_may_run_now(c, ND_TYPE_LIST, 1, 2, 5))
        lmove_command(c, from_left, to_left);
}

static void cmd_brpoplpush(nd_cmd *c)
{
    if (cmd_blocking_may_run_now(c, ND_TYPE_LIST, 1, 2, 3))
        lmove_command(c, false, true);
}

static void blocking_pop_command(nd_cmd *c, bool left)
{
    nd_place p;
    if (!cmd_blocking_may_run_now(c, ND_TYPE_LIST, 1, c->argc - 1, c->argc - 1))
        return;
    for (uint32_t i = 1; i < c->argc - 1 && !cmd_stopped(c); i++) {
        nd_coll h;
        cmd_open_coll(c, i, ND_TYPE_LIST, &h);
        if (!h.exists || !find_by_index(&h, left ? 0 : -1, &p))
            continue;
        nd_reply_array(c->reply, 2);
        cmd_reply_key(c, i);
        cmd_reply_bulk(c, &p.elem.key);
        nd_coll_remove(&h, &p, 1);
        return;
    }
    if (!cmd_stopped(c))
        nd_reply_nil_array(c->reply);
}

static void cmd_blpop(nd_cmd *c) { blocking_pop_command(c, true); }

static void cmd_brpop(nd_cmd *c) { blocking_pop_command(c, false); }

const nd_cmd_reg nd_cmds_list[] = {
    {"lpush", cmd_lpush},
    {"rpush", cmd_rpush},
    {"lpushx", cmd_lpushx},
    {"rpushx", cmd_rpushx},
    {"linsert", cmd_linsert},
    {"llen", cmd_llen},
    {"lindex", cmd_lindex},
    {"lrange", cmd_lrange},
    {"lpos", cmd_lpos},
    {"lset", cmd_lset},
    {"ltrim", cmd_ltrim},
    {"lrem", cmd_lrem},
    {"lpop", cmd_lpop},
    {"rpop", cmd_rpop},
    {"lmove", cmd_lmove},
    {"rpoplpush", cmd_rpoplpush},
    {"lmpop", cmd_lmpop},
    {"blpop", cmd_blpop},
    {"brpop", cmd_brpop},
    {"blmove", cmd_blmove},
    {"brpoplpush", cmd_brpoplpush},
    {"blmpop", cmd_blmpop},
    {NULL, NULL},
};
