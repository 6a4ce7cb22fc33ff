/* lock_times.c: see lock_times.h. */
#include "groups/txn/lock_times.h"

#include "groups/txn/coordinator_state.h"

void lock_times_retain_for_txn(nd_engine *e, dist_txn *s)
{
    list *timed = &e->coordinator->timed;
    const int64_t latest = participants_latest_lock_time(s);
    uint32_t kept = 0;
    for (uint32_t i = 0; i < timed->n; i++)
        if (dist_txn_find(e, timed->v[i]))
            timed->v[kept++] = timed->v[i];
    timed->n = kept;
    list_push(timed, s->id);
    s->timekeeper = ND_VSHARD_NONE;
    for (const participant *p = s->parts; latest && p < s->parts + s->n; p++)
        if (p->now_ms == latest)
            s->timekeeper = p->vshard;
}

uint32_t lock_times_list_retained(const nd_engine *e, uint32_t vshard, nd_tx out[ND_UNFINISHED_MAX])
{
    const list *timed = &e->coordinator->timed;
    uint32_t n = 0;
    for (uint32_t i = 0; i < timed->n && n < ND_UNFINISHED_MAX; i++) {
        const dist_txn *s = dist_txn_find(e, timed->v[i]);
        bool needs = s && s->timekeeper == vshard;
        for (uint32_t k = 0; s && s->timekeeper == ND_VSHARD_NONE && k < s->n; k++)
            needs |= s->parts[k].vshard == vshard;
        if (needs)
            out[n++] = s->tx;
    }
    return n;
}
