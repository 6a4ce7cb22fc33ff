/* copies.c: see copies.h. */
#include "commands/vset/copies.h"

#include "base/hash.h"
#include "commands/vset/messages.h"
#include "commands/vset/near.h"
#include "search/hnsw_file.h"
#include "search/query.h"

#define NONE UINT32_MAX
#define REACH 200                 /* EF where nobody names it */
#define TRIES 200                 /* near members among which a new one chooses its links */
#define LINKS_MAX 128             /* a larger M is not worth its time, and counts as this */
#define SAMPLE 2048u              /* vectors by which a graph learns how to make its codes, */
#define SAMPLE_NUMBERS (1u << 22) /* unless they have more numbers than this */
#define DEAD_MIN 32
#define MALLOC_BYTES 16 /* that an allocation takes beside its size */
#define AHEAD 4         /* candidates whose values are fetched before their turn */

typedef struct member {
    uint8_t *bytes; /* its value, then its name; NULL: it is dead */
    uint32_t value_len, name_len;
} member;

/* A member with another vector gets a new number, and its old one is dead until the copy is compacted. */
typedef struct copy {
    struct copy *next;
    uint64_t number, expected;
    vset_form form;
    member *members;
    uint32_t n, cap, living;
    uint32_t *table, mask; /* numbers of members, by name */
    hnsw *graph;
    hnsw *saved;     /* it was read, and becomes the graph if it fits once the copy has all members */
    uint32_t drawn;  /* the living members below it are in the graph, */
    uint32_t linked; /* and these are so many */
    bool copied;     /* it has all members */
    bool built;      /* the graph has had all of them */
    bool given_up;
    uint32_t key_len;
    uint8_t key[];
} copy;

struct nd_vset_copies {
    copy *first; /* the one that was used last */
    uint64_t bytes, bytes_max;
    uint64_t version; /* counts openings and closings */
    nd_reply out;
    float vector[VSET_DIMENSIONS_MAX];
};

static uint64_t room(const nd_vset_copies *all)
{
    return all->bytes < all->bytes_max ? all->bytes_max - all->bytes : 0;
}

/* ---- members ---- */

static nd_arg name_of(const member *m) { return (nd_arg){m->bytes + m->value_len, m->name_len}; }

static vset_member read_member(const member *m) { return vset_read(&(nd_arg){m->bytes, m->value_len}); }

static uint64_t size_of(const member *m) { return (uint64_t)m->value_len + m->name_len + MALLOC_BYTES; }

/* Where the living member's number stands in the table, or would. The hash is keyed by addresses, which no client knows. */
static uint32_t *slot_of(const copy *c, const nd_arg *name)
{
    for (uint64_t h = nd_sip13(&(nd_sip){(uintptr_t)c, (uintptr_t)&slot_of}, name->ptr, name->len);; h++) {
        uint32_t *slot = &c->table[h & c->mask];
        if (*slot == NONE)
            return slot;
        const member *m = &c->members[*slot];
        if (m->bytes && m->name_len == name->len && memcmp(m->bytes + m->value_len, name->ptr, name->len) == 0)
            return slot;
    }
}

static uint64_t table_bytes(const copy *c) { return c->cap * (sizeof(member) + 2 * sizeof *c->table); }

/* Makes room for more members than there are, and builds the table anew. */
static void resize(nd_vset_copies *all, copy *c)
{
    all->bytes -= table_bytes(c);
    for (c->cap = 64; c->cap <= c->n;)
        c->cap *= 2;
    all->bytes += table_bytes(c);
    c->mask = 2 * c->cap - 1;
    c->members = realloc(c->members, c->cap * sizeof *c->members);
    c->table = realloc(c->table, (c->mask + 1ull) * sizeof *c->table);
    ND_ASSERT(c->members && c->table);
    memset(c->table, 0xFF, (c->mask + 1ull) * sizeof *c->table);
    for (uint32_t i = 0; i < c->n; i++) {
        if (!c->members[i].bytes)
            continue;
        const nd_arg name = name_of(&c->members[i]);
        *slot_of(c, &name) = i;
    }
}

static void free_graph(nd_vset_copies *all, hnsw **g)
{
    all->bytes -= *g ? hnsw_bytes(*g) : 0;
    hnsw_free(*g);
    *g = NULL;
}

