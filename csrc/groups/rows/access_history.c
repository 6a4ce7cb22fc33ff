/* access_history.c: see access_history.h. */
#include "groups/rows/access_history.h"

#define USES_MIN (1u << 16)
#define TIME_BITS 24
#define TIME_MASK ((1u << TIME_BITS) - 1)
#define MINUTE 600   /* in tenths of a second; a key's access count decays by one per idle minute */
#define USES_FIRST 5 /* initial access count of a key, as in Redis */
#define USES_FACTOR 10

static uint32_t lfu_clock(const nd_engine *e) { return (uint32_t)(e->now_us / TENTH_US) & TIME_MASK; }

/* Returns the time in ms, but never 0, which means "never accessed" in the access history. */
static uint32_t lru_clock(const nd_engine *e) { return (uint32_t)(e->now_us / 1000) | 1; }

/* Returns a key's access count, minus one for each minute since its last access. */
static uint32_t access_frequency(uint32_t use, uint32_t now)
{
    uint32_t times = use >> TIME_BITS, minutes = ((now - use) & TIME_MASK) / MINUTE;
    return times > minutes ? times - minutes : 0;
}

void evict_record_access(nd_engine *e, const nd_arg *key)
{
    evictor *x = e->evictor;
    const bool counts = policy_without_volatile_flag(x->policy) == ND_EVICT_LFU;
    const uint32_t now = counts ? lfu_clock(e) : lru_clock(e);
    uint32_t *use = &x->uses[nd_rowhash_key(key->ptr, key->len) & (x->uses_cap - 1)];
    if (!counts) {
        *use = now;
        return;
    }
    uint32_t times = *use ? access_frequency(*use, now) : USES_FIRST;
    const uint32_t above = times > USES_FIRST ? times - USES_FIRST : 0;
    times += times < 255 && evictor_next_random(x) % (above * USES_FACTOR + 1) == 0;
    *use = times << TIME_BITS | now;
}

void evict_record_command_access(nd_engine *e, const nd_cmdrow *row, const nd_arg *argv, uint32_t argc)
{
    if (row->flags & ND_CMD_INTERNAL)
        return;
    for (uint32_t i = 0, k; (k = nd_cmdrow_nth_key_index(row, argv, argc, i)) != 0; i++)
        evict_record_access(e, &argv[k]);
}

void grow_access_history(nd_engine *e)
{
    evictor *x = e->evictor;
    uint64_t rows = 0;
    for (uint32_t v = e->vshard_first; v <= e->vshard_last; v++)
        rows += nd_store_count(e->store, v);
    while (x->uses_cap < rows || x->uses_cap < USES_MIN) {
        const uint64_t cap = x->uses_cap ? 2 * x->uses_cap : USES_MIN;
        x->uses = realloc(x->uses, cap * sizeof *x->uses);
        ND_ASSERT(x->uses);
        if (x->uses_cap)
            memcpy(x->uses + x->uses_cap, x->uses, x->uses_cap * sizeof *x->uses);
        else
            memset(x->uses, 0, cap * sizeof *x->uses);
        x->uses_cap = cap;
    }
}

uint64_t access_history_score(const nd_engine *e, uint64_t hash)
{
    const evictor *x = e->evictor;
    const uint32_t use = x->uses[hash & (x->uses_cap - 1)];
    if (use == 0)
        return UINT64_MAX;
    if (policy_without_volatile_flag(x->policy) == ND_EVICT_LRU)
        return INT64_MAX - (e->now_us / 1000 | 1) + (lru_clock(e) - use);
    const uint32_t now = lfu_clock(e);
    return ((uint64_t)(256 - access_frequency(use, now)) << 48) - e->now_us / TENTH_US + ((now - use) & TIME_MASK);
}
