/* cmd_vset_near.c: VSIM and VLINKS, which find the members most similar to a member or vector. This search is exact. */
#include "commands/vset/near.h"

#define ERR_SIM "ERR syntax error in VSIM command"

typedef struct candidate { /* a result candidate */
    double similarity;
    uint8_t *bytes; /* the member's name, followed by its attributes */
    uint32_t len, attributes;
} candidate;

/* Returns < 0 if a ranks before b. */
static int compare_candidates(const candidate *a, const candidate *b)
{
    if (a->similarity != b->similarity)
        return a->similarity > b->similarity ? -1 : 1;
    const int order = memcmp(a->bytes, b->bytes, a->len < b->len ? a->len : b->len);
    return order ? order : (a->len > b->len) - (a->len < b->len);
}

static void sift_down(vsim *s, uint64_t i, uint64_t n)
{
    const candidate moved = s->found[i];
    for (uint64_t k; (k = 2 * i + 1) < n; i = k) {
        k += k + 1 < n && compare_candidates(&s->found[k + 1], &s->found[k]) > 0;
        if (compare_candidates(&s->found[k], &moved) <= 0)
            break;
        s->found[i] = s->found[k];
    }
    s->found[i] = moved;
}

static void sift_up(vsim *s, uint64_t i)
{
    const candidate moved = s->found[i];
    for (; i && compare_candidates(&s->found[(i - 1) / 2], &moved) < 0; i = (i - 1) / 2)
        s->found[i] = s->found[(i - 1) / 2];
    s->found[i] = moved;
}

static void keep_if_among_best(vsim *s, const nd_arg *name, const nd_arg *attributes, double similarity)
{
    const uint32_t more = s->attributes ? attributes->len : 0;
    candidate one = {similarity, (uint8_t *)name->ptr, name->len, more};
    const bool full = s->n == s->most;
    if (full && compare_candidates(&one, &s->found[0]) >= 0)
        return;
    one.bytes = malloc((size_t)one.len + more + 1);
    ND_ASSERT(one.bytes);
    memcpy(one.bytes, name->ptr, one.len);
    if (more)
        memcpy(one.bytes + one.len, attributes->ptr, more);
    if (full) {
        free(s->found[0].bytes);
        s->found[0] = one;
        sift_down(s, 0, s->n);
        return;
    }
    if (s->n == s->cap) {
        s->cap = s->cap * 2 + 16;
        s->found = realloc(s->found, s->cap * sizeof *s->found);
        ND_ASSERT(s->found);
    }
    s->found[s->n] = one;
    sift_up(s, s->n++);
}

void vsim_add_candidate(vsim *s, const nd_arg *name, const vset_member *m)
{
    const double similarity = vset_similarity(&s->target, m);
    if (similarity < s->least || (s->n == s->most && similarity < s->found[0].similarity))
        return;
    if ((!s->excluded || !nd_bytes_equal(s->excluded, name)) &&
        (!s->filter || vset_filter_passes(s->filter, &m->attributes)))
        keep_if_among_best(s, name, &m->attributes, similarity);
}

static void scan_all_members(nd_coll *h, vsim *s)
{
    nd_walker w;
    nd_elem e;
    nd_walker_begin(&w, h, ND_TREE_MAIN, 0, nd_coll_count(h), false);
    while (nd_walker_next(&w, &e)) {
        const vset_member m = vset_decode_member(&e.val);
        vsim_add_candidate(s, &e.key, &m);
    }
    nd_walker_end(&w);
}

static void reply_candidate(nd_cmd *c, const candidate *one, const vsim *s)
{
    cmd_reply_bulk(c, &(nd_arg){one->bytes, one->len});
    if (s->scores && s->attributes)
        nd_reply_pair(c->reply);
    if (s->scores)
        cmd_reply_double(c, one->similarity);
    if (s->attributes && one->attributes)
        cmd_reply_bulk(c, &(nd_arg){one->bytes + one->len, one->attributes});
    else if (s->attributes)
        cmd_reply_nil(c);
}

static void reply_results(nd_cmd *c, const vsim *s)
{
    const size_t at = c->reply->len;
    if (cmd_stopped(c))
        return;
    if (s->scores && s->attributes)
        nd_reply_map_of_pairs(c->reply, s->n);
    else if (s->scores || s->attributes)
        nd_reply_map(c->reply, s->n);
    else
        cmd_reply_array(c, s->n);
    for (uint64_t i = 0; i < s->n && cmd_reply_fits(c, at); i++)
        reply_candidate(c, &s->found[i], s);
}

void vsim_end(nd_cmd *c, vsim *s)
{
    for (uint64_t i = s->n; i-- > 1;) { /* heapsort, best first */
        const candidate worst = s->found[0];
        s->found[0] = s->found[i];
        s->found[i] = worst;
        sift_down(s, 0, i);
    }
    reply_results(c, s);
    for (uint64_t i = 0; i < s->n; i++)
        free(s->found[i].bytes);
    free(s->found);
    free(s->given);
    vset_filter_free(s->filter);
    vset_target_free(&s->target);
}

static vset_target target_from_member(const vset_member *m)
{
    float *v = malloc(m->head.form.dimension * sizeof *v);
    ND_ASSERT(v);
    for (uint32_t i = 0; i < m->head.form.dimension; i++)
        v[i] = vset_component(m, i);
    return vset_make_search_target(&m->head.form, v);
}

/* Returns `out`, or NULL if the set has no such member. */
static const vset_member *find_member(nd_coll *h, const nd_arg *name, vset_member *out)
{
    nd_place p;
    if (!nd_coll_find(h, ND_TREE_MAIN, name, &p))
        return NULL;
    *out = vset_decode_member(&p.elem.val);
    return out;
}

