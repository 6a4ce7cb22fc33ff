/* cmd_zset.c: sorted sets: members, scores, ranges. Commands that join several keys are in cmd_zset_store.c. */
#include "commands/zset.h"

#define ERR_LEX "ERR min or max not valid string range item"

/* ---- adding ---- */

static uint32_t parse_zadd_options(nd_cmd *c, uint32_t *first)
{
    static const struct {
        const char *word;
        uint32_t bit;
    } words[] = {{"nx", ZADD_NX}, {"xx", ZADD_XX}, {"gt", ZADD_GT},
                 {"lt", ZADD_LT}, {"ch", ZADD_CH}, {"incr", ZADD_INCR}};
    uint32_t how = 0, w = 0;
    for (*first = 2; *first < c->argc; ++*first) {
        for (w = 0; w < 6 && !cmd_is_word(cmd_arg(c, *first), words[w].word);)
            w++;
        if (w == 6)
            break;
        how |= words[w].bit;
    }
    return how;
}

static void check_options(nd_cmd *c, uint32_t how, uint32_t elements)
{
    bool gt = how & ZADD_GT, lt = how & ZADD_LT, nx = how & ZADD_NX;
    if (elements == 0 || elements % 2 != 0)
        cmd_error(c, ERR_SYNTAX);
    if (nx && (how & ZADD_XX))
        cmd_error(c, "ERR XX and NX options at the same time are not compatible");
    if ((gt && nx) || (lt && nx) || (gt && lt))
        cmd_error(c, "ERR GT, LT, and/or NX options at the same time are not compatible");
    if ((how & ZADD_INCR) && elements > 2)
        cmd_error(c, "ERR INCR option supports a single increment-element pair");
}

static void check_score_member_pairs(nd_cmd *c, uint32_t first)
{
    for (uint32_t i = first; i + 1 < c->argc && !cmd_stopped(c); i += 2) {
        cmd_arg_double(c, i, ERR_NOT_FLOAT);
        if (c->argv[i + 1].len > ND_SORTED_KEY_BYTES_MAX - SCORE_BYTES)
            cmd_refuse(c, ERR_MEMBER_TOO_LONG);
    }
}

static void zadd_command(nd_cmd *c, uint32_t more)
{
    uint32_t first, how = parse_zadd_options(c, &first) | more;
    int64_t added = 0, updated = 0;
    zadd_result done = ZADD_NOTHING;
    double score = 0;
    check_options(c, how, c->argc - first);
    check_score_member_pairs(c, first);
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    for (uint32_t i = first; i + 1 < c->argc && !cmd_stopped(c); i += 2) {
        score = cmd_arg_double(c, i, ERR_NOT_FLOAT);
        done = zset_add(&h, cmd_arg(c, i + 1), how, &score);
        added += done == ZADD_ADDED;
        updated += done == ZADD_UPDATED;
    }
    if (done == ZADD_NAN)
        cmd_error(c, "ERR resulting score is not a number (NaN)");
    if (!(how & ZADD_INCR))
        cmd_reply_int(c, how & ZADD_CH ? added + updated : added);
    else if (done == ZADD_NOTHING)
        cmd_reply_nil(c);
    else
        cmd_reply_double(c, score);
}

static void cmd_zadd(nd_cmd *c) { zadd_command(c, 0); }

static void cmd_zincrby(nd_cmd *c) { zadd_command(c, ZADD_INCR); }

static void cmd_zrem(nd_cmd *c)
{
    int64_t removed = 0;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    for (uint32_t i = 2; i < c->argc; i++)
        removed += zset_remove(&h, cmd_arg(c, i));
    cmd_reply_int(c, removed);
}

/* ---- one member ---- */

static void cmd_zcard(nd_cmd *c)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    cmd_reply_int(c, (int64_t)nd_coll_count(&h));
}

static void reply_score(nd_cmd *c, nd_coll *h, const nd_arg *member)
{
    double score;
    if (zset_score(h, member, &score))
        cmd_reply_double(c, score);
    else
        cmd_reply_nil(c);
}

static void cmd_zscore(nd_cmd *c)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    reply_score(c, &h, cmd_arg(c, 2));
}

static void cmd_zmscore(nd_cmd *c)
{
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    cmd_reply_array(c, c->argc - 2);
    for (uint32_t i = 2; i < c->argc; i++)
        reply_score(c, &h, cmd_arg(c, i));
}

