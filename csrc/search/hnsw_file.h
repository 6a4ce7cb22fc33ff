/* hnsw_file.h: a graph as bytes, so that a restart need not build it again (docs/internals/formats/hnsw.md). Pure.
 *
 * The bytes have the nodes' codes and links, and no documents. In a graph that was read, each node is vacant until hnsw_add brings a
 * vector with exactly its code, which then costs no search. So bytes that are out of date cannot name a wrong document: their nodes only
 * stay vacant, and hnsw_drop_vacant_nodes lets those go.
 */
#ifndef ND_HNSW_FILE_H
#define ND_HNSW_FILE_H
#include "search/hnsw.h"

/* cffi:begin */
typedef struct nd_hnsw_stats {
    uint64_t bytes;
    uint64_t unsaved; /* nodes added or removed since the graph was last written or read */
    uint32_t size, vacant;
} nd_hnsw_stats;
void nd_hnsw_stats_get(const hnsw *g, nd_hnsw_stats *out);

#define ND_HNSW_PIECE_BYTES 1048576
/* Serializes the next piece: the header if *cursor is 0, then whole nodes. Returns its length, or 0 at the end.
 * Documents may change between two calls, but hnsw_add and hnsw_repair_step must not be called. */
uint32_t nd_hnsw_write(hnsw *g, uint32_t *cursor, uint8_t out[ND_HNSW_PIECE_BYTES]);
/* Creates an empty graph from a file's header. Returns NULL if that is damaged, or the graph would exceed bytes_max. */
hnsw *nd_hnsw_read_head(const uint8_t *p, uint32_t n, uint64_t bytes_max);
bool nd_hnsw_read_nodes(hnsw *g, const uint8_t *p, uint32_t n); /* returns false if the nodes are damaged */
bool nd_hnsw_read_end(hnsw *g); /* returns false if nodes are missing, or links dangle */
/* cffi:end */

/* Whether a loaded graph has these parameters. */
bool hnsw_has_parameters(const hnsw *g, uint32_t metric, uint32_t dimension, uint32_t links, uint32_t tries);
#endif
