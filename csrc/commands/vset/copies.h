/* copies.h: the copies of large vector sets that a vector process holds, each with an HNSW graph, and VSIM on them. Pure.
 *
 * A copy has the stored value of every member, so scores, filters and errors are those of the set itself. The graph only chooses which
 * members are compared. All are compared until it is built, and whenever it would find too few or would not be quicker.
 */
#ifndef ND_COMMANDS_VSET_COPIES_H
#define ND_COMMANDS_VSET_COPIES_H
#include "search/hnsw.h"

/* cffi:begin */
typedef struct nd_vset_copies nd_vset_copies;
nd_vset_copies *nd_vset_copies_new(uint64_t bytes_max);
void nd_vset_copies_set_limit(nd_vset_copies *all, uint64_t bytes_max);
void nd_vset_copies_free(nd_vset_copies *all);
/* Processes whole messages (messages.h) from `at` on, up to the first query. Returns where the next one begins. */
uint64_t nd_vset_copies_process_messages(nd_vset_copies *all, const uint8_t *p, uint64_t n, uint64_t at);
/* Returns the length of the new messages for the worker. *p is valid until more input is processed. */
uint64_t nd_vset_copies_output(nd_vset_copies *all, const uint8_t **p);
/* Does one step of background work on the graphs. Returns false if there is nothing to do. */
bool nd_vset_copies_build_step(nd_vset_copies *all);
uint64_t nd_vset_copies_bytes(const nd_vset_copies *all);
uint64_t nd_vset_copies_indexed_count(const nd_vset_copies *all); /* members that are in graphs */

uint64_t nd_vset_copies_version(const nd_vset_copies *all); /* rises when a copy is opened or closed */
/* Returns the number and the key of the i-th copy, or 0 past the last. */
uint64_t nd_vset_copies_list(const nd_vset_copies *all, uint32_t i, const uint8_t **key, uint32_t *key_len);
/* Returns a copy's graph, or NULL. Any later message may free it. */
hnsw *nd_vset_copies_graph(const nd_vset_copies *all, uint64_t number);
/* Gives the copy a graph loaded from a file (search/hnsw_file.h). Returns false if it already has one, or is closed. */
bool nd_vset_copies_adopt_graph(nd_vset_copies *all, uint64_t number, hnsw *g);
/* cffi:end */
#endif
