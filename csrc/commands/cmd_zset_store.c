/* cmd_zset_store.c: unions, intersections and differences of sorted sets. Members of plain sets have the score 1. */
#include "commands/zset.h"

#include <math.h>

typedef struct source {
    nd_coll h;
    double weight;
    uint64_t count;
    uint32_t number;
} source;

typedef enum what { UNION, INTER, DIFF } what;
typedef enum aggregate { SUM, MIN, MAX, COUNT } aggregate; /* COUNT sums the weights of the sets with the member */

typedef struct sources {
    source *v;
    uint32_t n, end; /* end: index of the first argument after the keys */
    aggregate how;
    bool scores;
    uint64_t limit;
} sources;

static void open_sources(nd_cmd *c, uint32_t count, const char *name, sources *s)
{
    char none[96];
    int64_t n = cmd_arg_int(c, count);
    snprintf(none, sizeof none, "ERR at least 1 input key is needed for '%s' command", name);
    if (n < 1)
        cmd_error(c, none);
    if (n > (int64_t)c->argc - count - 1)
        cmd_error(c, ERR_SYNTAX);
    if (cmd_stopped(c))
        return;
    s->n = (uint32_t)n;
    s->end = count + 1 + s->n;
    s->v = calloc(s->n, sizeof *s->v);
    ND_ASSERT(s->v);
    for (uint32_t i = 0; i < s->n && !cmd_stopped(c); i++) {
        nd_row row;
        bool set = cmd_lookup(c, cmd_arg(c, count + 1 + i), &row) == 1 && row.type == ND_TYPE_SET;
        s->v[i].weight = 1;
        s->v[i].number = i;
        cmd_open_coll(c, count + 1 + i, set ? ND_TYPE_SET : ND_TYPE_ZSET, &s->v[i].h);
        s->v[i].count = nd_coll_count(&s->v[i].h);
    }
}

static void parse_options(nd_cmd *c, sources *s, what what, bool store)
{
    static const char *const names[] = {"sum", "min", "max", "count"};
    for (uint32_t i = s->end; i < c->argc && !cmd_stopped(c); i++) {
        if (what != DIFF && cmd_is_word(cmd_arg(c, i), "weights") && i + s->n < c->argc) {
            for (uint32_t k = 0; k < s->n; k++)
                s->v[k].weight = cmd_arg_double(c, ++i, "ERR weight value is not a float");
        } else if (what != DIFF && cmd_is_word(cmd_arg(c, i), "aggregate") && i + 1 < c->argc) {
            uint32_t k = 0;
            while (k < 4 && !cmd_is_word(cmd_arg(c, i + 1), names[k]))
                k++;
            if (k == 4)
                cmd_error(c, ERR_SYNTAX);
            s->how = (aggregate)k;
            i++;
        } else if (!store && cmd_is_word(cmd_arg(c, i), "withscores")) {
            s->scores = true;
        } else {
            cmd_error(c, ERR_SYNTAX);
        }
    }
}

static int compare_cardinalities(const void *a, const void *b)
{
    const source *x = a, *y = b;
    return x->count != y->count ? (x->count > y->count) - (x->count < y->count) : x->number < y->number ? -1 : 1;
}

static double nan_to_zero(double v) { return isnan(v) ? 0 : v; }

static double aggregate_scores(double a, double b, aggregate how)
{
    if (how == SUM || how == COUNT)
        return nan_to_zero(a + b); /* inf + -inf would be NaN */
    return how == MIN ? (b < a ? b : a) : (b > a ? b : a);
}

static nd_arg decode_member(const source *s, const nd_elem *e, double *score)
{
    bool scored = s->h.type == ND_TYPE_ZSET;
    *score = scored ? score_decode(e->key.ptr) : 1;
    return scored ? (nd_arg){e->key.ptr + SCORE_BYTES, e->key.len - SCORE_BYTES} : e->key;
}

static bool find_score(source *s, const nd_arg *member, double *score)
{
    nd_place p;
    if (s->h.type == ND_TYPE_ZSET)
        return s->h.exists && zset_score(&s->h, member, score);
    *score = 1;
    return s->h.exists && nd_coll_find(&s->h, ND_TREE_MAIN, member, &p);
}

static double weighted_score(const source *from, double score, aggregate how)
{
    return how == COUNT ? from->weight : score * from->weight;
}

/* Whether a member of the first source belongs in the result; sets *score to its score there. An infinite score with
 * weight 0 stays NaN here and is left to aggregate_scores(), because existing logs depend on that. */
static bool belongs_in_result(sources *s, what what, const nd_arg *member, double *score)
{
    double other;
    for (uint32_t i = 1; i < s->n && what != UNION; i++) {
        bool there = find_score(&s->v[i], member, &other);
        if (there == (what == DIFF))
            return false;
        if (there)
            *score = aggregate_scores(*score, weighted_score(&s->v[i], other, s->how), s->how);
    }
    return true;
}

