/* lookahead.h: looks at the commands behind the current one, without parsing them properly. It takes their first argument
 * for the key, so its results are only hints.
 */
#ifndef ND_LOOKAHEAD_H
#define ND_LOOKAHEAD_H
#include "engine/engine.h"

#define LOOKAHEAD_MARKS 4096

typedef struct lookahead {
    const uint8_t *next; /* the first command of this read that has not been seen; NULL before the first look */
    uint8_t read_number; /* counts in steps of two */
    uint8_t marks[LOOKAHEAD_MARKS]; /* by key slot: the last read that had it, plus one if it had it twice */
} lookahead;

/* Prefetches the rows of the next pipelined commands into the CPU cache, as a miss is most of a GET's cost. Returns the
 * number of commands seen. */
uint32_t lookahead_prefetch_rows(nd_engine *e, const uint8_t *p, size_t n);

static inline void lookahead_begin_read(lookahead *ahead) { ahead->next = NULL; }
/* Whether the current command's key slot may occur again in its read, of which e->rest remains. */
bool lookahead_slot_may_recur(const nd_engine *e, lookahead *ahead, uint32_t key_slot);
#endif
