/* query_impl.h: the state of a running query, for query.c and words.c. */
#ifndef ND_QUERY_IMPL_H
#define ND_QUERY_IMPL_H
#include "search/index_impl.h"
#include "search/query.h"

#define WORDS (WINDOW / 64)

typedef struct cursor { /* a position in a posting list; number: the document of the entry before `at` */
    uint32_t number, at, place, entry, term;
    uint64_t *listed;    /* for KEYS and PATTERN: bitmap of all matches; for CIRCLE, of the candidates */
    double *score_table; /* for a frequent word: scores by term frequency and document length */
} cursor;

struct nd_query {
    nd_index *x;
    const nd_node *nodes;
    uint32_t nodes_n;
    nd_query_options wanted;
    cursor *cursors; /* by node */
    uint32_t first;  /* the window's first document */
    uint64_t found;
    nd_hit *hits; /* once full, a heap with the worst hit on top */
    uint32_t hits_n, hits_cap;
    double per_average;   /* 1 / average document length */
    bool sorted, scored;  /* scored: a word has a weight */
    uint32_t *places;     /* positions of phrase words in this window: first index and count */
    uint64_t *matches;    /* for a vector query: bitmap of the documents that pass the filter */
    uint32_t compared;    /* 64-bit words of `matches` that were processed */
    bool asked;           /* the graph has been searched */
    cursor *saved;        /* for a query that scores only its matches: the cursors at the start of the window */
    const uint64_t *only; /* while scoring: bitmap of the window's documents that need a score */
    double *frequencies;  /* by document of the window: the sum over a word's forms; all 0 between two words */
};

static inline void set_bit(uint64_t *bits, uint32_t i) { bits[i / 64] |= 1ull << i % 64; }

/* These set the bits of the window's documents with a word or phrase, and add to `scores` unless it is NULL. */
void eval_word(nd_query *q, uint32_t i, uint64_t *out, double *scores);
void eval_forms(nd_query *q, uint32_t i, uint64_t *out, double *scores);
void eval_phrase(nd_query *q, uint32_t i, uint64_t *out, double *scores);
/* Returns a word's score for this term frequency and document length. */
double word_score(const nd_query *q, const nd_node *n, double term_freq, uint32_t words);
/* Compares two documents by their keys, which are never equal. */
int compare_keys(const nd_index *x, uint32_t a, uint32_t b);
/* Returns < 0 if a ranks before b. Keys break ties. */
int query_compare_hits(const nd_query *q, const nd_hit *a, const nd_hit *b);
/* Adds a hit to the results if it is among the best so far. */
void query_keep_if_top(nd_query *q, nd_hit hit);
/* Answers a query for one term, or for a frequent term or any of some rarer ones, from champion lists. Returns false
 * if a full search is needed. */
bool search_champion_lists(nd_query *q);
/* Sets the bits of the window's matching documents. */
void query_match_document_window(nd_query *q, uint64_t *out);
/* Adds a matching document to the hits if it ranks high enough. */
void query_add_match(nd_query *q, uint32_t document);
/* Sets the bits of all documents that an ND_NODE_PATTERN matches (expand.c). */
void match_pattern_documents(const nd_index *x, const nd_node *n, uint64_t *bits);
/* The variant of nd_query_run for nearest-neighbour queries, which may use a graph (near.c). */
bool is_knn_query(const nd_query *q);
int knn_run(nd_query *q, uint32_t windows);
/* Precomputes a word's data before the first window. */
void prepare_word(nd_query *q, uint32_t i);
#endif
