/* hnsw_impl.h: the structure of a graph, for hnsw.c and hnsw_file.c. */
#ifndef ND_HNSW_IMPL_H
#define ND_HNSW_IMPL_H
#include "base/nd.h"
#include "search/codes.h"
#include "search/hnsw.h"

#define NONE UINT32_MAX
#define LEVELS_MAX 12
#define FREE 255 /* as a node's level: the slot is unused */

typedef struct node {
    uint32_t document; /* NONE = deleted */
    uint32_t next;     /* the next node with the same code; only the first has links */
    uint8_t level;
    bool follows;    /* the node is a duplicate, chained behind one with the same code */
    bool leaving;    /* the node is being removed, and its neighbours are linked around it */
    bool lost;       /* at least half of its neighbours are leaving, so it is relinked afterwards */
    bool vacant;     /* the node was read from a file, and waits for its document */
    uint32_t *upper; /* links of levels 1, 2 …: {how many, nodes} each */
} node;

typedef struct heap { /* a max-heap by distance */
    hnsw_near *p;
    uint32_t n, cap;
} heap;

struct hnsw {
    codes codes;
    uint32_t links, tries;
    node *nodes;
    uint8_t *copies;
    uint32_t *lowest; /* links of level 0 */
    uint32_t *seen;   /* by node: the last search that visited it */
    uint32_t nodes_n, nodes_cap, walk;
    uint32_t entry, top; /* the entry point, and its level, which is the highest */
    uint32_t zero;       /* the last node with a zero vector, which no search finds since it is far from itself */
    uint32_t *free;      /* nodes that can be reused */
    uint32_t free_n, free_cap;
    /* Progress of a repair: nodes linked around leaving ones, and then lost ones relinked. NONE = no repair is
     * running. */
    uint32_t repair_cursor;
    bool gone;         /* documents were deleted since the last repair began */
    uint32_t *by_code; /* while some are vacant: a hash table of the nodes that were read */
    uint32_t code_mask, vacant;
    uint32_t read;   /* nodes that were vacant at first */
    uint32_t unread; /* nodes that are still to come from a file */
    uint64_t random, bytes, unsaved;
    heap open, found; /* candidates and results of a search */
    uint8_t *target;  /* the query vector's code */
};

static inline uint64_t level0_row_length(const hnsw *g) { return 2ull * g->links + 1; }

static inline uint32_t max_links(const hnsw *g, uint32_t level) { return level ? g->links : 2 * g->links; }

static inline const uint8_t *node_code(const hnsw *g, uint32_t i) { return g->copies + (uint64_t)i * g->codes.size; }

/* Returns a node's links in a level: their count, then the nodes. */
static inline uint32_t *node_links(const hnsw *g, uint32_t i, uint32_t level)
{
    return level ? g->nodes[i].upper + (level - 1) * (g->links + 1ull) : g->lowest + i * level0_row_length(g);
}

static inline bool is_linked(const node *n) { return n->level != FREE && !n->follows; }

hnsw *hnsw_new_with_codes(const codes *c, uint32_t links, uint32_t tries); /* takes ownership of the codes */
void hnsw_reserve(hnsw *g, uint64_t cap);
uint32_t hnsw_alloc_node(hnsw *g, uint32_t document, uint8_t level); /* allocates a node without links */
/* Call after loading all nodes. Indexes the vacant ones by their codes, and frees the others. */
void hnsw_index_vacant_nodes(hnsw *g);
#endif
