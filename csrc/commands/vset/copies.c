/* copies.c: see copies.h. */
#include "commands/vset/copies.h"

#include "base/hash.h"
#include "commands/vset/messages.h"
#include "commands/vset/near.h"
#include "search/hnsw_file.h"
#include "search/query.h"

#define NONE UINT32_MAX
#define DEFAULT_EF 200            /* default EF */
#define EF_CONSTRUCTION 200       /* candidates among which a new member chooses its links */
#define LINKS_MAX 128             /* M is capped at this, since more links are not worth their cost */
#define SAMPLE 2048u              /* vectors used to train a graph's quantizer */
#define SAMPLE_NUMBERS (1u << 22) /* limit on the total components of those vectors */
#define DEAD_MIN 32
#define MALLOC_BYTES 16  /* overhead of an allocation */
#define PREFETCH_AHEAD 4 /* candidates whose values are prefetched */

typedef struct member {
    uint8_t *bytes; /* the value, then the name; NULL for a deleted member */
    uint32_t value_len, name_len;
} member;

/* A copy of one vector set. A member whose vector changes gets a new number; the old one is unused until compaction. */
typedef struct copy {
    struct copy *next;
    uint64_t number, expected;
    vset_form form;
    member *members;
    uint32_t n, cap, live_count;
    uint32_t *table, mask; /* numbers of members, by name */
    hnsw *graph;
    hnsw *saved;            /* a graph loaded from a file; it is used if it fits the complete copy */
    uint32_t next_to_index; /* live members with lower numbers are in the graph */
    uint32_t linked;        /* number of members in the graph */
    bool copied;            /* all members have arrived */
    bool built;             /* the graph's initial build is complete */
    bool given_up;
    uint32_t key_len;
    uint8_t key[];
} copy;

struct nd_vset_copies {
    copy *first; /* the most recently used copy */
    uint64_t bytes, bytes_max;
    uint64_t version; /* counts openings and closings */
    nd_reply out;
    float vector[VSET_DIMENSIONS_MAX];
};

static uint64_t memory_left(const nd_vset_copies *all)
{
    return all->bytes < all->bytes_max ? all->bytes_max - all->bytes : 0;
}

/* ---- members ---- */

static nd_arg member_name(const member *m) { return (nd_arg){m->bytes + m->value_len, m->name_len}; }

static vset_member read_member(const member *m) { return vset_decode_member(&(nd_arg){m->bytes, m->value_len}); }

static uint64_t member_bytes(const member *m) { return (uint64_t)m->value_len + m->name_len + MALLOC_BYTES; }

/* Returns the live member's slot, or where it would go. The hash is keyed by addresses, which no client knows. */
static uint32_t *find_member_slot(const copy *c, const nd_arg *name)
{
    for (uint64_t h = nd_sip13(&(nd_sip){(uintptr_t)c, (uintptr_t)&find_member_slot}, name->ptr, name->len);; h++) {
        uint32_t *slot = &c->table[h & c->mask];
        if (*slot == NONE)
            return slot;
        const member *m = &c->members[*slot];
        if (m->bytes && m->name_len == name->len && memcmp(m->bytes + m->value_len, name->ptr, name->len) == 0)
            return slot;
    }
}

static uint64_t table_bytes(const copy *c) { return c->cap * (sizeof(member) + 2 * sizeof *c->table); }

/* Adds spare capacity for members, and rebuilds the hash table. */
static void resize_member_table(nd_vset_copies *all, copy *c)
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
        const nd_arg name = member_name(&c->members[i]);
        *find_member_slot(c, &name) = i;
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
    c->next_to_index = c->linked = 0;
    c->built = false;
}

static void compact_members(nd_vset_copies *all, copy *c)
{
    uint32_t *to = malloc(c->n * sizeof *to), n = 0;
    ND_ASSERT(to);
    for (uint32_t i = 0; i < c->n; i++) {
        to[i] = c->members[i].bytes ? n++ : NONE;
        if (to[i] != NONE)
            c->members[to[i]] = c->members[i];
    }
    c->n = n;
    c->next_to_index = c->linked;
    if (c->graph && !hnsw_renumber(c->graph, to))
        drop_graph(all, c);
    free(to);
    resize_member_table(all, c);
}

