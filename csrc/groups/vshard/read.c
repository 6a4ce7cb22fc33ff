/* read.c: see read.h. */
#include "groups/vshard/read.h"

#include "base/clock.h"
#include "clients/backpressure.h"
#include "groups/engines/cold_fetch.h"
#include "groups/engines/vector_sets.h"
#include "groups/queues/forward.h"
#include "groups/rows/run.h"

void run_read(nd_engine *e, batch *b, const op *o, bool committed)
{
    if (dest_is_gone(e, &o->to))
        return;
    /* Refuse the read if the client's worker has a backlog of replies. If postponed, it would see later writes. */
    if (peer_is_behind(e, &o->to)) {
        e->m->overload_refusals++;
        deliver_error(e, &o->to, e->texts[ND_TEXT_OVERLOAD]);
        return;
    }
    const vshard_request req = batch_request_of(e, b, o);
    if (__builtin_expect(e->colds->first != NULL, 0) && cold_fetch_queue_behind_earlier(e, &req))
        return;
    e->reply.len = 0;
    e->reply.resp = o->to.resp;
    group *g = replicated_group_of(e, o->vshard);
    /* After the writes commit, the read needs no lease check if it arrived before they were proposed (`early`), or if
     * it precedes a pending group split and the leader lease that the split suspended has not expired. */
    const bool covered = committed && (o->early || (g && g->splitting && nd_clock_us() < g->paused_lease_us));
    if (__builtin_expect(o->row == e->vsim_row, 0) && vector_sets_query(e, covered ? NULL : g, &req, read_ms(e)))
        return;
    const bool leased = run_read_under_lease(e, covered ? NULL : g, o->row, o->vshard, e->argv, req.argc, &e->reply);
    if (__builtin_expect(e->lacks == LACKS_PARTS, 0))
        cold_fetch_enqueue(e, &req);
    else if (leased)
        deliver_reply(e, &o->to, e->reply.buf, e->reply.len);
    else
        forward_to_new_leader(e, g, &req);
}
