/* cmd_vset.c: vector sets: members, their vectors and attributes. Replies and error texts are those of Redis 8. */
#include "commands/vset/vset.h"

#define EF_MAX 1000000

/* ---- arguments ---- */

typedef struct vadd_args { /* VADD's arguments */
    float *v;
    uint32_t n, reduced;
    const nd_arg *member, *attributes;
    uint8_t kind;
    int64_t links;
} vadd_args;

static void parse_vadd_options(nd_cmd *c, uint32_t i, vadd_args *a)
{
    for (; i < c->argc && !cmd_stopped(c); i++) {
        const nd_arg *word = cmd_arg(c, i);
        const bool more = i + 1 < c->argc;
        if (cmd_is_word(word, "cas"))
            continue;
        if (cmd_is_word(word, "noquant"))
            a->kind = VSET_FLOATS;
        else if (cmd_is_word(word, "q8"))
            a->kind = VSET_BYTES;
        else if (cmd_is_word(word, "bin"))
            a->kind = VSET_BITS;
        else if (cmd_is_word(word, "ef") && more)
            cmd_arg_in_range(c, ++i, 1, EF_MAX, "ERR invalid EF");
        else if (cmd_is_word(word, "m") && more)
            a->links = cmd_arg_in_range(c, ++i, VSET_LINKS_MIN, VSET_LINKS_MAX, "ERR invalid M");
        else if (cmd_is_word(word, "setattr") && more)
            a->attributes = cmd_arg(c, ++i);
        else
            cmd_error(c, "ERR invalid option after element");
    }
}

static vadd_args parse_vadd_args(nd_cmd *c)
{
    vadd_args a = {.kind = VSET_BYTES, .links = VSET_LINKS};
    uint32_t i = 2;
    if (cmd_is_word(cmd_arg(c, i), "reduce")) {
        a.reduced = (uint32_t)cmd_arg_in_range(c, i + 1, 1, VSET_DIMENSIONS_MAX, ERR_VECTOR);
        i += 2;
    }
    a.v = vset_arg_vector(c, &i, &a.n);
    if (a.v && a.reduced > a.n)
        cmd_error(c, ERR_VECTOR);
    if (a.v && (uint64_t)a.reduced * a.n > VSET_PROJECTED_MAX) {
        char text[128];
        snprintf(text, sizeof text, "ERR REDUCE from %u to %u dimensions takes too long: one times the other may be %u",
                 a.n, a.reduced, VSET_PROJECTED_MAX);
        cmd_refuse(c, text);
    }
    if (!cmd_stopped(c) && i >= c->argc)
        cmd_wrong_arity(c, "vadd");
    if (!cmd_stopped(c)) {
        a.member = cmd_arg(c, i);
        parse_vadd_options(c, i + 1, &a);
    }
    return a;
}

/* Checks that the vector matches the set's format. */
static void check_vector_format(nd_cmd *c, const vset_form *form, const vadd_args *a)
{
    if (cmd_stopped(c))
        return;
    if (a->reduced && !form->given)
        cmd_error(c, "ERR cannot add projection to existing set without projection");
    else if (a->reduced && a->reduced == form->dimension && a->n != form->given)
        cmd_errorf(c, "ERR Input dimension mismatch for projection - got %u but projection expects %u", a->n,
                   form->given);
    else if (a->reduced ? a->reduced != form->dimension : form->given || a->n != form->dimension)
        cmd_errorf(c, "ERR Vector dimension mismatch - got %u but set has %u", a->n, form->dimension);
    else if (a->kind != form->kind)
        cmd_error(c, "ERR asked quantization mismatch with existing vector set");
    else if (a->links != form->links)
        cmd_error(c, "ERR asked M value mismatch with existing vector set");
}

/* ---- writes ---- */

static void reply_bool(nd_cmd *c, bool v)
{
    if (!cmd_stopped(c))
        nd_reply_bool(c->reply, v);
}

