/* deferred.c: see deferred.h. */
#include "groups/queues/deferred.h"

#include "clients/progress.h"
#include "groups/queues/forward.h"
#include "groups/requests/request.h"
#include "groups/upcalls.h"

deferred_cmd *deferred_new(nd_engine *e, const vshard_request *req)
{
    return request_store(e, req, offsetof(deferred_cmd, req));
}

void deferred_drop(nd_engine *e, deferred_cmd *k)
{
    request_uncount(e, &k->req);
    free(k);
}

bool deferred_is_past_deadline(const nd_engine *e, const deferred_cmd *k)
{
    return deadline_has_elapsed(e, &k->req.to, e->waits.timeouts.command_ms);
}

bool request_may_leave_queue(nd_engine *e, const nd_cmdrow *row, const dest *to)
{
    const bool is_clients_write = (row->flags & ND_CMD_WRITE) && !is_transaction_step(e, row, to);
    deadline_renew(e, to, progress_now_ms(e));
    if (!is_clients_write || !deadline_is_overdue(e, to))
        return true;
    deliver_error(e, to, e->texts[ND_TEXT_TRYAGAIN]);
    return false;
}

void deferred_resubmit_command(nd_engine *e, deferred_cmd *k)
{
    vshard_request req;
    nd_arg *argv = request_load(&k->req, &req);
    group *g = replicated_group_of(e, k->req.vshard);
    const bool goes_on =
        !k->is_cancelled && request_may_leave_queue(e, req.row, req.to) && !deferred_is_past_deadline(e, k);
    if (goes_on && g && !g->leads && k->req.to.src & SRC_REMOTE)
        forward_to_new_leader(e, g, &req);
    else if (goes_on)
        submit(e, &req, find_client_origin(e, &k->req.to));
    free(argv);
    deferred_drop(e, k);
}