static void drop_graph(nd_vset_copies *all, copy *c)
{
    free_graph(all, &c->graph);
    c->drawn = c->linked = 0;
    c->built = false;
}

static void compact(nd_vset_copies *all, copy *c)
{
    uint32_t *to = malloc(c->n * sizeof *to), n = 0;
    ND_ASSERT(to);
    for (uint32_t i = 0; i < c->n; i++) {
        to[i] = c->members[i].bytes ? n++ : NONE;
        if (to[i] != NONE)
            c->members[to[i]] = c->members[i];
    }
    c->n = n;
    c->drawn = c->linked;
    if (c->graph && !hnsw_renumber(c->graph, to))
        drop_graph(all, c);
    free(to);
    resize(all, c);
}

static void release(nd_vset_copies *all, member *m)
{
    all->bytes -= m->bytes ? size_of(m) : 0;
    free(m->bytes);
    m->bytes = NULL;
}

static void bury(nd_vset_copies *all, copy *c, uint32_t number)
{
    if (number == NONE)
        return;
    release(all, &c->members[number]);
    c->living--;
    c->linked -= number < c->drawn;
    if (c->n - c->living > c->living / 4 + DEAD_MIN)
        compact(all, c);
}

/* The copy follows its set until the worker closes it, so that the questions on their way get their answers. */
static void give_up(nd_vset_copies *all, copy *c)
{
    if (!c->given_up)
        vset_message_add(&all->out, VSET_GIVE_UP, c->number, 0, 0);
    c->given_up = true;
}

static void put(nd_vset_copies *all, copy *c, const nd_arg *body, uint32_t name_len)
{
    const member one = {malloc(body->len), body->len - name_len, name_len};
    ND_ASSERT(one.bytes);
    memcpy(one.bytes, body->ptr, body->len);
    const nd_arg name = name_of(&one);
    const vset_member m = read_member(&one);
    const uint32_t old = *slot_of(c, &name);
    c->form = m.head.form;
    all->bytes += size_of(&one);
    if (!room(all) || c->expected * (vset_bytes(&c->form) + sizeof m.head) > room(all))
        give_up(all, c);
    c->expected = 0;
    if (old != NONE && memcmp(read_member(&c->members[old]).numbers, m.numbers, vset_bytes(&c->form)) == 0) {
        release(all, &c->members[old]);
        c->members[old] = one;
        return;
    }
    bury(all, c, old);
    if (c->n == c->cap)
        resize(all, c);
    *slot_of(c, &name) = c->n;
    c->members[c->n++] = one;
    c->living++;
}

/* ---- graphs ---- */

/* The member's vector with length 1. For bits, distances between these order as the number of differing bits does. */
static const float *direction(const vset_member *m, float *out)
{
    for (uint32_t i = 0; i < m->head.form.dimension; i++)
        out[i] = vset_number(m, i);
    nd_vector_norm(out, m->head.form.dimension);
    return out;
}

static uint32_t links_of(const copy *c) { return c->form.links < LINKS_MAX ? c->form.links : LINKS_MAX; }

static bool begin_graph(nd_vset_copies *all, copy *c)
{
    const uint32_t dimension = c->form.dimension;
    if (c->saved && hnsw_is_for(c->saved, ND_METRIC_COSINE, dimension, links_of(c), TRIES)) {
        c->graph = c->saved;
        c->saved = NULL;
        return true;
    }
    free_graph(all, &c->saved);
    if (!c->living || hnsw_bytes_for(dimension, links_of(c), c->living) > room(all))
        return false;
    const uint32_t most = SAMPLE * dimension < SAMPLE_NUMBERS ? SAMPLE : SAMPLE_NUMBERS / dimension;
    float *sample = malloc((uint64_t)most * dimension * sizeof *sample);
    uint32_t n = 0;
    ND_ASSERT(sample);
    for (uint32_t i = 0, living = 0; i < c->n; i++) {
        if (!c->members[i].bytes || living++ % (c->living / most + 1))
            continue;
        const vset_member m = read_member(&c->members[i]);
        direction(&m, sample + (uint64_t)n++ * dimension);
    }
    c->graph = hnsw_new(ND_METRIC_COSINE, dimension, links_of(c), TRIES, sample, n);
    free(sample);
    return true;
}