static void free_member(nd_vset_copies *all, member *m)
{
    all->bytes -= m->bytes ? member_bytes(m) : 0;
    free(m->bytes);
    m->bytes = NULL;
}

static void mark_deleted(nd_vset_copies *all, copy *c, uint32_t number)
{
    if (number == NONE)
        return;
    free_member(all, &c->members[number]);
    c->live_count--;
    c->linked -= number < c->next_to_index;
    if (c->n - c->live_count > c->live_count / 4 + DEAD_MIN)
        compact_members(all, c);
}

/* Asks the worker to close the copy. Until then the copy stays up to date, so that queries in flight are answered. */
static void request_copy_close(nd_vset_copies *all, copy *c)
{
    if (!c->given_up)
        vset_message_add(&all->out, VSET_GIVE_UP, c->number, 0, 0);
    c->given_up = true;
}

static void put_member(nd_vset_copies *all, copy *c, const nd_arg *body, uint32_t name_len)
{
    const member one = {malloc(body->len), body->len - name_len, name_len};
    ND_ASSERT(one.bytes);
    memcpy(one.bytes, body->ptr, body->len);
    const nd_arg name = member_name(&one);
    const vset_member m = read_member(&one);
    const uint32_t old = *find_member_slot(c, &name);
    c->form = m.head.form;
    all->bytes += member_bytes(&one);
    if (!memory_left(all) || c->expected * (vset_bytes_per_vector(&c->form) + sizeof m.head) > memory_left(all))
        request_copy_close(all, c);
    c->expected = 0;
    if (old != NONE && memcmp(read_member(&c->members[old]).numbers, m.numbers, vset_bytes_per_vector(&c->form)) == 0) {
        free_member(all, &c->members[old]);
        c->members[old] = one;
        return;
    }
    mark_deleted(all, c, old);
    if (c->n == c->cap)
        resize_member_table(all, c);
    *find_member_slot(c, &name) = c->n;
    c->members[c->n++] = one;
    c->live_count++;
}

/* ---- graphs ---- */

/* Writes the member's normalized vector. For binary vectors, distances between these preserve the order of Hamming
 * distances. */
static const float *unit_vector(const vset_member *m, float *out)
{
    for (uint32_t i = 0; i < m->head.form.dimension; i++)
        out[i] = vset_component(m, i);
    nd_vector_normalize(out, m->head.form.dimension);
    return out;
}

static uint32_t links_per_node(const copy *c) { return c->form.links < LINKS_MAX ? c->form.links : LINKS_MAX; }

static bool begin_graph(nd_vset_copies *all, copy *c)
{
    const uint32_t dimension = c->form.dimension;
    if (c->saved && hnsw_has_parameters(c->saved, ND_METRIC_COSINE, dimension, links_per_node(c), EF_CONSTRUCTION)) {
        c->graph = c->saved;
        c->saved = NULL;
        return true;
    }
    free_graph(all, &c->saved);
    if (!c->live_count || hnsw_bytes_for(dimension, links_per_node(c), c->live_count) > memory_left(all))
        return false;
    const uint32_t most = SAMPLE * dimension < SAMPLE_NUMBERS ? SAMPLE : SAMPLE_NUMBERS / dimension;
    float *sample = malloc((uint64_t)most * dimension * sizeof *sample);
    uint32_t n = 0;
    ND_ASSERT(sample);
    for (uint32_t i = 0, live_count = 0; i < c->n; i++) {
        if (!c->members[i].bytes || live_count++ % (c->live_count / most + 1))
            continue;
        const vset_member m = read_member(&c->members[i]);
        unit_vector(&m, sample + (uint64_t)n++ * dimension);
    }
    c->graph = hnsw_new(ND_METRIC_COSINE, dimension, links_per_node(c), EF_CONSTRUCTION, sample, n);
    free(sample);
    return true;
}

