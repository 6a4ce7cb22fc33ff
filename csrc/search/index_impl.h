/* index_impl.h: the structures of an index, for the files of this layer. */
#ifndef ND_INDEX_IMPL_H
#define ND_INDEX_IMPL_H
#include "search/hnsw.h"
#include "search/index.h"

#define WINDOW 4096u  /* documents that a query evaluates at a time */
#define TERMS_MIN 64u /* the initial capacity for terms */
#define SKIP_EVERY 128
#define NONE UINT32_MAX
#define TAG_MARK 1 /* a tag's text begins with this and the field's number + 1 */

typedef struct buffer {
    uint8_t *p;
    uint64_t len, cap;
} buffer;

typedef struct skip { /* a skip pointer: the entry at `at` follows one of `doc` */
    uint32_t doc, at, place;
} skip;

typedef struct frequency { /* a term's cached document count up to an entry; valid until a deletion */
    uint32_t found, at, last, deletions;
} frequency;

/* posts: {varint step of the document's number, u8 text field, u8 how often}; places: the positions of all of these, in their order. */
typedef struct term {
    uint64_t text; /* offset in index.texts */
    uint32_t len;
    uint32_t last, entries; /* the last document with the term; the number of postings */
    uint8_t last_field;
    float term_freq; /* the term's frequency in the last document, weighted by field */
    bool stopped;    /* a stop word */
    bool wide;       /* its positions are u32; they are u16 until one needs more */
    frequency counted;
    buffer posts, places, skips;
} term;

typedef struct document {
    uint64_t key; /* offset in index.keys */
    uint32_t key_len;
    uint32_t size; /* size of the document's record, as an estimate of its memory */
    int64_t expire_ms;
    uint64_t hash; /* record_fields_hash of its record */
    uint32_t vshard;
} document;

typedef struct column { /* one field's values, by document */
    double *number;     /* also a place's longitude; NaN = none */
    double *latitude;
    buffer cells; /* the grid of the locations (grid.c) */
    uint64_t cells_sorted;
    uint64_t *kept; /* a stored text: its offset in index.kept << 24 | its length; 0 = none */
    uint64_t
        *more; /* like `kept`, of ND_INDEX_MULTI: further numbers, or pairs of them, as doubles; or further vectors */
    uint64_t *given;         /* text fields: bitmap of the documents that have a value */
    float *vector;           /* `dimension` numbers each, the first one NaN = none */
    hnsw *hnsw;              /* the vectors' graph; NULL if they are few, or memory is short */
    uint32_t *node;          /* each document's node in the graph, or NONE */
    uint32_t drawn;          /* build progress: the vectors of all lower document numbers are in the graph */
    uint32_t extra_in_graph; /* further vectors of the document `drawn` that are in the graph */
    float *copied;           /* room for one further vector, since index.kept is not aligned */
    bool had_arrays;         /* a text has come from a JSON array */
    uint8_t text;            /* the number among text fields */
} column;

typedef struct champions champions;

struct nd_index {
    nd_index_field *fields;
    column *columns;
    uint32_t fields_n;
    double text_weight[ND_INDEX_TEXTS_MAX];
    term *terms;
    uint32_t terms_n, terms_cap;
    uint32_t *term_table, term_mask;
    buffer texts, keys, kept;
    uint64_t live_size, dead_size; /* sums of the documents' sizes */
    document *documents;
    uint32_t *words; /* by document: its length in words */
    float *most;     /* by document: its highest term frequency */
    uint64_t *alive, *served,
        *timed; /* bits; served: those of the vShards that queries are about; timed: they expire */
    uint32_t documents_n, documents_cap;
    uint32_t *key_table, key_mask, key_used;
    uint32_t deletions;   /* counts deletions, and changes of the served vShards */
    uint32_t serves;      /* counts changes of the served vShards */
    int64_t soonest_ms;   /* no document that is there expires before this */
    champions *champions; /* cached top documents of frequent words (best.c) */
    uint64_t asked;       /* counts uses of the champion lists */
    uint32_t live_count, in_vshard[ND_VSHARDS], refused_in_vshard[ND_VSHARDS];
    uint64_t words_in_vshard[ND_VSHARDS];
    uint8_t vshards[ND_VSHARDS / 8];
    uint64_t bytes, compactions;
    uint64_t missed_writes, missed_deletions;
    uint32_t old_terms; /* the terms that nd_index_take_new_terms has reported */
    uint32_t graph_min; /* fewer vectors get no graph */
    bool full;
};

void search_buffer_append(buffer *b, const void *p, uint64_t n);
uint32_t index_find_term(const nd_index *x, const uint8_t *text, uint32_t len); /* returns NONE if absent */
/* Returns the number of the key's document, which may be dead, or NONE. */
uint32_t index_find_document(const nd_index *x, const uint8_t *key, uint32_t len);
uint32_t search_read_varint(const buffer *posts, uint32_t *at);
static inline bool has_bit(const uint64_t *bits, uint32_t i) { return bits[i / 64] >> (i % 64) & 1; }
/* Returns the size of a bitmap over this many documents. Queries read whole windows of it. */
static inline uint64_t bitmap_bytes(uint64_t documents) { return (documents + WINDOW - 1) / WINDOW * (WINDOW / 8); }
static inline uint32_t position_bytes(const term *t) { return t->wide ? 4 : 2; }
static inline uint32_t position_at(const term *t, uint32_t i)
{
    const void *p = t->places.p;
    return t->wide ? ((const uint32_t *)p)[i] : ((const uint16_t *)p)[i];
}
/* Returns how many vectors a document has besides its first one. */
uint32_t index_extra_vector_count(const nd_index *x, uint32_t field, uint32_t number);
/* Returns one of a document's additional vectors, valid until the next call. */
const float *index_extra_vector(const nd_index *x, uint32_t field, uint32_t number, uint32_t i);
/* Changes the capacity of everything that is indexed by document number. */
void index_resize(nd_index *x, uint64_t cap);
/* Changes the capacity for terms, a power of two, and rebuilds the table that finds them. */
void index_resize_terms(nd_index *x, uint64_t cap);
void free_champion_lists(nd_index *x);
/* Graphs (hnsw_build.c). A new document takes over the node of a deleted one with the same vector. */
void index_reuse_nodes(nd_index *x, uint32_t gone, uint32_t number);
void index_renumber_nodes(nd_index *x, const uint32_t *to);
void index_drop_graphs(nd_index *x);
/* The grid of locations (grid.c). grid_find sets the bits of all documents in a circle, and of some near it. */
void grid_add(nd_index *x, column *c, uint32_t number);
void grid_renumber(nd_index *x, column *c, const uint32_t *to);
void grid_find(const column *c, double longitude, double latitude, double radians, uint64_t *bits);
/* Removes dead documents, and renumbers the rest. */
void index_compact(nd_index *x);
#endif
