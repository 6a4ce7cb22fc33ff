/* hnsw.h: the neighbours of many vectors, found by going from one to nearer ones: a hierarchical navigable small world.
 *
 * Each vector is a node with links to near ones that lie in different directions. Some nodes are in higher levels too, where steps are long: a
 * search begins there. Nodes whose documents have gone still lead to others, until hnsw_tend has given everybody links around them. So a
 * graph stays as good as a new one whatever is changed. Pure; the levels come from a sequence of its own.
 */
#ifndef ND_HNSW_H
#define ND_HNSW_H
#include <stdbool.h>
#include <stdint.h>

#define HNSW_LINKS_MAX 512
#define HNSW_COMPARED_EACH 16 /* vectors that a search compares for each near one that it keeps */

/* cffi:begin */
typedef struct hnsw hnsw;
void hnsw_free(hnsw *g);
/* cffi:end */

typedef struct hnsw_near {
    float far;
    uint32_t node; /* hnsw_search says the document here */
} hnsw_near;

/* links: of a node in each level above the lowest one, which has twice as many; tries: how many near ones a new node chooses among. sample: see
 * codes.h. */
hnsw *hnsw_new(uint32_t metric, uint32_t dimension, uint32_t links, uint32_t tries, const float *sample, uint32_t n);
uint64_t hnsw_bytes(const hnsw *g);
/* The bytes that a graph of so many vectors takes. */
uint64_t hnsw_bytes_for(uint32_t dimension, uint32_t links, uint64_t nodes);
/* The bytes that the next node may take. */
uint64_t hnsw_needs(const hnsw *g);
uint32_t hnsw_size(const hnsw *g); /* nodes, with those whose documents have gone, but without vacant ones */
/* Returns the node of the document. */
uint32_t hnsw_add(hnsw *g, const float *v, uint32_t document);
void hnsw_move(hnsw *g, uint32_t node, uint32_t document); /* the document has another number now */
/* Documents have new numbers; UINT32_MAX: it has gone. False: most have gone, and a new graph would be better and quicker. */
bool hnsw_renumber(hnsw *g, const uint32_t *to);
/* The vacant nodes (hnsw_file.h) count as gone from now on. False: most stayed vacant, and a new graph would be better. */
bool hnsw_settle(hnsw *g);
/* Some of the work that documents leave that have gone. False: there is none, and others may be added. */
bool hnsw_tend(hnsw *g);
typedef bool hnsw_wanted(void *ctx, uint32_t document);
/* At most `most` wanted documents near v, in no order. Returns how many, or -1 once it has compared more than `compared_max` vectors. */
int64_t hnsw_search(hnsw *g, const float *v, uint32_t most, hnsw_wanted *wanted, void *ctx, uint64_t compared_max,
                    const hnsw_near **out);
#endif
