/* read.c: see read.h. */
#include "groups/vshard/read.h"

#include "clients/conn.h"
#include "groups/engines/cold_fetch.h"
#include "groups/engines/vector_sets.h"
#include "groups/queues/older_nodes.h"
#include "groups/rows/run.h"

static void answer_read(nd_engine *e, const vshard_request *req)
{
    e->reply.len = 0;
    e->reply.resp = req->to->resp;
    if (__builtin_expect(req->row == e->vsim_row, 0) && vector_sets_query(e, NULL, req, read_ms(e)))
        return;
    run_read_under_lease(e, NULL, req->row, req->vshard, req->argv, req->argc, &e->reply);
    if (__builtin_expect(e->lacks == LACKS_PARTS, 0))
        cold_fetch_enqueue(e, req);
    else
        deliver_reply(e, req->to, e->reply.buf, e->reply.len);
}

void run_read(nd_engine *e, batch *b, const op *o)
{
    const vshard_request req = batch_request_of(e, b, o);
    if (__builtin_expect(e->colds->first != NULL, 0) && cold_fetch_queue_behind_earlier(e, &req))
        return;
    const uint64_t stamp = e->stamp;
    e->stamp = older_node_read_stamp(e, o);
    answer_read(e, &req);
    e->stamp = stamp;
}
