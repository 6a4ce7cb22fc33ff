/* renewals.h: when the deadline of a request last began, as its sender counts it.
 *
 * A request's `dest` has the time at which it was sent. Few requests get a progress notice (clients/progress.h), so the time of the
 * last one is kept here. No queue can thus extend a deadline without telling the client's worker. Pure, but for memory.
 */
#ifndef ND_RENEWALS_H
#define ND_RENEWALS_H
#include "engine/dest.h"

typedef struct renewals { /* a hash table with linear probing */
    struct renewal *entries;
    uint32_t count, capacity;
} renewals;

/* `to` must have a start_ms. Returns that, or the time of its last renewal. */
uint32_t renewals_start_ms(const renewals *r, const dest *to);
/* The request's deadline now counts from start_ms. */
void renewals_record(renewals *r, const dest *to, uint32_t start_ms);
void renewals_forget_before(renewals *r, uint32_t oldest_ms);
void renewals_free(renewals *r);
#endif
