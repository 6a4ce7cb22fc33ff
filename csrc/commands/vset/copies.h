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
void nd_vset_copies_free(nd_vset_copies *all);
/* Takes whole messages (messages.h) from `at` on, up to the first question. Returns where the next one begins. */
uint64_t nd_vset_copies_take(nd_vset_copies *all, const uint8_t *p, uint64_t n, uint64_t at);
/* The messages for the worker since the last call, valid until the next take; returns their length. */
uint64_t nd_vset_copies_answers(nd_vset_copies *all, const uint8_t **p);
/* A step of the work on graphs, which no query waits for. False: nothing is left to do now. */
bool nd_vset_copies_tend(nd_vset_copies *all);
uint64_t nd_vset_copies_bytes(const nd_vset_copies *all);
uint64_t nd_vset_copies_linked(const nd_vset_copies *all); /* members that are in graphs */

uint64_t nd_vset_copies_version(const nd_vset_copies *all); /* rises when a copy is opened or closed */
/* The number and the key of the i-th copy; 0 behind the last. */
uint64_t nd_vset_copies_list(const nd_vset_copies *all, uint32_t i, const uint8_t **key, uint32_t *key_len);
/* The graph of a copy, which any message may free; NULL: there is none. */
hnsw *nd_vset_copies_graph(const nd_vset_copies *all, uint64_t number);
/* The copy takes over a graph that was read (search/hnsw_file.h). False: it has one, or is closed. */
bool nd_vset_copies_adopt_graph(nd_vset_copies *all, uint64_t number, hnsw *g);
/* cffi:end */
#endif
