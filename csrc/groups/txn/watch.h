/* watch.h: whether keys that clients watch have changed, kept by the worker that owns them.
 *
 * From the first WATCH of a key on its changes are numbered; a mark is the number at that time. A mark holds as long as no write has
 * changed the key since. Nothing is kept per client: who goes away leaves nothing to clean up. When too many keys are numbered all are
 * forgotten, and marks made before hold no more: their transactions are done again, as after a change.
 */
#ifndef ND_GROUPS_TXN_WATCH_H
#define ND_GROUPS_TXN_WATCH_H
#include "base/nd.h"

typedef struct watch_entry {
    uint64_t key, mark; /* hash of the key; 0 = free */
} watch_entry;

typedef struct watch_table {
    watch_entry *entries;
    uint32_t n, cap;
    uint64_t last; /* number given last */
} watch_table;

void watch_init(watch_table *t, uint64_t first); /* first: at random, so that marks of other tables do not hold */
void watch_free(watch_table *t);
uint64_t watch_mark(watch_table *t, const nd_arg *key);
bool watch_holds(const watch_table *t, const nd_arg *key, uint64_t mark);
void watch_changed(watch_table *t, const nd_arg *key);
void watch_forget(watch_table *t); /* no mark made before holds any more */
#endif