static void reply_rank(nd_cmd *c, bool back)
{
    const char *name = back ? "zrevrank" : "zrank";
    const bool scored = c->argc == 4;
    uint64_t rank;
    nd_coll h;
    if (c->argc > 4)
        cmd_wrong_arity(c, name);
    if (scored && !cmd_is_word(cmd_arg(c, 3), "withscore"))
        cmd_error(c, ERR_SYNTAX);
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    const bool found = !cmd_stopped(c) && zset_rank(&h, cmd_arg(c, 2), &rank);
    if (found && scored)
        cmd_reply_array(c, 2);
    if (found)
        cmd_reply_int(c, (int64_t)(back ? nd_coll_count(&h) - 1 - rank : rank));
    if (found && scored)
        reply_score(c, &h, cmd_arg(c, 2));
    if (!found && !cmd_stopped(c) && scored)
        nd_reply_nil_array(c->reply);
    else if (!found)
        cmd_reply_nil(c);
}

static void cmd_zrank(nd_cmd *c) { reply_rank(c, false); }

static void cmd_zrevrank(nd_cmd *c) { reply_rank(c, true); }

/* ---- ranges ---- */

typedef enum by { BY_RANK, BY_SCORE, BY_LEX } by;

typedef struct range {
    by by;
    bool back, scores, limited;
    int64_t skip, count; /* count: negative = all */
} range;

/* Parses a score bound as Redis does: strtod must accept the whole text. */
static double parse_score_bound(nd_cmd *c, uint32_t i, bool *open)
{
    const nd_arg *arg = cmd_arg(c, i);
    double v = 0;
    *open = arg->len > 0 && arg->ptr[0] == '(';
    if (!cmd_stopped(c) && !cmd_parse_bound(&(nd_arg){arg->ptr + *open, arg->len - *open}, &v))
        cmd_error(c, ERR_NO_FLOAT_RANGE);
    return v;
}

static zspan rank_span_of_score_range(nd_cmd *c, nd_coll *h, uint32_t min, uint32_t max)
{
    bool min_open, max_open;
    double from = parse_score_bound(c, min, &min_open), to = parse_score_bound(c, max, &max_open);
    if (cmd_stopped(c))
        return (zspan){0, 0};
    return (zspan){zset_rank_of_score(h, from, min_open), zset_rank_of_score(h, to, !max_open)};
}

static bool lex_is_valid(const nd_arg *arg)
{
    bool end = arg->len == 1 && (arg->ptr[0] == '-' || arg->ptr[0] == '+');
    return end || (arg->len > 0 && (arg->ptr[0] == '(' || arg->ptr[0] == '['));
}

/* Returns the rank of a lexicographic bound, assuming that all members have the same score. */
static uint64_t rank_of_lex(nd_coll *h, const nd_arg *bound, bool max)
{
    if (bound->ptr[0] == '-' || bound->ptr[0] == '+')
        return bound->ptr[0] == '-' ? 0 : nd_coll_count(h);
    nd_arg member = {bound->ptr + 1, bound->len - 1};
    return zset_rank_of_member(h, &member, (bound->ptr[0] == '[') == max);
}

static zspan rank_span_of_lex_range(nd_cmd *c, nd_coll *h, uint32_t min, uint32_t max)
{
    if (!lex_is_valid(cmd_arg(c, min)) || !lex_is_valid(cmd_arg(c, max)))
        cmd_error(c, ERR_LEX);
    if (cmd_stopped(c))
        return (zspan){0, 0};
    return (zspan){rank_of_lex(h, cmd_arg(c, min), false), rank_of_lex(h, cmd_arg(c, max), true)};
}

static zspan span_of_ranks(nd_cmd *c, nd_coll *h, int64_t from, int64_t to, bool back)
{
    int64_t count = (int64_t)nd_coll_count(h);
    from = from < 0 ? from + count : from;
    to = to < 0 ? to + count : to;
    from = from < 0 ? 0 : from;
    to = to >= count ? count - 1 : to;
    if (from > to || cmd_stopped(c))
        return (zspan){0, 0};
    return back ? (zspan){(uint64_t)(count - 1 - to), (uint64_t)(count - from)}
                : (zspan){(uint64_t)from, (uint64_t)to + 1};
}

