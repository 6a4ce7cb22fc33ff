/* cmd_vset_near.c: VSIM and VLINKS: the members of a vector set that are most like one, or a vector. On rows, all are compared. */
#include "commands/vset/near.h"

#define ERR_SIM "ERR syntax error in VSIM command"

typedef struct near { /* one of the best */
    double likeness;
    uint8_t *bytes; /* its name, and behind it the attributes */
    uint32_t len, attributes;
} near;

/* < 0: a is better. */
static int compare(const near *a, const near *b)
{
    if (a->likeness != b->likeness)
        return a->likeness > b->likeness ? -1 : 1;
    const int order = memcmp(a->bytes, b->bytes, a->len < b->len ? a->len : b->len);
    return order ? order : (a->len > b->len) - (a->len < b->len);
}

static void sink(vsim *s, uint64_t i, uint64_t n)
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

static void rise(vsim *s, uint64_t i)
{
    const near moved = s->found[i];
    for (; i && compare(&s->found[(i - 1) / 2], &moved) < 0; i = (i - 1) / 2)
        s->found[i] = s->found[(i - 1) / 2];
    s->found[i] = moved;
}

static void keep(vsim *s, const nd_arg *name, const nd_arg *attributes, double likeness)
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

void vsim_offer(vsim *s, const nd_arg *name, const vset_member *m)
{
    const double likeness = vset_likeness(&s->target, m);
    if (likeness < s->least || (s->n == s->most && likeness < s->found[0].likeness))
        return;
    if ((!s->but || !nd_same(s->but, name)) && (!s->filter || vset_filter_passes(s->filter, &m->attributes)))
        keep(s, name, &m->attributes, likeness);
}

static void offer_all(nd_coll *h, vsim *s)
{
    nd_walker w;
    nd_elem e;
    nd_walker_begin(&w, h, ND_TREE_MAIN, 0, nd_coll_count(h), false);
    while (nd_walker_next(&w, &e)) {
        const vset_member m = vset_read(&e.val);
        vsim_offer(s, &e.key, &m);
    }
    nd_walker_end(&w);
}

static void reply_near(nd_cmd *c, const near *one, const vsim *s)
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

static void reply_all(nd_cmd *c, const vsim *s)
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

void vsim_end(nd_cmd *c, vsim *s)
{
    for (uint64_t i = s->n; i-- > 1;) { /* the best one becomes the first */
        const near worst = s->found[0];
        s->found[0] = s->found[i];
        s->found[i] = worst;
        sink(s, 0, i);
    }
    reply_all(c, s);
    for (uint64_t i = 0; i < s->n; i++)
        free(s->found[i].bytes);
    free(s->found);
    free(s->given);
    vset_filter_free(s->filter);
    vset_target_free(&s->target);
}

static vset_target aim_at(const vset_member *m)
{
    float *v = malloc(m->head.form.dimension * sizeof *v);
    ND_ASSERT(v);
    for (uint32_t i = 0; i < m->head.form.dimension; i++)
        v[i] = vset_number(m, i);
    return vset_aim(&m->head.form, v);
}

/* Returns `out`, or NULL if the set has no such member. */
static const vset_member *find_member(nd_coll *h, const nd_arg *name, vset_member *out)
{
    nd_place p;
    if (!nd_coll_find(h, ND_TREE_MAIN, name, &p))
        return NULL;
    *out = vset_read(&p.elem.val);
    return out;
}

static void read_filter(nd_cmd *c, vsim *s, const nd_arg *text)
{
    nd_arg rest;
    vset_filter_free(s->filter);
    s->filter = vset_filter_read(text, &rest);
    if (!s->filter)
        cmd_errorf(c, "ERR syntax error in FILTER expression near: %.*s", (int)(rest.len < 64 ? rest.len : 64),
                   rest.ptr);
}

static void sim_options(nd_cmd *c, uint32_t i, vsim *s)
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
            continue; /* vsim_may_approximate has seen them */
        else if (cmd_word(word, "count") && more)
            s->most = (uint64_t)cmd_arg_within(c, ++i, 1, INT64_MAX, "ERR invalid COUNT");
        else if (cmd_word(word, "ef") && more)
            s->reach = (uint32_t)cmd_arg_within(c, ++i, 1, 1000000, "ERR invalid EF");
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

bool vsim_may_approximate(const nd_arg *argv, uint32_t argc)
{
    int64_t count;
    for (uint32_t i = 4; i < argc; i++) {
        if (cmd_word(&argv[i], "truth") || cmd_word(&argv[i], "nothread"))
            return false;
        if (cmd_word(&argv[i - 1], "count") && nd_parse_i64(argv[i].ptr, argv[i].len, &count) &&
            count > VSIM_APPROXIMATE_COUNT_MAX)
            return false;
    }
    return true;
}

vsim vsim_begin(nd_cmd *c)
{
    vsim s = {.most = 10, .member = cmd_word(cmd_arg(c, 2), "ele") ? cmd_arg(c, 3) : NULL};
    uint32_t i = 2;
    s.given = s.member ? NULL : vset_arg_vector(c, &i, &s.given_n);
    sim_options(c, s.member ? 4 : i, &s);
    return s;
}

/* A set that projects takes a vector both as it is sent and as it is kept. If both have the same size, it is taken as sent. */
bool vsim_aim(nd_cmd *c, vsim *s, const vset_form *form, const vset_member *member)
{
    if (s->member && !member)
        cmd_error(c, "ERR element not found in set");
    else if (s->given && s->given_n != form->given && s->given_n != form->dimension)
        cmd_errorf(c, "ERR Vector dimension mismatch - got %u but set has %u", s->given_n, form->dimension);
    if (cmd_stopped(c))
        return false;
    if (s->member) {
        s->target = aim_at(member);
    } else if (s->given_n == form->given) {
        float *reduced = malloc(form->dimension * sizeof *reduced);
        ND_ASSERT(reduced);
        vset_project(form, s->given, reduced);
        s->target = vset_aim(form, reduced);
    } else {
        s->target = vset_aim(form, s->given);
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
    if (h.exists && vsim_aim(c, &s, &form, s.member ? find_member(&h, s.member, &m) : NULL))
        offer_all(&h, &s);
    vsim_end(c, &s);
}

/* VLINKS key member [WITHSCORES]: one level, in which each member leads to those that are most like it. */
static void cmd_vlinks(nd_cmd *c)
{
    nd_coll h;
    vset_form form;
    vset_member m;
    if (c->argc == 4 && !cmd_word(cmd_arg(c, 3), "withscores"))
        cmd_wrong_arity(c, "vlinks");
    vset_open(c, &h, &form);
    if (!find_member(&h, cmd_arg(c, 2), &m)) {
        cmd_reply_nil(c);
        return;
    }
    vsim s = {.most = form.links, .scores = c->argc == 4, .but = cmd_arg(c, 2), .target = aim_at(&m)};
    offer_all(&h, &s);
    cmd_reply_array(c, 1);
    vsim_end(c, &s);
}

const nd_cmd_reg nd_cmds_vset_near[] = {{"vsim", cmd_vsim}, {"vlinks", cmd_vlinks}, {NULL, NULL}};
