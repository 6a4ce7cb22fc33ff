/* cmd_vset_near.c: VSIM and VLINKS: the members of a vector set that are most like one, or a vector. All are compared. */
#include "commands/vset/filter.h"
#include "commands/vset/vset.h"

#define ERR_SIM "ERR syntax error in VSIM command"

typedef struct near { /* one of the best */
    double likeness;
    uint8_t *bytes; /* its name, and behind it the attributes */
    uint32_t len, attributes;
} near;

typedef struct search {
    vset_target target;
    uint64_t most; /* how many are wanted */
    double least;  /* how like they must be */
    bool scores, attributes;
    vset_filter *filter;
    const nd_arg *but; /* a member that is left out */
    near *found;       /* a heap, the worst first */
    uint64_t n, cap;
} search;

/* < 0: a is better. */
static int compare(const near *a, const near *b)
{
    if (a->likeness != b->likeness)
        return a->likeness > b->likeness ? -1 : 1;
    const int order = memcmp(a->bytes, b->bytes, a->len < b->len ? a->len : b->len);
    return order ? order : (a->len > b->len) - (a->len < b->len);
}

static void sink(search *s, uint64_t i, uint64_t n)
{
    const near moved = s->found[i];
    for (uint64_t k; (k = 2 * i + 1) < n; i = k) {
        k += k + 1 < n && compare(&s->found[k + 1], &s->found[k]) > 0;
        if (compare(&s->found[k], &moved) <= 0)
            break;
        s->found[i] = s->found[k];
    }
    s->found[i] = moved;
}

static void rise(search *s, uint64_t i)
{
    const near moved = s->found[i];
    for (; i && compare(&s->found[(i - 1) / 2], &moved) < 0; i = (i - 1) / 2)
        s->found[i] = s->found[(i - 1) / 2];
    s->found[i] = moved;
}

static void keep(search *s, const nd_arg *name, const nd_arg *attributes, double likeness)
{
    const uint32_t more = s->attributes ? attributes->len : 0;
    near one = {likeness, (uint8_t *)name->ptr, name->len, more};
    const bool full = s->n == s->most;
    if (full && compare(&one, &s->found[0]) >= 0)
        return;
    one.bytes = malloc((size_t)one.len + more + 1);
    ND_ASSERT(one.bytes);
    memcpy(one.bytes, name->ptr, one.len);
    if (more)
        memcpy(one.bytes + one.len, attributes->ptr, more);
    if (full) {
        free(s->found[0].bytes);
        s->found[0] = one;
        sink(s, 0, s->n);
        return;
    }
    if (s->n == s->cap) {
        s->cap = s->cap * 2 + 16;
        s->found = realloc(s->found, s->cap * sizeof *s->found);
        ND_ASSERT(s->found);
    }
    s->found[s->n] = one;
    rise(s, s->n++);
}

/* Compares all members; the best one becomes the first. */
static void look(nd_coll *h, search *s)
{
    nd_walker w;
    nd_elem e;
    nd_walker_begin(&w, h, ND_TREE_MAIN, 0, nd_coll_count(h), false);
    while (nd_walker_next(&w, &e)) {
        const vset_member m = vset_read(&e.val);
        const double likeness = vset_likeness(&s->target, &m);
        if (likeness < s->least || (s->n == s->most && likeness < s->found[0].likeness))
            continue;
        if ((!s->but || !nd_same(s->but, &e.key)) && (!s->filter || vset_filter_passes(s->filter, &m.attributes)))
            keep(s, &e.key, &m.attributes, likeness);
    }
    nd_walker_end(&w);
    for (uint64_t i = s->n; i-- > 1;) {
        const near worst = s->found[0];
        s->found[0] = s->found[i];
        s->found[i] = worst;
        sink(s, 0, i);
    }
}

static void search_free(search *s)
{
    for (uint64_t i = 0; i < s->n; i++)
        free(s->found[i].bytes);
    free(s->found);
    vset_filter_free(s->filter);
    vset_target_free(&s->target);
}

static void reply_near(nd_cmd *c, const near *one, const search *s)
{
    cmd_reply_bulk(c, &(nd_arg){one->bytes, one->len});
    if (s->scores && s->attributes)
        nd_reply_pair(c->reply);
    if (s->scores)
        cmd_reply_double(c, one->likeness);
    if (s->attributes && one->attributes)
        cmd_reply_bulk(c, &(nd_arg){one->bytes + one->len, one->attributes});
    else if (s->attributes)
        cmd_reply_nil(c);
}

static void reply_all(nd_cmd *c, const search *s)
{
    const size_t at = c->reply->len;
    if (cmd_stopped(c))
        return;
    if (s->scores && s->attributes)
        nd_reply_triples(c->reply, s->n);
    else if (s->scores || s->attributes)
        nd_reply_map(c->reply, s->n);
    else
        cmd_reply_array(c, s->n);
    for (uint64_t i = 0; i < s->n && cmd_reply_fits(c, at); i++)
        reply_near(c, &s->found[i], s);
}