/* Narrows the span by LIMIT, which counts in the direction of the range. */
static zspan apply_limit(zspan s, const range *r)
{
    uint64_t n = s.to > s.from ? s.to - s.from : 0;
    if (!r->limited)
        return n ? s : (zspan){0, 0};
    if (r->skip < 0 || (uint64_t)r->skip >= n)
        return (zspan){0, 0};
    n -= (uint64_t)r->skip;
    n = r->count >= 0 && (uint64_t)r->count < n ? (uint64_t)r->count : n;
    return r->back ? (zspan){s.to - (uint64_t)r->skip - n, s.to - (uint64_t)r->skip}
                   : (zspan){s.from + (uint64_t)r->skip, s.from + (uint64_t)r->skip + n};
}

static range parse_range_options(nd_cmd *c, uint32_t first, range r, bool any, bool store)
{
    for (uint32_t i = first; i < c->argc && !cmd_stopped(c); i++) {
        const nd_arg *word = cmd_arg(c, i);
        if (!store && cmd_is_word(word, "withscores"))
            r.scores = true;
        else if (cmd_is_word(word, "limit") && i + 2 < c->argc) {
            r.limited = true;
            r.skip = cmd_arg_int(c, ++i);
            r.count = cmd_arg_int(c, ++i);
        } else if (any && cmd_is_word(word, "rev"))
            r.back = true;
        else if (any && cmd_is_word(word, "byscore"))
            r.by = BY_SCORE;
        else if (any && cmd_is_word(word, "bylex"))
            r.by = BY_LEX;
        else
            cmd_error(c, ERR_SYNTAX);
    }
    if (r.limited && r.by == BY_RANK && r.count != -1)
        cmd_error(c, "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX");
    r.limited = r.limited && r.by != BY_RANK;
    if (r.scores && r.by == BY_LEX)
        cmd_error(c, "ERR syntax error, WITHSCORES not supported in combination with BYLEX");
    return r;
}

/* Converts the bounds in argv[key + 1] and argv[key + 2] to ranks. They are parsed before the key is looked up. */
static zspan resolve_range(nd_cmd *c, nd_coll *h, uint32_t key, const range *r)
{
    uint32_t min = key + 1 + (r->back && r->by != BY_RANK), max = 2 * key + 3 - min;
    int64_t from = r->by == BY_RANK ? cmd_arg_int(c, min) : 0, to = r->by == BY_RANK ? cmd_arg_int(c, max) : 0;
    nd_coll none = {.fatal = &c->fatal, .type = ND_TYPE_ZSET};
    if (r->by == BY_SCORE)
        rank_span_of_score_range(c, &none, min, max);
    else if (r->by == BY_LEX)
        rank_span_of_lex_range(c, &none, min, max);
    cmd_open_coll(c, key, ND_TYPE_ZSET, h);
    zspan s = r->by == BY_SCORE ? rank_span_of_score_range(c, h, min, max)
              : r->by == BY_LEX ? rank_span_of_lex_range(c, h, min, max)
                                : span_of_ranks(c, h, from, to, r->back);
    return apply_limit(s, r);
}

static void reply_member(nd_cmd *c, const nd_elem *e, bool scores)
{
    nd_arg member = {e->key.ptr + SCORE_BYTES, e->key.len - SCORE_BYTES};
    if (scores)
        nd_reply_pair(c->reply);
    cmd_reply_bulk(c, &member);
    if (scores)
        cmd_reply_double(c, score_decode(e->key.ptr));
}

static void reply_range(nd_cmd *c, range r)
{
    nd_coll h;
    zspan s = resolve_range(c, &h, 1, &r);
    size_t at = c->reply->len;
    nd_walker w;
    nd_elem e;
    if (cmd_stopped(c))
        return;
    nd_reply_pairs(c->reply, s.to - s.from, r.scores);
    nd_walker_begin(&w, &h, ND_TREE_MAIN, r.back ? s.to - 1 : s.from, s.to - s.from, r.back);
    while (cmd_reply_fits(c, at) && nd_walker_next(&w, &e))
        reply_member(c, &e, r.scores);
    nd_walker_end(&w);
}

static void cmd_zrange(nd_cmd *c) { reply_range(c, parse_range_options(c, 4, (range){0}, true, false)); }

/* The legacy range commands. ZREVRANGE takes only WITHSCORES, and none takes the newer options of ZRANGE. */
static void cmd_zrevrange(nd_cmd *c) { reply_range(c, parse_range_options(c, 4, (range){.back = true}, false, false)); }

static void cmd_zrangebyscore(nd_cmd *c)
{
    reply_range(c, parse_range_options(c, 4, (range){.by = BY_SCORE}, false, false));
}

static void cmd_zrevrangebyscore(nd_cmd *c)
{
    reply_range(c, parse_range_options(c, 4, (range){.by = BY_SCORE, .back = true}, false, false));
}

