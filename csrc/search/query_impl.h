/* query_impl.h: a query at work, for query.c and words.c. */
#ifndef ND_QUERY_IMPL_H
#define ND_QUERY_IMPL_H
#include "search/index_impl.h"
#include "search/query.h"

#define WORDS (WINDOW / 64)

typedef struct cursor { /* in a term's entries; number: of the document of the entry before `at` */
    uint32_t number, at, place, entry, term;
    uint64_t *listed; /* of KEYS and PATTERN: all documents that match */
    double *gains;    /* of a frequent word: by how often it stands in a document, and how many words that has */
} cursor;

struct nd_query {
    nd_index *x;
    const nd_node *nodes;
    uint32_t nodes_n;
    nd_wanted wanted;
    cursor *cursors; /* by node */
    uint32_t first;  /* document of the window */
    uint64_t found;
    nd_hit *hits; /* a heap, the last one of the order first, once it is full */
    uint32_t hits_n, hits_cap;
    double per_average;   /* 1 / words of a document */
    bool sorted, scored;  /* scored: a word has a weight */
    uint32_t *places;     /* of the words of phrases in this window: first one, and how many */
    uint64_t *matches;    /* of a query for near vectors: documents that the conditions leave, as bits */
    uint32_t compared;    /* words of these bits whose documents have been looked at */
    bool asked;           /* the graph */
    cursor *saved;        /* for a query that scores only its matches: the cursors at the start of the window */
    const uint64_t *only; /* while it scores them: these documents of the window, as bits */
};

static inline void set_bit(uint64_t *bits, uint32_t i) { bits[i / 64] |= 1ull << i % 64; }

/* Documents of the window that have a word, or a phrase, as bits. scores: what it adds to each; NULL = nobody asks. */
void eval_word(nd_query *q, uint32_t i, uint64_t *out, double *scores);
void eval_phrase(nd_query *q, uint32_t i, uint64_t *out, double *scores);
/* The score that a word adds for being so often in a document of so many words. */
double word_gain(const nd_query *q, const nd_node *n, double often, uint32_t words);
/* Compares two documents by their keys, which are never equal. */
int compare_keys(const nd_index *x, uint32_t a, uint32_t b);
/* < 0: a comes before b. Nobody is equal to another. */
int query_compare(const nd_query *q, const nd_hit *a, const nd_hit *b);
/* Takes a document among the hits if it is one of the best. */
void query_keep(nd_query *q, nd_hit hit);
/* Answers a query for one word, or any of a frequent one and rarer ones, from what is known of its best documents; false: all must be
 * looked at. */
bool best_of_words(nd_query *q);
/* The documents of the window that the conditions leave, as bits. */
void query_match(nd_query *q, uint64_t *out);
/* A document that they leave is a hit, if it is one of the first ones. */
void query_offer(nd_query *q, uint32_t document);
/* Sets the bits of all documents that an ND_NODE_PATTERN matches (expand.c). */
void pattern_documents(const nd_index *x, const nd_node *n, uint64_t *bits);
/* nd_query_run for near vectors, which may be asked of a graph (near.c). */
bool near_applies(const nd_query *q);
int near_run(nd_query *q, uint32_t windows);
/* Finds out what is worth knowing before the first window. */
void prepare_word(nd_query *q, uint32_t i);
#endif