static bool tend(nd_vset_copies *all, copy *c)
{
    if (!c->copied || c->given_up || (!c->graph && !begin_graph(all, c)))
        return false;
    const uint64_t before = hnsw_bytes(c->graph);
    bool more = hnsw_tend(c->graph);
    while (c->drawn < c->n && !c->members[c->drawn].bytes)
        c->drawn++;
    if (!more && c->drawn < c->n && hnsw_needs(c->graph) < room(all)) {
        const vset_member m = read_member(&c->members[c->drawn]);
        hnsw_add(c->graph, direction(&m, all->vector), c->drawn++);
        c->linked++;
        more = true;
    }
    const bool ends = !c->built && c->drawn == c->n;
    c->built |= ends;
    const bool stale = ends && !hnsw_settle(c->graph);
    all->bytes += hnsw_bytes(c->graph) - before;
    if (stale)
        drop_graph(all, c);
    return more || ends;
}

bool nd_vset_copies_tend(nd_vset_copies *all)
{
    for (copy *c = all->first; c; c = c->next)
        if (tend(all, c))
            return true;
    return false;
}

/* ---- VSIM ---- */

typedef struct wanted {
    const copy *copy;
    vset_filter *filter;
} wanted;

static bool is_wanted(void *ctx, uint32_t number)
{
    const wanted *w = ctx;
    const member *one = &w->copy->members[number];
    if (!one->bytes || !w->filter)
        return one->bytes != NULL;
    const vset_member m = read_member(one);
    return vset_filter_passes(w->filter, &m.attributes);
}

static void offer(vsim *s, const member *one)
{
    const nd_arg name = name_of(one);
    const vset_member m = read_member(one);
    vsim_offer(s, &name, &m);
}

static void fetch(const member *one)
{
    for (uint32_t at = 0; at < one->value_len && at < 512; at += 64)
        __builtin_prefetch(one->bytes + at);
}

/* Offers the near ones among the members that are in the graph. False: all of these have to be compared. */
static bool ask_graph(nd_vset_copies *all, const copy *c, vsim *s)
{
    const uint64_t named = s->reach ? s->reach : REACH, reach = named > s->most ? named : s->most;
    const hnsw_near *found;
    if (!c->built || reach > c->linked / HNSW_COMPARED_EACH)
        return false;
    const vset_member bits = {.head.form = c->form, .numbers = s->target.bits};
    const float *v = s->target.bits ? direction(&bits, all->vector) : s->target.v;
    const uint64_t compared_max = s->filter ? c->linked / 2 : c->linked;
    const int64_t n =
        hnsw_search(c->graph, v, (uint32_t)reach, is_wanted, &(wanted){c, s->filter}, compared_max, &found);
    if (n < (int64_t)s->most)
        return false;
    for (int64_t i = n; i-- > 0;) {
        if (i >= AHEAD)
            fetch(&c->members[found[i - AHEAD].node]);
        offer(s, &c->members[found[i].node]);
    }
    return true;
}

static void search(nd_vset_copies *all, const copy *c, nd_cmd *command)
{
    vsim s = vsim_begin(command);
    const uint32_t named = s.member ? *slot_of(c, s.member) : NONE;
    vset_member m = {0};
    if (named != NONE)
        m = read_member(&c->members[named]);
    if (vsim_aim(command, &s, &c->form, named == NONE ? NULL : &m))
        for (uint32_t i = ask_graph(all, c, &s) ? c->drawn : 0; i < c->n; i++)
            if (c->members[i].bytes)
                offer(&s, &c->members[i]);
    vsim_end(command, &s);
}

static void answer(nd_vset_copies *all, copy *c, const nd_arg *body, uint64_t members)
{
    if (c->living != members) { /* the set is damaged, or was repaired */
        give_up(all, c);
        vset_message_add(&all->out, VSET_UNKNOWN, c->number, 0, 0);
        return;
    }
    vset_question q;
    memcpy(&q, body->ptr, sizeof q);
    nd_arg *argv = malloc(q.argc * sizeof *argv);
    const uint8_t *p = body->ptr + sizeof q;
    ND_ASSERT(argv);
    for (uint32_t i = 0; i < q.argc; p += 4 + argv[i++].len) {
        memcpy(&argv[i].len, p, 4);
        argv[i].ptr = p + 4;
    }
    nd_reply reply;
    nd_reply_init(&reply);
    reply.resp = (uint8_t)q.resp;
    search(all, c, &(nd_cmd){.argv = argv, .argc = q.argc, .reply = &reply, .reply_max = q.reply_max});
    vset_message_add(&all->out, VSET_ANSWER, c->number, 0, reply.len);
    nd_reply_raw(&all->out, reply.buf, reply.len);
    nd_reply_free(&reply);
    free(argv);
}