/* The vector of a member; NULL: there is none. */
static float *vector_of(nd_coll *h, const nd_arg *member)
{
    nd_place p;
    if (!nd_coll_find(h, ND_TREE_MAIN, member, &p))
        return NULL;
    const vset_member m = vset_read(&p.elem.val);
    float *v = malloc(m.head.form.dimension * sizeof *v);
    ND_ASSERT(v);
    for (uint32_t i = 0; i < m.head.form.dimension; i++)
        v[i] = vset_number(&m, i);
    return v;
}

static void read_filter(nd_cmd *c, search *s, const nd_arg *text)
{
    nd_arg rest;
    vset_filter_free(s->filter);
    s->filter = vset_filter_read(text, &rest);
    if (!s->filter)
        cmd_errorf(c, "ERR syntax error in FILTER expression near: %.*s", (int)(rest.len < 64 ? rest.len : 64),
                   rest.ptr);
}

static void sim_options(nd_cmd *c, uint32_t i, search *s)
{
    for (; i < c->argc && !cmd_stopped(c); i++) {
        const nd_arg *word = cmd_arg(c, i);
        const bool more = i + 1 < c->argc;
        double far;
        if (cmd_word(word, "withscores"))
            s->scores = true;
        else if (cmd_word(word, "withattribs"))
            s->attributes = true;
        else if (cmd_word(word, "truth") || cmd_word(word, "nothread"))
            continue; /* all are compared, whoever asks */
        else if (cmd_word(word, "count") && more)
            s->most = (uint64_t)cmd_arg_within(c, ++i, 1, INT64_MAX, "ERR invalid COUNT");
        else if (cmd_word(word, "ef") && more)
            cmd_arg_within(c, ++i, 1, 1000000, "ERR invalid EF");
        else if (cmd_word(word, "filter-ef") && more)
            cmd_arg_within(c, ++i, 1, INT64_MAX, "ERR invalid FILTER-EF");
        else if (cmd_word(word, "filter") && more)
            read_filter(c, s, cmd_arg(c, ++i));
        else if (cmd_word(word, "epsilon") && more) {
            if (!cmd_parse_double(cmd_arg(c, ++i), &far) || far <= 0)
                cmd_error(c, "ERR invalid EPSILON");
            s->least = 1 - far;
        } else
            cmd_error(c, ERR_SIM);
    }
}

/* The vector that the others are compared with; of a set that projects, both as it was sent and as it is kept. If both
 * have the same size, it is taken as sent. */
static float *sim_vector(nd_cmd *c, nd_coll *h, const vset_form *form, float *v, uint32_t n)
{
    if (!v || !h->exists || (n == form->dimension && n != form->given))
        return v;
    if (n != form->given) {
        cmd_errorf(c, "ERR Vector dimension mismatch - got %u but set has %u", n, form->dimension);
        return v;
    }
    float *reduced = malloc(form->dimension * sizeof *reduced);
    ND_ASSERT(reduced);
    vset_project(form, v, reduced);
    free(v);
    return reduced;
}

/* VSIM key (ELE member | FP32 blob | VALUES n number…) [WITHSCORES] [WITHATTRIBS] [COUNT n] [EPSILON far] [EF n] [FILTER condition]
 * [FILTER-EF n] [TRUTH] [NOTHREAD] */
static void cmd_vsim(nd_cmd *c)
{
    nd_coll h;
    vset_form form;
    search s = {.most = 10};
    uint32_t i = 2, n = 0;
    const nd_arg *member = cmd_word(cmd_arg(c, 2), "ele") ? cmd_arg(c, 3) : NULL;
    float *v = member ? NULL : vset_arg_vector(c, &i, &n);
    sim_options(c, member ? 4 : i, &s);
    vset_open(c, &h, &form);
    if (h.exists && member) {
        v = vector_of(&h, member);
        if (!v)
            cmd_error(c, "ERR element not found in set");
    } else {
        v = sim_vector(c, &h, &form, v, n);
    }
    if (h.exists && !cmd_stopped(c)) {
        s.target = vset_aim(&form, v);
        v = NULL;
        look(&h, &s);
    }
    reply_all(c, &s);
    free(v);
    search_free(&s);
}

/* VLINKS key member [WITHSCORES]: one level, in which each member leads to those that are most like it. */
static void cmd_vlinks(nd_cmd *c)
{
    nd_coll h;
    vset_form form;
    if (c->argc == 4 && !cmd_word(cmd_arg(c, 3), "withscores"))
        cmd_wrong_arity(c, "vlinks");
    vset_open(c, &h, &form);
    float *v = vector_of(&h, cmd_arg(c, 2));
    if (!v) {
        cmd_reply_nil(c);
        return;
    }
    search s = {.most = form.links, .scores = c->argc == 4, .but = cmd_arg(c, 2), .target = vset_aim(&form, v)};
    look(&h, &s);
    cmd_reply_array(c, 1);
    reply_all(c, &s);
    search_free(&s);
}

const nd_cmd_reg nd_cmds_vset_near[] = {{"vsim", cmd_vsim}, {"vlinks", cmd_vlinks}, {NULL, NULL}};
