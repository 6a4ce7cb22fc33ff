/* arena.h: the interpreter's memory as one block that can be saved and restored. Whatever a script did, and wherever it
 * was stopped, the next one gets a fresh interpreter. */
#ifndef ND_ARENA_H
#define ND_ARENA_H
#include "base/nd.h"

typedef struct nd_arena nd_arena;

nd_arena *nd_arena_map(size_t bytes_max); /* returns NULL if out of memory */
void nd_arena_unmap(nd_arena *a);
void nd_arena_reset(nd_arena *a);             /* frees all allocations */
size_t nd_arena_used(const nd_arena *a);      /* length of the prefix that holds all its state */
void nd_arena_trim(nd_arena *a, size_t kept); /* releases the memory after the first `kept` bytes */
void *nd_arena_alloc(void *arena, void *p, size_t old, size_t size); /* as lua_Alloc */
#endif
