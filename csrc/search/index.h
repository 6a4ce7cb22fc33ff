/* index.h: the documents of one index in one process, findable as soon as they are put.
 *
 * Each put gives a document a new number, and its old one is dead from then on: so the lists of a term are only
 * appended to, and compacted when many entries are dead. Tags are terms of their own, numbers and locations plain
 * columns, vectors a matrix by document. Pure: the time and what is to be found come with each call. query.h has the
 * queries; record.h has the form in which documents come.
 */
#ifndef ND_INDEX_H
#define ND_INDEX_H
#include "search/hnsw.h"
#include "search/text.h"

/* cffi:begin */
#define ND_INDEX_TEXT 1
#define ND_INDEX_TAG 2
#define ND_INDEX_NUMERIC 3
#define ND_INDEX_GEO 4
#define ND_INDEX_VECTOR 5
#define ND_INDEX_SHAPE 6 /* the caller compares shapes, and queries by the keys that it found */
#define ND_INDEX_FIELDS_MAX 250
#define ND_INDEX_TEXTS_MAX 64 /* most text fields, since a set of them is a bit mask */
/* A field's flags are these and the rules of text.h. */
#define ND_INDEX_SILENT 1       /* the field is sortable, but not searchable */
#define ND_INDEX_KEPT 4         /* the field's texts are stored, for sorting and grouping */
#define ND_INDEX_CASELESS 32    /* the field's texts sort case-insensitively */
#define ND_INDEX_MULTI 64       /* a document may have several numbers, locations or vectors in the field */
#define ND_INDEX_PARTITIONS 128 /* a document is indexed only if the tag hashes to its vShard */
#define ND_METRIC_L2 0          /* the square of the distance */
#define ND_METRIC_IP 1          /* 1 - the inner product */
#define ND_METRIC_COSINE 2      /* 1 - the cosine */
/* The types of a vector's numbers in a hash or a query. The index keeps floats, whatever the type. */
#define ND_VECTOR_FLOAT32 0
#define ND_VECTOR_FLOAT64 1
#define ND_VECTOR_FLOAT16 2
#define ND_VECTOR_BFLOAT16 3
#define ND_VECTOR_INT8 4
#define ND_VECTOR_UINT8 5

typedef struct nd_index_field {
    uint8_t kind, flags;
    uint8_t separator;  /* tag separator; 0 = a value is one tag */
    uint8_t type;       /* vector fields: ND_VECTOR_* */
    uint32_t dimension; /* vector fields */
    uint32_t metric;    /* vector fields: ND_METRIC_* */
    uint16_t links;     /* vector fields: HNSW's M; 0 = no graph */
    uint16_t tries;     /* vector fields: HNSW's efConstruction */
    double weight;      /* text fields: weight in scores */
} nd_index_field;

typedef struct nd_index nd_index;
nd_index *nd_index_new(const nd_index_field *fields, uint32_t n);
void nd_index_free(nd_index *x);
#define ND_INDEX_EXACT_MAX 10000 /* by default, a graph is built, or used after a filter, only for so many vectors */
void nd_index_set_graph_min(nd_index *x, uint32_t vectors);
/* Adds a stop word. */
void nd_index_add_stop_word(nd_index *x, const uint8_t *word, uint32_t len);
/* Applies concatenated records to the indexes in `places`, where unused slots are NULL. If they then exceed bytes_max,
 * it frees what they can spare; the caller must check whether that was enough. Returns 0 or -EBADMSG. */
int nd_indexes_apply_records(nd_index *const *places, uint32_t n, const uint8_t *records, uint64_t len,
                             uint64_t bytes_max);
uint64_t nd_indexes_bytes(nd_index *const *places, uint32_t n);          /* returns the indexes' total memory */
uint32_t nd_indexes_most_documents(nd_index *const *places, uint32_t n); /* returns the largest index's count */
/* Makes an empty index stand for one that did not fit into memory. It only counts the records that it gets. */
void nd_index_set_full(nd_index *x);
/* Returns the number of the first term that was added since the last call. */
uint32_t nd_index_take_new_terms(nd_index *x);
uint32_t nd_indexes_with_new_terms(nd_index *const *places, uint32_t n, uint32_t *found); /* lists their places */
bool nd_index_has_term(const nd_index *x, const uint8_t *text, uint32_t len);
/* Does up to a millisecond of background work on graphs. Returns 0 if none is left for now. */
int nd_indexes_build_step(nd_index *const *places, uint32_t n, uint64_t bytes_max);
/* Returns a vector field's graph, or NULL. Any change of the index may free it. */
hnsw *nd_index_graph(const nd_index *x, uint32_t field);
/* Gives the field a graph loaded from a file (hnsw_file.h). Returns false if it already has one, or the parameters
 * differ. */
bool nd_index_adopt_graph(nd_index *x, uint32_t field, hnsw *g);
/* Calls hnsw_drop_vacant_nodes, once the index has all its documents. */
void nd_index_drop_vacant_nodes(nd_index *x, uint32_t field);
/* Limits queries to these vShards, given as 1024 bits. The default is all. */
void nd_index_set_served_vshards(nd_index *x, const uint8_t vshards[128]);

typedef struct nd_index_stats {
    uint64_t documents, words; /* totals over the served vShards */
    uint64_t held;             /* documents in all vShards */
    uint64_t terms, bytes, refused;
    uint64_t drawn;                           /* vectors in graphs */
    uint64_t compactions;                     /* each compaction may renumber the terms */
    uint64_t missed_writes, missed_deletions; /* while it is full */
    uint32_t full;
} nd_index_stats;
void nd_index_stats_get(const nd_index *x, nd_index_stats *out);
const uint32_t *nd_index_documents_by_vshard(const nd_index *x); /* 1024 counts */
/* cffi:end */
#endif
