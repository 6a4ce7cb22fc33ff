/* arena.h: all memory of the interpreter in one piece, which can be kept and put back: whatever a script did, and wherever it was
 * stopped, the next one finds the interpreter as it was made. */
#ifndef ND_ARENA_H
#define ND_ARENA_H
#include "base/nd.h"

typedef struct nd_arena nd_arena;

nd_arena *nd_arena_map(size_t bytes_max); /* NULL: there is no memory */
void nd_arena_unmap(nd_arena *a);
void nd_arena_reset(nd_arena *a);             /* nothing is allocated */
size_t nd_arena_used(const nd_arena *a);      /* bytes from its beginning that say all there is */
void nd_arena_trim(nd_arena *a, size_t kept); /* memory behind these goes back to the system */
void *nd_arena_alloc(void *arena, void *p, size_t old, size_t size); /* as lua_Alloc */
#endif