/* VADD key [REDUCE n] (FP32 blob | VALUES n number…) member [CAS] [NOQUANT | Q8 | BIN] [EF n] [SETATTR json] [M n] */
static void cmd_vadd(nd_cmd *c)
{
    vadd_args a = parse_vadd_args(c);
    nd_coll h;
    vset_form form;
    nd_place p;
    vset_open(c, &h, &form);
    if (h.exists)
        check_vector_format(c, &form, &a);
    else
        form = (vset_form){.kind = a.kind,
                           .links = (uint16_t)a.links,
                           .dimension = a.reduced ? a.reduced : a.n,
                           .given = a.reduced ? a.n : 0};
    if (!cmd_stopped(c)) {
        float *reduced = form.given ? malloc(form.dimension * sizeof *reduced) : NULL;
        if (reduced)
            vset_project(&form, a.v, reduced);
        const bool found = nd_coll_find(&h, ND_TREE_MAIN, a.member, &p);
        const nd_arg old = found ? vset_decode_member(&p.elem.val).attributes : (nd_arg){0};
        const nd_arg value = vset_encode_member(&form, reduced ? reduced : a.v, a.attributes ? a.attributes : &old);
        if (value.len > ND_VALUE_BYTES_MAX)
            cmd_refuse(c, ERR_TOO_LONG);
        else
            nd_coll_put(&h, &p, a.member, &value);
        free((void *)value.ptr);
        free(reduced);
        reply_bool(c, !found);
    }
    free(a.v);
}

static void cmd_vrem(nd_cmd *c)
{
    nd_coll h;
    vset_form form;
    nd_place p;
    vset_open(c, &h, &form);
    reply_bool(c, nd_coll_find(&h, ND_TREE_MAIN, cmd_arg(c, 2), &p) && nd_coll_remove(&h, &p, 1));
}

static void cmd_vsetattr(nd_cmd *c)
{
    nd_coll h;
    vset_form form;
    nd_place p;
    const nd_arg *attributes = cmd_arg(c, 3);
    vset_open(c, &h, &form);
    const bool found = nd_coll_find(&h, ND_TREE_MAIN, cmd_arg(c, 2), &p);
    if (found && p.elem.val.len + attributes->len > ND_VALUE_BYTES_MAX)
        cmd_refuse(c, ERR_TOO_LONG);
    else if (found)
        nd_coll_replace_value_suffix(&h, &p, vset_decode_member(&p.elem.val).attributes.len, attributes->ptr,
                                     attributes->len);
    reply_bool(c, found);
}

const nd_arg *vset_member_arg_of_write(const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    if (row->fn != cmd_vadd)
        return row->fn == cmd_vrem || row->fn == cmd_vsetattr ? &argv[2] : NULL;
    const uint32_t i = cmd_is_word(&argv[2], "reduce") ? 4 : 2;
    int64_t values = 0;
    if (i + 2 >= argc || (cmd_is_word(&argv[i], "values") && !nd_parse_i64(argv[i + 1].ptr, argv[i + 1].len, &values)))
        return NULL;
    return (uint64_t)values < argc - i - 2 ? &argv[i + 2 + values] : NULL;
}

/* ---- reads ---- */

static void cmd_vcard(nd_cmd *c)
{
    nd_coll h;
    vset_form form;
    vset_open(c, &h, &form);
    cmd_reply_int(c, (int64_t)nd_coll_count(&h));
}

static void cmd_vdim(nd_cmd *c)
{
    nd_coll h;
    vset_form form;
    vset_open(c, &h, &form);
    if (!h.exists)
        cmd_error(c, "ERR key does not exist");
    cmd_reply_int(c, form.dimension);
}

/* Finds the member. Returns false after replying nil if it is absent. */
static bool find_member(nd_cmd *c, nd_coll *h, nd_place *p, vset_member *m)
{
    vset_form form;
    vset_open(c, h, &form);
    if (!nd_coll_find(h, ND_TREE_MAIN, cmd_arg(c, 2), p)) {
        cmd_reply_nil(c);
        return false;
    }
    *m = vset_decode_member(&p->elem.val);
    return true;
}

