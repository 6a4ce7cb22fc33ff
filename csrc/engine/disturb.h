/* disturb.h: lets the simulator disturb the places where requests wait, as FoundationDB's BUGGIFY does.
 *
 * Only the simulator's build defines ND_SIMULATED, and has these functions (tests/sim/disturb.c). Each use has a mark, and a
 * long swarm fails if it never reaches one. In any other build, the macros leave no code.
 */
#ifndef ND_DISTURB_H
#define ND_DISTURB_H
#include "engine/engine.h"

#ifdef ND_SIMULATED
struct vshard_request;
bool disturb_by_chance(const char *mark);
bool disturb_by_delay(nd_engine *e, const char *mark, const struct vshard_request *req);
void disturb_count_mark(const char *mark);
void disturb_begin_turn(nd_engine *e);
void disturb_free(nd_engine *e);

/* Whether the place should now delay, return or reorder a request without need. */
#define DISTURBS(mark) disturb_by_chance(mark)
/* Whether the request was taken away, to be submitted again in a later turn. */
#define DELAYS(e, mark, req) disturb_by_delay(e, mark, req)
#define MARK(mark) disturb_count_mark(mark)
/* For a constant whose real value would make a path rare. */
#define SIMULATED_OR(simulated, real) (simulated)
#define DISTURB_BEGIN_TURN(e) disturb_begin_turn(e)
#define DISTURB_FREE(e) disturb_free(e)
#else
#define DISTURBS(mark) false
#define DELAYS(e, mark, req) false
#define MARK(mark) ((void)0)
#define SIMULATED_OR(simulated, real) (real)
#define DISTURB_BEGIN_TURN(e) ((void)0)
#define DISTURB_FREE(e) ((void)0)
#endif
#endif
