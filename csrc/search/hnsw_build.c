/* hnsw_build.c: builds an index's HNSW graphs in idle time. Queries compare the vectors not yet added directly. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "search/hnsw_file.h"
#include "search/index_impl.h"

#define SAMPLE 2048u /* vectors used to train a graph's quantizer */
#define SKIPPED 4096 /* documents without a vector that are skipped in one step */

static const float *vector_of_live_document(const nd_index *x, uint32_t field, uint32_t number)
{
    const float *v = x->columns[field].vector + (uint64_t)number * x->fields[field].dimension;
    return has_bit(x->alive, number) && !isnan(v[0]) ? v : NULL;
}

static void drop_graph(nd_index *x, uint32_t field)
{
    column *c = &x->columns[field];
    if (!c->hnsw)
        return;
    x->bytes -= hnsw_bytes(c->hnsw);
    hnsw_free(c->hnsw);
    c->hnsw = NULL;
    for (uint32_t i = 0; i < x->documents_n; i++)
        c->node[i] = NONE;
}

void index_drop_graphs(nd_index *x)
{
    for (uint32_t f = 0; f < x->fields_n; f++)
        drop_graph(x, f);
}

void index_reuse_nodes(nd_index *x, uint32_t gone, uint32_t number)
{
    for (uint32_t f = 0; f < x->fields_n; f++) {
        column *c = &x->columns[f];
        const uint64_t size = x->fields[f].dimension;
        if (!c->hnsw || c->node[gone] == NONE || index_extra_vector_count(x, f, gone) ||
            index_extra_vector_count(x, f, number) ||
            memcmp(c->vector + gone * size, c->vector + number * size, size * sizeof(float)) != 0)
            continue;
        c->node[number] = c->node[gone];
        c->node[gone] = NONE;
        hnsw_set_document(c->hnsw, c->node[number], number);
    }
}

static void advance_to_next_document(column *c)
{
    c->drawn++;
    c->extra_in_graph = 0;
}

void index_renumber_nodes(nd_index *x, const uint32_t *to)
{
    for (uint32_t f = 0; f < x->fields_n; f++) {
        column *c = &x->columns[f];
        if (!c->hnsw)
            continue;
        if (x->live_count < x->graph_min / 2 || !hnsw_renumber(c->hnsw, to)) {
            drop_graph(x, f);
            continue;
        }
        while (c->drawn < x->documents_n && to[c->drawn] == NONE)
            advance_to_next_document(c);
        c->drawn = c->drawn < x->documents_n ? to[c->drawn] : x->live_count;
    }
}

/* Samples vectors evenly across the index. Only counts them if `out` is NULL. */
static uint32_t sample_vectors(const nd_index *x, uint32_t field, float *out)
{
    const uint32_t step = x->documents_n / SAMPLE + 1;
    uint32_t n = 0;
    for (uint32_t i = 0; i < x->documents_n; i += step) {
        const float *v = vector_of_live_document(x, field, i);
        if (v && out)
            memcpy(out + (uint64_t)n * x->fields[field].dimension, v, x->fields[field].dimension * sizeof(float));
        n += v != NULL;
    }
    return n;
}

void nd_index_set_graph_min(nd_index *x, uint32_t vectors) { x->graph_min = vectors; }

/* Starts a graph. Returns false if there are too few vectors, or no room for twice its size: it would be dropped as
 * soon as documents needed the memory. */
static bool begin_graph(nd_index *x, uint32_t field, uint64_t room)
{
    const nd_index_field *f = &x->fields[field];
    if (x->live_count < x->graph_min || 2 * hnsw_bytes_for(f->dimension, f->links, x->live_count) > room)
        return false;
    const uint32_t n = sample_vectors(x, field, NULL);
    if ((uint64_t)n * (x->documents_n / SAMPLE + 1) < x->graph_min)
        return false;
    float *sample = malloc(SAMPLE * sizeof(float) * f->dimension);
    ND_ASSERT(sample);
    sample_vectors(x, field, sample);
    x->columns[field].hnsw = hnsw_new(f->metric, f->dimension, f->links, f->tries, sample, n);
    x->columns[field].drawn = x->columns[field].extra_in_graph = 0;
    free(sample);
    return true;
}

/* Adds the next vector to the graph. The first vector of a document comes after its others. */
static void insert_next_vector(nd_index *x, uint32_t field)
{
    column *c = &x->columns[field];
    const float *v = NULL;
    for (uint32_t i = 0; i < SKIPPED && !v && c->drawn < x->documents_n; i++, advance_to_next_document(c)) {
        if (c->node[c->drawn] != NONE || (v = vector_of_live_document(x, field, c->drawn)) == NULL)
            continue;
        if (c->extra_in_graph < index_extra_vector_count(x, field, c->drawn)) {
            hnsw_add(c->hnsw, index_extra_vector(x, field, c->drawn, c->extra_in_graph++), c->drawn);
            return;
        }
        c->node[c->drawn] = hnsw_add(c->hnsw, v, c->drawn);
    }
}

static bool graph_build_step(nd_index *x, uint32_t field, uint64_t room)
{
    column *c = &x->columns[field];
    if (!c->hnsw && !begin_graph(x, field, room))
        return false;
    const uint64_t before = hnsw_bytes(c->hnsw);
    bool more = hnsw_repair_step(c->hnsw);
    if (!more && hnsw_next_node_bytes(c->hnsw) < room) {
        insert_next_vector(x, field);
        more = c->drawn < x->documents_n;
    }
    x->bytes += hnsw_bytes(c->hnsw) - before;
    return more;
}

int nd_indexes_build_step(nd_index *const *places, uint32_t n, uint64_t bytes_max)
{
    const uint64_t bytes = nd_indexes_bytes(places, n);
    const uint64_t room = bytes < bytes_max ? bytes_max - bytes : 0;
    for (uint32_t i = 0; i < n; i++)
        for (uint32_t f = 0; places[i] && f < places[i]->fields_n; f++)
            if (places[i]->fields[f].links && graph_build_step(places[i], f, room))
                return 1;
    return 0;
}

/* ---- saved graphs ---- */

hnsw *nd_index_graph(const nd_index *x, uint32_t field) { return x->columns[field].hnsw; }

bool nd_index_adopt_graph(nd_index *x, uint32_t field, hnsw *g)
{
    const nd_index_field *f = &x->fields[field];
    column *c = &x->columns[field];
    if (c->hnsw || !hnsw_has_parameters(g, f->metric, f->dimension, f->links, f->tries))
        return false;
    c->hnsw = g;
    c->drawn = c->extra_in_graph = 0;
    x->bytes += hnsw_bytes(g);
    return true;
}

void nd_index_drop_vacant_nodes(nd_index *x, uint32_t field)
{
    hnsw *g = x->columns[field].hnsw;
    if (!g)
        return;
    x->bytes -= hnsw_bytes(g);
    const bool kept = hnsw_drop_vacant_nodes(g);
    x->bytes += hnsw_bytes(g);
    if (!kept)
        drop_graph(x, field);
}