static const char *quantization_name(uint8_t kind)
{
    return kind == VSET_FLOATS ? "f32" : kind == VSET_BYTES ? "int8" : "bin";
}

/* VEMB key member [RAW] */
static void cmd_vemb(nd_cmd *c)
{
    nd_coll h;
    nd_place p;
    vset_member m;
    const bool raw = c->argc == 4 && cmd_is_word(cmd_arg(c, 3), "raw");
    if (c->argc > 3 && !raw)
        cmd_error(c, "ERR invalid option");
    if (!find_member(c, &h, &p, &m))
        return;
    const vset_form *form = &m.head.form;
    if (raw) {
        cmd_reply_array(c, form->kind == VSET_BYTES ? 4 : 3);
        nd_reply_simple(c->reply, quantization_name(form->kind));
        cmd_reply_bulk(c, &(nd_arg){m.numbers, (uint32_t)vset_bytes_per_vector(form)});
        cmd_reply_double(c, m.head.length);
        if (form->kind == VSET_BYTES)
            cmd_reply_double(c, m.head.range);
        return;
    }
    cmd_reply_array(c, form->dimension);
    for (uint32_t i = 0; i < form->dimension; i++)
        cmd_reply_double(c, vset_component(&m, i) * (form->kind == VSET_BITS ? 1 : m.head.length));
}

static void cmd_vgetattr(nd_cmd *c)
{
    nd_coll h;
    nd_place p;
    vset_member m;
    if (!find_member(c, &h, &p, &m))
        return;
    if (m.attributes.len)
        cmd_reply_bulk(c, &m.attributes);
    else
        cmd_reply_nil(c);
}

static void cmd_vismember(nd_cmd *c)
{
    nd_coll h;
    vset_form form;
    nd_place p;
    vset_open(c, &h, &form);
    reply_bool(c, nd_coll_find(&h, ND_TREE_MAIN, cmd_arg(c, 2), &p));
}

static void cmd_vrandmember(nd_cmd *c) { cmd_random_elems(c, ND_TYPE_VECTORS); }

static void reply_int_field(nd_cmd *c, const char *name, uint64_t v)
{
    nd_reply_simple(c->reply, name);
    cmd_reply_int(c, (int64_t)v);
}

static void cmd_vinfo(nd_cmd *c)
{
    nd_coll h;
    vset_form form;
    nd_walker w;
    nd_elem e;
    vset_open(c, &h, &form);
    if (!h.exists || cmd_stopped(c)) {
        cmd_reply_nil(c);
        return;
    }
    const uint64_t n = nd_coll_count(&h);
    uint64_t attributes = 0;
    nd_walker_begin(&w, &h, ND_TREE_MAIN, 0, n, false);
    while (nd_walker_next(&w, &e))
        attributes += vset_decode_member(&e.val).attributes.len > 0;
    nd_walker_end(&w);
    nd_reply_map(c->reply, 9);
    nd_reply_simple(c->reply, "quant-type");
    nd_reply_simple(c->reply, quantization_name(form.kind));
    reply_int_field(c, "hnsw-m", form.links);
    reply_int_field(c, "vector-dim", form.dimension);
    reply_int_field(c, "projection-input-dim", form.given);
    reply_int_field(c, "size", n);
    reply_int_field(c, "max-level", 0);
    reply_int_field(c, "attributes-count", attributes);
    reply_int_field(c, "vset-uid", 0);
    reply_int_field(c, "hnsw-max-node-uid", n);
}

/* ---- members in their order ---- */

typedef struct bound {  /* a bound of VRANGE */
    bool open, outside; /* open: unbounded */
    nd_arg member;
} bound;