static bool graph_build_step(nd_vset_copies *all, copy *c)
{
    if (!c->copied || c->given_up || (!c->graph && !begin_graph(all, c)))
        return false;
    const uint64_t before = hnsw_bytes(c->graph);
    bool more = hnsw_repair_step(c->graph);
    while (c->next_to_index < c->n && !c->members[c->next_to_index].bytes)
        c->next_to_index++;
    if (!more && c->next_to_index < c->n && hnsw_next_node_bytes(c->graph) < memory_left(all)) {
        const vset_member m = read_member(&c->members[c->next_to_index]);
        hnsw_add(c->graph, unit_vector(&m, all->vector), c->next_to_index++);
        c->linked++;
        more = true;
    }
    const bool ends = !c->built && c->next_to_index == c->n;
    c->built |= ends;
    const bool stale = ends && !hnsw_drop_vacant_nodes(c->graph);
    all->bytes += hnsw_bytes(c->graph) - before;
    if (stale)
        drop_graph(all, c);
    return more || ends;
}

bool nd_vset_copies_build_step(nd_vset_copies *all)
{
    for (copy *c = all->first; c; c = c->next)
        if (graph_build_step(all, c))
            return true;
    return false;
}

/* ---- VSIM ---- */

typedef struct member_filter {
    const copy *copy;
    vset_filter *filter;
} member_filter;

static bool passes_filter(void *ctx, uint32_t number)
{
    const member_filter *w = ctx;
    const member *one = &w->copy->members[number];
    if (!one->bytes || !w->filter)
        return one->bytes != NULL;
    const vset_member m = read_member(one);
    return vset_filter_passes(w->filter, &m.attributes);
}

static void offer_candidate(vsim *s, const member *one)
{
    const nd_arg name = member_name(one);
    const vset_member m = read_member(one);
    vsim_add_candidate(s, &name, &m);
}

static void prefetch_member(const member *one)
{
    for (uint32_t at = 0; at < one->value_len && at < 512; at += 64)
        __builtin_prefetch(one->bytes + at);
}

/* Offers the graph's nearest members to the search. Returns false if all must be compared instead. */
static bool search_graph(nd_vset_copies *all, const copy *c, vsim *s)
{
    const uint64_t named = s->ef ? s->ef : DEFAULT_EF, ef = named > s->most ? named : s->most;
    const hnsw_near *found;
    if (!c->built || ef > c->linked / HNSW_COMPARED_EACH)
        return false;
    const vset_member bits = {.head.form = c->form, .numbers = s->target.bits};
    const float *v = s->target.bits ? unit_vector(&bits, all->vector) : s->target.v;
    const uint64_t compared_max = s->filter ? c->linked / 2 : c->linked;
    const int64_t n =
        hnsw_search(c->graph, v, (uint32_t)ef, passes_filter, &(member_filter){c, s->filter}, compared_max, &found);
    if (n < (int64_t)s->most)
        return false;
    for (int64_t i = n; i-- > 0;) {
        if (i >= PREFETCH_AHEAD)
            prefetch_member(&c->members[found[i - PREFETCH_AHEAD].node]);
        offer_candidate(s, &c->members[found[i].node]);
    }
    return true;
}

static void run_vsim(nd_vset_copies *all, const copy *c, nd_cmd *command)
{
    vsim s = vsim_begin(command);
    const uint32_t named = s.member ? *find_member_slot(c, s.member) : NONE;
    vset_member m = {0};
    if (named != NONE)
        m = read_member(&c->members[named]);
    if (vsim_set_target(command, &s, &c->form, named == NONE ? NULL : &m))
        for (uint32_t i = search_graph(all, c, &s) ? c->next_to_index : 0; i < c->n; i++)
            if (c->members[i].bytes)
                offer_candidate(&s, &c->members[i]);
    vsim_end(command, &s);
}