static void cmd_zrangebylex(nd_cmd *c)
{
    reply_range(c, parse_range_options(c, 4, (range){.by = BY_LEX}, false, false));
}

static void cmd_zrevrangebylex(nd_cmd *c)
{
    reply_range(c, parse_range_options(c, 4, (range){.by = BY_LEX, .back = true}, false, false));
}

static void cmd_zrangestore(nd_cmd *c)
{
    range r = parse_range_options(c, 5, (range){0}, true, true);
    nd_coll h, to = cmd_coll_new(c, 1, ND_TYPE_ZSET);
    zspan s = resolve_range(c, &h, 2, &r);
    nd_walker w;
    nd_elem e;
    bag b = {0};
    bool added;
    nd_walker_begin(&w, &h, ND_TREE_MAIN, s.from, s.to - s.from, false);
    while (nd_walker_next(&w, &e)) {
        nd_arg member = {e.key.ptr + SCORE_BYTES, e.key.len - SCORE_BYTES};
        bag_add(&b, &member, &added)->score = score_decode(e.key.ptr);
    }
    nd_walker_end(&w);
    if (!cmd_stopped(c))
        bag_store_at_key(&b, &to);
    cmd_reply_int(c, b.n);
    bag_free(&b);
}

static void count_range(nd_cmd *c, by by)
{
    nd_coll h;
    zspan s = resolve_range(c, &h, 1, &(range){.by = by});
    cmd_reply_int(c, (int64_t)(s.to - s.from));
}

static void cmd_zcount(nd_cmd *c) { count_range(c, BY_SCORE); }

static void cmd_zlexcount(nd_cmd *c) { count_range(c, BY_LEX); }

static void remove_range(nd_cmd *c, by by)
{
    nd_coll h;
    zspan s = resolve_range(c, &h, 1, &(range){.by = by});
    if (!cmd_stopped(c))
        zset_remove_span(&h, s);
    cmd_reply_int(c, (int64_t)(s.to - s.from));
}

static void cmd_zremrangebyrank(nd_cmd *c) { remove_range(c, BY_RANK); }

static void cmd_zremrangebyscore(nd_cmd *c) { remove_range(c, BY_SCORE); }

static void cmd_zremrangebylex(nd_cmd *c) { remove_range(c, BY_LEX); }

/* ---- popping ---- */

/* Pops the first or last n members, as many as fit in one reply, as an array of pairs. */
static void pop_members(nd_cmd *c, nd_coll *h, uint64_t n, bool last, bool nested)
{
    uint64_t count = nd_coll_count(h), from = last ? count - 1 : 0;
    n = cmd_limit_pop_count(h, from, n < count ? n : count, last);
    nd_walker w;
    nd_elem e;
    if (cmd_stopped(c))
        return;
    if (nested)
        nd_reply_array(c->reply, n);
    else
        nd_reply_pairs(c->reply, n, true);
    nd_walker_begin(&w, h, ND_TREE_MAIN, from, n, last);
    while (nd_walker_next(&w, &e)) {
        if (nested)
            nd_reply_array(c->reply, 2);
        reply_member(c, &e, !nested);
        if (nested)
            cmd_reply_double(c, score_decode(e.key.ptr));
    }
    nd_walker_end(&w);
    zset_remove_span(h, last ? (zspan){count - n, count} : (zspan){0, n});
}

static void pop_one(nd_cmd *c, nd_coll *h, bool last)
{
    uint64_t count = nd_coll_count(h), rank = last ? count - 1 : 0;
    nd_place p;
    cmd_reply_array(c, count > 0 ? 2 : 0);
    if (count == 0 || cmd_stopped(c) || !nd_coll_at(h, ND_TREE_MAIN, rank, &p))
        return;
    reply_member(c, &p.elem, false);
    cmd_reply_double(c, score_decode(p.elem.key.ptr));
    zset_remove_span(h, (zspan){rank, rank + 1});
}

static void pop_command(nd_cmd *c, bool last)
{
    if (c->argc > 3)
        cmd_error(c, ERR_SYNTAX);
    int64_t n = c->argc == 3 ? cmd_arg_in_range(c, 2, 0, INT64_MAX, ERR_NOT_POSITIVE) : 1;
    nd_coll h;
    cmd_open_coll(c, 1, ND_TYPE_ZSET, &h);
    if (c->argc == 2)
        pop_one(c, &h, last);
    else
        pop_members(c, &h, (uint64_t)n, last, false);
}