static bound parse_range_bound(nd_cmd *c, uint32_t i)
{
    const nd_arg *a = cmd_arg(c, i);
    const char all = i == 2 ? '-' : '+', other = i == 2 ? '+' : '-';
    if (a->len == 1 && a->ptr[0] == (uint8_t)other)
        cmd_error(c, "ERR '-' can only be used as first argument, '+' only as second");
    else if (!(a->len == 1 && a->ptr[0] == (uint8_t)all) && (a->len < 2 || (a->ptr[0] != '[' && a->ptr[0] != '(')))
        cmd_error(c, i == 2 ? "ERR invalid start range format" : "ERR invalid end range format");
    if (cmd_stopped(c) || a->len < 2)
        return (bound){.open = true};
    return (bound){.outside = a->ptr[0] == '(', .member = {a->ptr + 1, a->len - 1}};
}

static int compare_names(const nd_arg *a, const nd_arg *b)
{
    const int order = memcmp(a->ptr, b->ptr, a->len < b->len ? a->len : b->len);
    return order ? order : (a->len > b->len) - (a->len < b->len);
}

static bool is_within_bounds(const nd_arg *member, const bound *from, const bound *to)
{
    const int low = from->open ? 1 : compare_names(member, &from->member),
              high = to->open ? -1 : compare_names(member, &to->member);
    return low >= (int)from->outside && high <= -(int)to->outside;
}

typedef struct names { /* the smallest names so far, plus others until the next pruning */
    nd_arg *v;
    uint64_t n, cap, most;
    bool full; /* a name that sorts after v[most - 1] is not wanted */
} names;

static int qsort_compare_names(const void *a, const void *b) { return compare_names(a, b); }

static void keep_smallest_names(names *found)
{
    if (found->n)
        qsort(found->v, found->n, sizeof *found->v, qsort_compare_names);
    for (; found->n > found->most; found->n--)
        free((void *)found->v[found->n - 1].ptr);
    found->full = found->n == found->most;
}

static void collect_name(names *found, const nd_arg *name)
{
    if (found->full && compare_names(name, &found->v[found->most - 1]) > 0)
        return;
    if (found->n == found->cap && found->n / 2 > found->most) {
        keep_smallest_names(found);
    } else if (found->n == found->cap) {
        found->cap = found->cap * 2 + 64;
        found->v = realloc(found->v, found->cap * sizeof *found->v);
        ND_ASSERT(found->v);
    }
    uint8_t *own = malloc((size_t)name->len + 1);
    ND_ASSERT(own);
    memcpy(own, name->ptr, name->len);
    found->v[found->n++] = (nd_arg){own, name->len};
}

/* VRANGE key start end [count] */
static void cmd_vrange(nd_cmd *c)
{
    nd_coll h;
    vset_form form;
    nd_walker w;
    nd_elem e;
    const bound from = parse_range_bound(c, 2), to = parse_range_bound(c, 3);
    const int64_t most = c->argc > 4 ? cmd_arg_in_range(c, 4, INT64_MIN, INT64_MAX, "ERR invalid COUNT value") : -1;
    names found = {.most = (uint64_t)most}; /* a negative count means all */
    vset_open(c, &h, &form);
    nd_walker_begin(&w, &h, ND_TREE_MAIN, 0, nd_coll_count(&h), false);
    while (most != 0 && nd_walker_next(&w, &e))
        if (is_within_bounds(&e.key, &from, &to))
            collect_name(&found, &e.key);
    nd_walker_end(&w);
    keep_smallest_names(&found);
    const size_t at = c->reply->len;
    cmd_reply_array(c, found.n);
    for (uint64_t i = 0; i < found.n && cmd_reply_fits(c, at); i++)
        cmd_reply_bulk(c, &found.v[i]);
    for (uint64_t i = 0; i < found.n; i++)
        free((void *)found.v[i].ptr);
    free(found.v);
}

const nd_cmd_reg nd_cmds_vset[] = {
    {"vadd", cmd_vadd},         {"vrem", cmd_vrem},           {"vsetattr", cmd_vsetattr},
    {"vcard", cmd_vcard},       {"vdim", cmd_vdim},           {"vemb", cmd_vemb},
    {"vgetattr", cmd_vgetattr}, {"vismember", cmd_vismember}, {"vrandmember", cmd_vrandmember},
    {"vinfo", cmd_vinfo},       {"vrange", cmd_vrange},       {NULL, NULL}};