static void parse_filter(nd_cmd *c, vsim *s, const nd_arg *text)
{
    nd_arg rest;
    vset_filter_free(s->filter);
    s->filter = vset_filter_compile(text, &rest);
    if (!s->filter)
        cmd_errorf(c, "ERR syntax error in FILTER expression near: %.*s", (int)(rest.len < 64 ? rest.len : 64),
                   rest.ptr);
}

static void parse_vsim_options(nd_cmd *c, uint32_t i, vsim *s)
{
    for (; i < c->argc && !cmd_stopped(c); i++) {
        const nd_arg *word = cmd_arg(c, i);
        const bool more = i + 1 < c->argc;
        double far;
        if (cmd_is_word(word, "withscores"))
            s->scores = true;
        else if (cmd_is_word(word, "withattribs"))
            s->attributes = true;
        else if (cmd_is_word(word, "truth") || cmd_is_word(word, "nothread"))
            continue; /* vsim_may_approximate handles these options */
        else if (cmd_is_word(word, "count") && more)
            s->most = (uint64_t)cmd_arg_in_range(c, ++i, 1, INT64_MAX, "ERR invalid COUNT");
        else if (cmd_is_word(word, "ef") && more)
            s->ef = (uint32_t)cmd_arg_in_range(c, ++i, 1, 1000000, "ERR invalid EF");
        else if (cmd_is_word(word, "filter-ef") && more)
            cmd_arg_in_range(c, ++i, 1, INT64_MAX, "ERR invalid FILTER-EF");
        else if (cmd_is_word(word, "filter") && more)
            parse_filter(c, s, cmd_arg(c, ++i));
        else if (cmd_is_word(word, "epsilon") && more) {
            if (!cmd_parse_double(cmd_arg(c, ++i), &far) || far <= 0)
                cmd_error(c, "ERR invalid EPSILON");
            s->least = 1 - far;
        } else
            cmd_error(c, ERR_SIM);
    }
}

bool vsim_may_approximate(const nd_arg *argv, uint32_t argc)
{
    int64_t count;
    for (uint32_t i = 4; i < argc; i++) {
        if (cmd_is_word(&argv[i], "truth") || cmd_is_word(&argv[i], "nothread"))
            return false;
        if (cmd_is_word(&argv[i - 1], "count") && nd_parse_i64(argv[i].ptr, argv[i].len, &count) &&
            count > VSIM_APPROXIMATE_COUNT_MAX)
            return false;
    }
    return true;
}

vsim vsim_begin(nd_cmd *c)
{
    vsim s = {.most = 10, .member = cmd_is_word(cmd_arg(c, 2), "ele") ? cmd_arg(c, 3) : NULL};
    uint32_t i = 2;
    s.given = s.member ? NULL : vset_arg_vector(c, &i, &s.given_n);
    parse_vsim_options(c, s.member ? 4 : i, &s);
    return s;
}

/* A set with REDUCE accepts a vector of the original or of the reduced dimension. If the two are equal, it counts as an
 * original. */
bool vsim_set_target(nd_cmd *c, vsim *s, const vset_form *form, const vset_member *member)
{
    if (s->member && !member)
        cmd_error(c, "ERR element not found in set");
    else if (s->given && s->given_n != form->given && s->given_n != form->dimension)
        cmd_errorf(c, "ERR Vector dimension mismatch - got %u but set has %u", s->given_n, form->dimension);
    if (cmd_stopped(c))
        return false;
    if (s->member) {
        s->target = target_from_member(member);
    } else if (s->given_n == form->given) {
        float *reduced = malloc(form->dimension * sizeof *reduced);
        ND_ASSERT(reduced);
        vset_project(form, s->given, reduced);
        s->target = vset_make_search_target(form, reduced);
    } else {
        s->target = vset_make_search_target(form, s->given);
        s->given = NULL;
    }
    return true;
}

/* VSIM key (ELE member | FP32 blob | VALUES n number…) [WITHSCORES] [WITHATTRIBS] [COUNT n] [EPSILON far] [EF n] [FILTER condition]
 * [FILTER-EF n] [TRUTH] [NOTHREAD] */
static void cmd_vsim(nd_cmd *c)
{
    nd_coll h;
    vset_form form;
    vset_member m;
    vsim s = vsim_begin(c);
    vset_open(c, &h, &form);
    if (h.exists && vsim_set_target(c, &s, &form, s.member ? find_member(&h, s.member, &m) : NULL))
        scan_all_members(&h, &s);
    vsim_end(c, &s);
}

/* VLINKS key member [WITHSCORES]: replies with a single graph level, which lists the most similar members. */
static void cmd_vlinks(nd_cmd *c)
{
    nd_coll h;
    vset_form form;
    vset_member m;
    if (c->argc == 4 && !cmd_is_word(cmd_arg(c, 3), "withscores"))
        cmd_wrong_arity(c, "vlinks");
    vset_open(c, &h, &form);
    if (!find_member(&h, cmd_arg(c, 2), &m)) {
        cmd_reply_nil(c);
        return;
    }
    vsim s = {.most = form.links, .scores = c->argc == 4, .excluded = cmd_arg(c, 2), .target = target_from_member(&m)};
    scan_all_members(&h, &s);
    cmd_reply_array(c, 1);
    vsim_end(c, &s);
}

const nd_cmd_reg nd_cmds_vset_near[] = {{"vsim", cmd_vsim}, {"vlinks", cmd_vlinks}, {NULL, NULL}};
