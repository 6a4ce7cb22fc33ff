/* batch_members.c: see batch_members.h. */
#include "groups/txn/batch_members.h"

#include "clients/progress.h"
#include "engine/entry.h"
#include "groups/txn/coordinator_state.h"

#define RENEWAL_MS 100 /* interval between progress notices */

batch_member *batch_member_new(nd_engine *e, const txn_request *ask, const dest *to)
{
    const size_t size = ask->commands.len + ask->watches.len;
    cluster_gathering_count_begin(&e->coordinator->queue.cluster_gathering, e->now_us);
    batch_member *m = nd_slab_alloc(&e->coordinator->members, sizeof *m + size);
    ND_ASSERT(m);
    *m = (batch_member){.to = *to,
                        .writes = true,
                        .began_ms = dist_txn_request_start_ms(e, to),
                        .held_bytes = size,
                        .allocated = sizeof *m + size};
    deadline_begin(e, &m->to);
    m->ask = txn_request_copy(ask, (uint8_t *)(m + 1));
    e->gathered_bytes += m->held_bytes;
    return m;
}

void batch_member_add_watched_vshards(batch_member *m)
{
    for (size_t at = 0; at < m->ask.watches.len;) {
        uint64_t mark;
        uint32_t vshard;
        int existed;
        next_watch(&m->ask, &at, &mark, &vshard, &existed);
        bit_set(m->vshards.bits, vshard);
    }
}

void txn_batches_add(nd_engine *e, batch_member *m)
{
    ND_ASSERT(e->coordinator->sequencer && !m->next && !m->answered);
    batch_queue *q = &e->coordinator->queue;
    *(q->first ? &q->last->next : &q->first) = m;
    q->last = m;
    e->pending++;
    e->coordinator->due = true;
    gathering_count_arrival(&q->gathering);
}

bool batch_member_renew_deadline(nd_engine *e, batch_member *m, bool at_once)
{
    if (dist_txn_now(e) < (m->renewed_ms || at_once ? m->renewed_ms : m->began_ms) + RENEWAL_MS)
        return false;
    m->renewed_ms = dist_txn_now(e);
    m->began_ms = dist_txn_now(e) + SLOW_STEP_MS;
    progress_send(e, &m->to, PROGRESS_SLOW);
    return true;
}

void txn_batch_renew_deadline(nd_engine *e, dist_txn *s, bool at_once)
{
    for (batch_member *m = s->batch->first; m; m = m->next)
        if (batch_member_renew_deadline(e, m, at_once)) {
            s->began_ms = m->began_ms;
            s->batch->slow_until_ms = dist_txn_now(e) + e->waits.timeouts.command_ms;
        }
    nd_sequencer_extend_deadline(e->coordinator->sequencer, s->id, dist_txn_now(e), dist_txn_deadline(e, s->began_ms));
}

bool txn_batch_is_slow(const nd_engine *e, const dist_txn *s)
{
    return s->batch->slow_until_ms && dist_txn_now(e) < dist_txn_deadline(e, s->began_ms);
}