static void answer_query(nd_vset_copies *all, copy *c, const nd_arg *body, uint64_t members)
{
    if (c->live_count != members) { /* the set is damaged, or was repaired */
        request_copy_close(all, c);
        vset_message_add(&all->out, VSET_UNKNOWN, c->number, 0, 0);
        return;
    }
    vset_query q;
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
    run_vsim(all, c, &(nd_cmd){.argv = argv, .argc = q.argc, .reply = &reply, .max_reply_size = q.max_reply_size});
    vset_message_add(&all->out, VSET_ANSWER, c->number, 0, reply.len);
    nd_reply_raw(&all->out, reply.buf, reply.len);
    nd_reply_free(&reply);
    free(argv);
}

/* ---- copies ---- */

static void create_set_copy(nd_vset_copies *all, const vset_message *said, const nd_arg *key)
{
    copy *c = malloc(sizeof *c + key->len);
    ND_ASSERT(c);
    *c = (copy){.next = all->first, .number = said->copy, .expected = said->number, .key_len = key->len};
    memcpy(c->key, key->ptr, key->len);
    all->version++;
    all->first = c;
    resize_member_table(all, c);
}

static void close_most_recent_copy(nd_vset_copies *all)
{
    copy *c = all->first;
    all->first = c->next;
    all->version++;
    drop_graph(all, c);
    free_graph(all, &c->saved);
    for (uint32_t i = 0; i < c->n; i++)
        free_member(all, &c->members[i]);
    all->bytes -= table_bytes(c);
    free(c->members);
    free(c->table);
    free(c);
}

/* Finds a copy by number, and moves it to the front of the list. */
static copy *find_copy_and_move_to_front(nd_vset_copies *all, uint64_t number)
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

uint64_t nd_vset_copies_process_messages(nd_vset_copies *all, const uint8_t *p, uint64_t n, uint64_t at)
{
    vset_message said = {0};
    while (at < n && said.kind != VSET_ASK) {
        const nd_arg body = vset_message_next(p, n, &at, &said);
        if (said.kind == VSET_OPEN)
            create_set_copy(all, &said, &body);
        copy *c = find_copy_and_move_to_front(all, said.copy);
        if (said.kind == VSET_PUT)
            put_member(all, c, &body, (uint32_t)said.number);
        else if (said.kind == VSET_REMOVE)
            mark_deleted(all, c, *find_member_slot(c, &body));
        else if (said.kind == VSET_COPIED)
            c->copied = true;
        else if (said.kind == VSET_CLOSE)
            close_most_recent_copy(all);
        else if (said.kind == VSET_ASK)
            answer_query(all, c, &body, said.number);
    }
    return at;
}

uint64_t nd_vset_copies_output(nd_vset_copies *all, const uint8_t **p)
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

void nd_vset_copies_set_limit(nd_vset_copies *all, uint64_t bytes_max) { all->bytes_max = bytes_max; }

void nd_vset_copies_free(nd_vset_copies *all)
{
    while (all->first)
        close_most_recent_copy(all);
    nd_reply_free(&all->out);
    free(all);
}

uint64_t nd_vset_copies_bytes(const nd_vset_copies *all) { return all->bytes; }

uint64_t nd_vset_copies_indexed_count(const nd_vset_copies *all)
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

static copy *find_copy(const nd_vset_copies *all, uint64_t number)
{
    copy *c = all->first;
    while (c && c->number != number)
        c = c->next;
    return c;
}

hnsw *nd_vset_copies_graph(const nd_vset_copies *all, uint64_t number)
{
    const copy *c = find_copy(all, number);
    return !c ? NULL : c->graph ? c->graph : c->saved;
}

bool nd_vset_copies_adopt_graph(nd_vset_copies *all, uint64_t number, hnsw *g)
{
    copy *c = find_copy(all, number);
    if (!c || c->graph || c->saved)
        return false;
    c->saved = g;
    all->bytes += hnsw_bytes(g);
    return true;
}
