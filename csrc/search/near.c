/* near.c: nearest-neighbour queries. They use the graph for many candidates, and exact search where that is as fast. */
#include <stdlib.h>
#include <string.h>

#include "search/query_impl.h"

static uint32_t exact_max(const nd_query *q) { return q->wanted.exact_max ? q->wanted.exact_max : ND_INDEX_EXACT_MAX; }

bool is_knn_query(const nd_query *q)
{
    const hnsw *g = q->wanted.by == ND_BY_DISTANCE ? q->x->columns[q->wanted.field].hnsw : NULL;
    return g && q->wanted.tries && q->wanted.hits_max && hnsw_size(g) >= exact_max(q);
}

/* Counts the set bits before `end`. */
static uint64_t count_set_bits(const uint64_t *bits, uint32_t end)
{
    uint64_t n = 0;
    for (uint32_t k = 0; k < end / 64; k++)
        n += (uint64_t)__builtin_popcountll(bits[k]);
    return n + (uint64_t)__builtin_popcountll(bits[end / 64] & ((1ull << end % 64) - 1));
}

/* Documents from `drawn` on are compared exactly afterwards, even if they have a node. */
static bool is_graph_candidate(void *ctx, uint32_t number)
{
    const nd_query *q = ctx;
    return number < q->x->columns[q->wanted.field].drawn && has_bit(q->matches, number);
}

/* Offers the graph's nearest documents as hits, and removes all its documents from the candidates. Does nothing if an
 * exact search would be as fast, or would find more. */
static void search_graph(nd_query *q)
{
    const column *c = &q->x->columns[q->wanted.field];
    const uint32_t wanted = q->wanted.hits_max, tries = q->wanted.tries > wanted ? q->wanted.tries : wanted;
    const uint64_t left = count_set_bits(q->matches, c->drawn);
    const hnsw_near *found;
    if (left < exact_max(q) || (double)tries * HNSW_COMPARED_EACH * hnsw_size(c->hnsw) / (double)left > (double)left)
        return;
    const int64_t n = hnsw_search(c->hnsw, q->wanted.vector, tries, is_graph_candidate, q, left, &found);
    if (n < wanted)
        return;
    for (int64_t i = 0; i < n; i++) { /* a document with several vectors may have been found more than once */
        const uint32_t number = found[i].node;
        if (has_bit(q->matches, number))
            query_add_match(q, number);
        q->matches[number / 64] &= ~(1ull << number % 64);
    }
    if (q->hits_n < wanted)
        return;
    q->found = left;
    memset(q->matches, 0, c->drawn / 64 * sizeof *q->matches);
    q->matches[c->drawn / 64] &= ~((1ull << c->drawn % 64) - 1);
}

int knn_run(nd_query *q, uint32_t windows)
{
    const uint32_t end = q->x->documents_n;
    if (!q->matches) {
        q->matches = calloc(bitmap_bytes(q->x->documents_cap) / 8 + 1, sizeof *q->matches);
        ND_ASSERT(q->matches);
    }
    for (; windows && q->first < end; q->first += WINDOW, windows--)
        query_match_document_window(q, q->matches + q->first / 64);
    if (q->first < end)
        return 1;
    if (!q->asked)
        search_graph(q);
    q->asked = true;
    for (uint32_t n = windows * WORDS; n && q->compared * 64 < end; n--, q->compared++)
        for (uint64_t left = q->matches[q->compared]; left; left &= left - 1)
            query_add_match(q, q->compared * 64 + (uint32_t)__builtin_ctzll(left));
    return q->compared * 64 < end;
}