/* ---- copies ---- */

static void open_copy(nd_vset_copies *all, const vset_message *said, const nd_arg *key)
{
    copy *c = malloc(sizeof *c + key->len);
    ND_ASSERT(c);
    *c = (copy){.next = all->first, .number = said->copy, .expected = said->number, .key_len = key->len};
    memcpy(c->key, key->ptr, key->len);
    all->version++;
    all->first = c;
    resize(all, c);
}

static void close_first(nd_vset_copies *all)
{
    copy *c = all->first;
    all->first = c->next;
    all->version++;
    drop_graph(all, c);
    free_graph(all, &c->saved);
    for (uint32_t i = 0; i < c->n; i++)
        release(all, &c->members[i]);
    all->bytes -= table_bytes(c);
    free(c->members);
    free(c->table);
    free(c);
}

/* The copy with this number, which becomes the first. */
static copy *use(nd_vset_copies *all, uint64_t number)
{
    copy **at = &all->first;
    while (*at && (*at)->number != number)
        at = &(*at)->next;
    copy *c = *at;
    ND_ASSERT(c);
    *at = c->next;
    c->next = all->first;
    return all->first = c;
}

uint64_t nd_vset_copies_take(nd_vset_copies *all, const uint8_t *p, uint64_t n, uint64_t at)
{
    vset_message said = {0};
    while (at < n && said.kind != VSET_ASK) {
        const nd_arg body = vset_message_next(p, n, &at, &said);
        if (said.kind == VSET_OPEN)
            open_copy(all, &said, &body);
        copy *c = use(all, said.copy);
        if (said.kind == VSET_PUT)
            put(all, c, &body, (uint32_t)said.number);
        else if (said.kind == VSET_REMOVE)
            bury(all, c, *slot_of(c, &body));
        else if (said.kind == VSET_COPIED)
            c->copied = true;
        else if (said.kind == VSET_CLOSE)
            close_first(all);
        else if (said.kind == VSET_ASK)
            answer(all, c, &body, said.number);
    }
    return at;
}

uint64_t nd_vset_copies_answers(nd_vset_copies *all, const uint8_t **p)
{
    const uint64_t n = all->out.len;
    *p = all->out.buf;
    all->out.len = 0;
    return n;
}

nd_vset_copies *nd_vset_copies_new(uint64_t bytes_max)
{
    nd_vset_copies *all = calloc(1, sizeof *all);
    ND_ASSERT(all);
    all->bytes_max = bytes_max;
    nd_reply_init(&all->out);
    return all;
}

void nd_vset_copies_free(nd_vset_copies *all)
{
    while (all->first)
        close_first(all);
    nd_reply_free(&all->out);
    free(all);
}

uint64_t nd_vset_copies_bytes(const nd_vset_copies *all) { return all->bytes; }

uint64_t nd_vset_copies_linked(const nd_vset_copies *all)
{
    uint64_t n = 0;
    for (const copy *c = all->first; c; c = c->next)
        n += c->linked;
    return n;
}

/* ---- saved graphs ---- */

uint64_t nd_vset_copies_version(const nd_vset_copies *all) { return all->version; }

uint64_t nd_vset_copies_list(const nd_vset_copies *all, uint32_t i, const uint8_t **key, uint32_t *key_len)
{
    const copy *c = all->first;
    for (; c && i; i--)
        c = c->next;
    if (!c)
        return 0;
    *key = c->key;
    *key_len = c->key_len;
    return c->number;
}

static copy *find(const nd_vset_copies *all, uint64_t number)
{
    copy *c = all->first;
    while (c && c->number != number)
        c = c->next;
    return c;
}

hnsw *nd_vset_copies_graph(const nd_vset_copies *all, uint64_t number)
{
    const copy *c = find(all, number);
    return !c ? NULL : c->graph ? c->graph : c->saved;
}

bool nd_vset_copies_adopt_graph(nd_vset_copies *all, uint64_t number, hnsw *g)
{
    copy *c = find(all, number);
    if (!c || c->graph || c->saved)
        return false;
    c->saved = g;
    all->bytes += hnsw_bytes(g);
    return true;
}
