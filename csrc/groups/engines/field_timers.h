/* field_timers.h: when the hashes of one index must be read again, because one of their indexed fields expires.
 *
 * Expired fields are deleted only later, through the log. So a query first has the hashes with due timers sent again.
 * A key has at most one timer.
 */
#ifndef ND_FIELD_TIMERS_H
#define ND_FIELD_TIMERS_H
#include "base/nd.h"

typedef struct field_timer {
    struct field_timer *next; /* in its bucket */
    int64_t due_ms;
    uint32_t position; /* in the heap */
    uint32_t vshard, len;
    uint8_t key[];
} field_timer;

typedef struct field_timers {
    field_timer **heap, **buckets; /* both have `cap` places */
    uint32_t n, cap;
    uint32_t by_vshard[ND_VSHARDS]; /* the numbers of timers */
} field_timers;

void field_timers_set(field_timers *t, uint32_t vshard, const nd_arg *key, int64_t due_ms); /* 0 removes the timer */
/* Removes and returns the earliest timer if it is due. The caller frees it. */
field_timer *field_timers_take_due(field_timers *t, int64_t now_ms);
static inline int64_t field_timers_next_ms(const field_timers *t) { return t->n ? t->heap[0]->due_ms : 0; }
/* Forgets the timers of the vShards whose element in `dropped` is not 0. */
void field_timers_drop_vshards(field_timers *t, const uint8_t dropped[ND_VSHARDS]);
void field_timers_free(field_timers *t);
#endif
