/* query.h: finds documents of an index: a tree of conditions, evaluated for 4096 documents at a time.
 *
 * The tree comes as nodes in prefix order. The weight of a word comes with it, since that follows from the documents of
 * all processes together: nd_index_expand_pattern and nd_index_document_frequency report each one's share. So a document's score is the
 * same to the last bit wherever it lies. An index must not change while a query on it is running.
 */
#ifndef ND_QUERY_H
#define ND_QUERY_H
#include "search/index.h"

/* cffi:begin */
#define ND_NODE_ALL 0
#define ND_NODE_TERM 1 /* the term in `text`; a word also has `fields` and `weight` */
#define ND_NODE_AND 2
#define ND_NODE_OR 3
#define ND_NODE_NOT 4
#define ND_NODE_OPTIONAL 5 /* matches all documents; those that match its child score higher */
#define ND_NODE_PHRASE 6   /* a phrase of TERM children; `low` is the slop, and `high` allows any order */
#define ND_NODE_RANGE 7    /* low <= field <= high */
#define ND_NODE_CIRCLE 8   /* a place at most `radius` metres from low (longitude), high (latitude) */
#define ND_NODE_NEAR 9     /* a vector at most `radius` from `vector` */
#define ND_NODE_KEYS 10    /* documents with the keys in text: {u32 length, bytes} */
#define ND_NODE_MISSING 11 /* documents without the field */
/* Documents with any term that the pattern in text matches. low: an ND_EXPAND_* kind; high: the bytes of its head, as nd_index_expand_pattern
 * takes them. Each such document scores `weight`. */
#define ND_NODE_PATTERN 12
/* One word with `weight`, whose forms are its TERM children. Its frequency in a document is the sum of theirs, each
 * times the child's weight. */
#define ND_NODE_FORMS 13

typedef struct nd_node {
    uint32_t op, size; /* size: nodes in this subtree, including itself */
    uint32_t field, text_len;
    const uint8_t *text;
    uint64_t fields; /* text fields as bits */
    double weight;   /* the weight of a word */
    double low, high, radius;
    const float *vector;
} nd_node;

#define ND_BY_NOTHING 0 /* unsorted */
#define ND_BY_SCORE 1   /* the highest first */
#define ND_BY_NUMBER 2
#define ND_BY_TEXT 3
#define ND_BY_DISTANCE 4 /* by a vector field's distance */

/* Scoring functions. */
#define ND_SCORER_BM25STD 0
#define ND_SCORER_TFIDF 1   /* normalized by the document's highest term frequency */
#define ND_SCORER_DOCNORM 2 /* normalized by the document's length */
#define ND_SCORER_BM25 3    /* the legacy variant, which uses only the average length */
#define ND_SCORER_DISMAX 4  /* term frequency; the best branch of an OR */

typedef struct nd_query_options {
    uint32_t scorer;
    uint32_t by, field, down; /* down: the largest first; documents without a value come last either way */
    uint32_t hits_max;
    const float *vector;
    uint32_t tries;     /* candidates of a graph search (ef); 0 = exact search */
    uint32_t exact_max; /* fewer matches are searched exactly; 0 = ND_INDEX_EXACT_MAX */
    double average;     /* average document length in words */
    int64_t now_ms;     /* the time that decides expiry */
} nd_query_options;

typedef struct nd_hit {
    uint32_t document;
    double score, order; /* order: the number or distance */
} nd_hit;

typedef struct nd_query nd_query;
/* Creates a query. The nodes, and what they point to, must outlive it. */
nd_query *nd_query_new(nd_index *x, const nd_node *nodes, uint32_t n, const nd_query_options *wanted);
int nd_query_run(nd_query *q, uint32_t windows); /* returns 1 if work is left */
/* Returns the number of matches. *hits gets the top ones in order, valid until the query is freed. */
uint64_t nd_query_hits(nd_query *q, const nd_hit **hits, uint32_t *n);
void nd_query_free(nd_query *q);

/* Returns the number of served documents that contain the term. */
uint32_t nd_index_document_frequency(nd_index *x, const uint8_t *text, uint32_t len);
#define ND_FUZZY_CHARS_MAX 250 /* longest word of a fuzzy search */
#define ND_EXPAND_PREFIX 0
#define ND_EXPAND_SUFFIX 1
#define ND_EXPAND_INFIX 2
#define ND_EXPAND_PATTERN 3 /* ? is one character, * any number */
#define ND_EXPAND_FUZZY 4   /* plus the allowed edit distance */
/* Finds the first n terms, in byte order, that match the pattern. They must begin with its first `head` bytes, which
 * identify a tag's field. Returns their number. */
uint32_t nd_index_expand_pattern(const nd_index *x, uint32_t how, const uint8_t *pattern, uint32_t len, uint32_t head,
                                 uint32_t *terms, uint32_t n);
/* Whether the edit distance, in characters, is at most `most`. False if `a` has more than ND_FUZZY_CHARS_MAX. */
int nd_within_edit_distance(const uint8_t *a, uint32_t a_len, const uint8_t *b, uint32_t b_len, uint32_t most);
uint32_t nd_index_term(const nd_index *x, uint32_t term, const uint8_t **text);

/* These return a document's key and its field values. */
uint32_t nd_index_key(const nd_index *x, uint32_t document, const uint8_t **key);
double nd_index_numeric_value(const nd_index *x, uint32_t document, uint32_t field); /* for a location, its longitude */
double nd_index_latitude(const nd_index *x, uint32_t document, uint32_t field);
int64_t nd_index_stored_text(const nd_index *x, uint32_t document, uint32_t field,
                             const uint8_t **text); /* -1 = none */

/* Whether a field's value has ever been a JSON array of strings, of which only the first is kept. */
bool nd_index_field_had_arrays(const nd_index *x, uint32_t field);

/* These fetch one value for each of n hits (values.c). */
void nd_hits_numeric_values(const nd_index *x, const nd_hit *hits, uint32_t n, uint32_t field, double *out);
void nd_hits_fingerprints(const nd_index *x, const nd_hit *hits, uint32_t n, double *out); /* see record.h */
void nd_hits_scores(const nd_hit *hits, uint32_t n, double *out);
/* Numbers the distinct texts of a kept field from 1, and returns how many there are. codes: of each hit, 0 = it has no text; firsts: the
 * first hit with each text, which needs room for n. */
uint32_t nd_hits_dictionary_encode(const nd_index *x, const nd_hit *hits, uint32_t n, uint32_t field, uint32_t *codes,
                                   nd_hit *firsts);
/* Writes the texts of a kept field, or with field < 0 the keys, one after the other, and where each ends. Returns their bytes. out: NULL =
 * they are only measured. */
uint64_t nd_hits_text_values(const nd_index *x, const nd_hit *hits, uint32_t n, int32_t field, uint64_t *ends,
                             uint8_t *out);

void nd_vector_normalize(float *v, uint32_t n); /* leaves a zero vector unchanged */
uint32_t nd_vector_width(uint32_t type);        /* returns the bytes per component of an ND_VECTOR_* type */
/* Converts n numbers of the type to floats. Returns false if one is not finite as a float. */
bool nd_vector_read(uint32_t type, const uint8_t *p, uint32_t n, float *out);
/* cffi:end */

/* Like nd_vector_read, for the doubles of a JSON array. Rounds for BFLOAT16, and returns false if a value does not fit
 * an integer type. */
bool vector_from_json(uint32_t type, const uint8_t *p, uint32_t n, float *out);
double vector_distance(uint32_t metric, const float *a, const float *b, uint32_t n);
#endif
