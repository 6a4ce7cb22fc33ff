/* hnsw.h: approximate nearest-neighbour search in a hierarchical navigable small world (HNSW) graph.
 *
 * Each vector is a node, linked to near nodes in different directions. Some nodes are also in higher levels, where
 * links are long and searches begin. Nodes of deleted documents still route searches until hnsw_repair_step has linked their
 * neighbours around them, so changes do not degrade a graph. Pure; it draws levels from its own random sequence.
 */
#ifndef ND_HNSW_H
#define ND_HNSW_H
#include <stdint.h>

#define HNSW_LINKS_MAX 512
#define HNSW_COMPARED_EACH 16 /* vectors that a search compares for each result */

/* cffi:begin */
typedef struct hnsw hnsw;
void hnsw_free(hnsw *g);
/* cffi:end */

typedef struct hnsw_near {
    float distance;
    uint32_t node; /* in results of hnsw_search, this is the document */
} hnsw_near;

/* `links` (M) is a node's number of links in each level, doubled in the lowest. `tries` (efConstruction) is the number
 * of candidates for a new node's links. For `sample`, see codes.h. */
hnsw *hnsw_new(uint32_t metric, uint32_t dimension, uint32_t links, uint32_t tries, const float *sample, uint32_t n);
uint64_t hnsw_bytes(const hnsw *g);
/* Returns the memory that a graph with this many nodes needs. */
uint64_t hnsw_bytes_for(uint32_t dimension, uint32_t links, uint64_t nodes);
/* Returns the memory that adding the next node may allocate. */
uint64_t hnsw_next_node_bytes(const hnsw *g);
uint32_t hnsw_size(const hnsw *g); /* counts nodes, including deleted but not vacant ones */
/* Inserts a document's vector, and returns its node. */
uint32_t hnsw_add(hnsw *g, const float *v, uint32_t document);
void hnsw_set_document(hnsw *g, uint32_t node, uint32_t document); /* gives a node its document's new number */
/* Renumbers documents; UINT32_MAX means deleted. Returns false if most are deleted, so that rebuilding is better. */
bool hnsw_renumber(hnsw *g, const uint32_t *to);
/* Marks the loaded nodes that are still vacant (hnsw_file.h) as deleted. Returns false if most are, so that rebuilding
 * is better. */
bool hnsw_drop_vacant_nodes(hnsw *g);
/* Does one step of repair after deletions. Returns false if none is left, and nodes may be added again. */
bool hnsw_repair_step(hnsw *g);
typedef bool hnsw_wanted(void *ctx, uint32_t document);
/* Finds up to `most` documents near v that pass the filter, in no order. Returns how many, or -1 once it has compared
 * more than `compared_max` vectors. */
int64_t hnsw_search(hnsw *g, const float *v, uint32_t most, hnsw_wanted *wanted, void *ctx, uint64_t compared_max,
                    const hnsw_near **out);
#endif