static void combine_sources(nd_cmd *c, sources *s, what what, bag *to)
{
    bool added;
    if (cmd_stopped(c))
        return;
    if (what != DIFF)
        qsort(s->v, s->n, sizeof *s->v, compare_cardinalities);
    for (uint32_t i = 0; i < (what == UNION ? s->n : 1); i++) {
        nd_walker w;
        nd_elem e;
        nd_walker_begin(&w, &s->v[i].h, ND_TREE_MAIN, 0, s->v[i].count, false);
        while (to->n < s->limit && !cmd_stopped(c) && nd_walker_next(&w, &e)) {
            double score;
            nd_arg member = decode_member(&s->v[i], &e, &score);
            score = what == DIFF ? score : nan_to_zero(weighted_score(&s->v[i], score, s->how));
            if (!belongs_in_result(s, what, &member, &score))
                continue;
            if (member.len > ND_SORTED_KEY_BYTES_MAX - SCORE_BYTES)
                cmd_refuse(c, ERR_MEMBER_TOO_LONG);
            bag_item *item = bag_add(to, &member, &added);
            item->score = added ? score : aggregate_scores(item->score, score, s->how);
        }
        nd_walker_end(&w);
    }
}

static void combine_and_reply(nd_cmd *c, what what, const char *name)
{
    sources s = {.limit = UINT64_MAX};
    bag b = {0};
    size_t at = c->reply->len;
    open_sources(c, 1, name, &s);
    parse_options(c, &s, what, false);
    combine_sources(c, &s, what, &b);
    if (!cmd_stopped(c)) {
        bag_sort(&b);
        nd_reply_pairs(c->reply, b.n, s.scores);
    }
    for (uint32_t i = 0; i < b.n && cmd_reply_fits(c, at); i++) {
        nd_arg member = bag_member(&b, &b.v[i]);
        if (s.scores)
            nd_reply_pair(c->reply);
        cmd_reply_bulk(c, &member);
        if (s.scores)
            cmd_reply_double(c, b.v[i].score);
    }
    bag_free(&b);
    free(s.v);
}

static void combine_and_store(nd_cmd *c, what what, const char *name)
{
    sources s = {.limit = UINT64_MAX};
    bag b = {0};
    open_sources(c, 2, name, &s);
    parse_options(c, &s, what, true);
    combine_sources(c, &s, what, &b);
    nd_coll to = cmd_coll_new(c, 1, ND_TYPE_ZSET);
    if (!cmd_stopped(c)) {
        bag_sort(&b);
        bag_store_at_key(&b, &to);
    }
    cmd_reply_int(c, b.n);
    bag_free(&b);
    free(s.v);
}

static void cmd_zunion(nd_cmd *c) { combine_and_reply(c, UNION, "zunion"); }

static void cmd_zinter(nd_cmd *c) { combine_and_reply(c, INTER, "zinter"); }

static void cmd_zdiff(nd_cmd *c) { combine_and_reply(c, DIFF, "zdiff"); }

static void cmd_zunionstore(nd_cmd *c) { combine_and_store(c, UNION, "zunionstore"); }

static void cmd_zinterstore(nd_cmd *c) { combine_and_store(c, INTER, "zinterstore"); }

static void cmd_zdiffstore(nd_cmd *c) { combine_and_store(c, DIFF, "zdiffstore"); }

static void cmd_zintercard(nd_cmd *c)
{
    sources s = {.limit = UINT64_MAX};
    bag b = {0};
    open_sources(c, 1, "zintercard", &s);
    for (uint32_t i = s.end; i < c->argc && !cmd_stopped(c); i += 2) {
        if (i + 1 < c->argc && cmd_is_word(cmd_arg(c, i), "limit"))
            s.limit = (uint64_t)cmd_arg_in_range(c, i + 1, 0, INT64_MAX, "ERR LIMIT can't be negative");
        else
            cmd_error(c, ERR_SYNTAX);
    }
    s.limit = s.limit ? s.limit : UINT64_MAX;
    combine_sources(c, &s, INTER, &b);
    cmd_reply_int(c, b.n);
    bag_free(&b);
    free(s.v);
}

const nd_cmd_reg nd_cmds_zset_store[] = {
    {"zunion", cmd_zunion},
    {"zinter", cmd_zinter},
    {"zdiff", cmd_zdiff},
    {"zunionstore", cmd_zunionstore},
    {"zinterstore", cmd_zinterstore},
    {"zdiffstore", cmd_zdiffstore},
    {"zintercard", cmd_zintercard},
    {NULL, NULL},
};
