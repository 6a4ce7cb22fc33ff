/* fiber.h: runs a function on a stack of its own, within the calling thread, so that it can be suspended anywhere. */
#ifndef ND_FIBER_H
#define ND_FIBER_H
#include "base/nd.h"

typedef struct nd_fiber nd_fiber;

nd_fiber *nd_fiber_new(void (*fn)(void *ctx), void *ctx); /* returns NULL if there is no memory for a stack */
void nd_fiber_free(nd_fiber *f);                          /* its function must not be suspended */
/* Continues the suspended function, or else calls it. Returns true when it has returned, and false if it is suspended. */
bool nd_fiber_run(nd_fiber *f);
void nd_fiber_suspend(nd_fiber *f); /* for the function itself */
#endif