static void cmd_zpopmin(nd_cmd *c) { pop_command(c, false); }

static void cmd_zpopmax(nd_cmd *c) { pop_command(c, true); }

/* Pops from the first non-empty set of those that argv[count] counts. `waits`: the blocking form. */
static void pop_first_nonempty(nd_cmd *c, uint32_t count, bool waits)
{
    uint32_t end = cmd_index_after_keys(c, count, "ERR numkeys should be greater than 0", ERR_SYNTAX);
    bool last = end < c->argc && cmd_is_word(cmd_arg(c, end), "max");
    if (end >= c->argc || (!last && !cmd_is_word(cmd_arg(c, end), "min")))
        cmd_error(c, ERR_SYNTAX);
    uint64_t n = cmd_parse_count_option(c, end + 1);
    if (waits && !cmd_blocking_may_run_now(c, ND_TYPE_ZSET, count + 1, end, 1))
        return;
    for (uint32_t i = count + 1; i < end && !cmd_stopped(c); i++) {
        nd_coll h;
        cmd_open_coll(c, i, ND_TYPE_ZSET, &h);
        if (!h.exists)
            continue;
        nd_reply_array(c->reply, 2);
        cmd_reply_key(c, i);
        pop_members(c, &h, n, last, true);
        return;
    }
    if (!cmd_stopped(c))
        nd_reply_nil_array(c->reply);
}

static void cmd_zmpop(nd_cmd *c) { pop_first_nonempty(c, 1, false); }

static void cmd_bzmpop(nd_cmd *c) { pop_first_nonempty(c, 2, true); }

static void blocking_pop_command(nd_cmd *c, bool last)
{
    nd_place p;
    if (!cmd_blocking_may_run_now(c, ND_TYPE_ZSET, 1, c->argc - 1, c->argc - 1))
        return;
    for (uint32_t i = 1; i < c->argc - 1 && !cmd_stopped(c); i++) {
        nd_coll h;
        cmd_open_coll(c, i, ND_TYPE_ZSET, &h);
        uint64_t rank = last && h.exists ? nd_coll_count(&h) - 1 : 0;
        if (!h.exists || !nd_coll_at(&h, ND_TREE_MAIN, rank, &p))
            continue;
        nd_reply_array(c->reply, 3);
        cmd_reply_key(c, i);
        reply_member(c, &p.elem, false);
        cmd_reply_double(c, score_decode(p.elem.key.ptr));
        zset_remove_span(&h, (zspan){rank, rank + 1});
        return;
    }
    if (!cmd_stopped(c))
        nd_reply_nil_array(c->reply);
}

static void cmd_bzpopmin(nd_cmd *c) { blocking_pop_command(c, false); }

static void cmd_bzpopmax(nd_cmd *c) { blocking_pop_command(c, true); }

static void cmd_zrandmember(nd_cmd *c) { cmd_random_elems(c, ND_TYPE_ZSET); }

static void cmd_zscan(nd_cmd *c) { cmd_scan_elems(c, ND_TYPE_ZSET); }

const nd_cmd_reg nd_cmds_zset[] = {
    {"zadd", cmd_zadd},
    {"zincrby", cmd_zincrby},
    {"zrem", cmd_zrem},
    {"zcard", cmd_zcard},
    {"zscore", cmd_zscore},
    {"zmscore", cmd_zmscore},
    {"zrank", cmd_zrank},
    {"zrevrank", cmd_zrevrank},
    {"zrange", cmd_zrange},
    {"zrevrange", cmd_zrevrange},
    {"zrangebyscore", cmd_zrangebyscore},
    {"zrevrangebyscore", cmd_zrevrangebyscore},
    {"zrangebylex", cmd_zrangebylex},
    {"zrevrangebylex", cmd_zrevrangebylex},
    {"zrangestore", cmd_zrangestore},
    {"zcount", cmd_zcount},
    {"zlexcount", cmd_zlexcount},
    {"zremrangebyrank", cmd_zremrangebyrank},
    {"zremrangebyscore", cmd_zremrangebyscore},
    {"zremrangebylex", cmd_zremrangebylex},
    {"zpopmin", cmd_zpopmin},
    {"zpopmax", cmd_zpopmax},
    {"zmpop", cmd_zmpop},
    {"bzpopmin", cmd_bzpopmin},
    {"bzpopmax", cmd_bzpopmax},
    {"bzmpop", cmd_bzmpop},
    {"zrandmember", cmd_zrandmember},
    {"zscan", cmd_zscan},
    {NULL, NULL},
};
