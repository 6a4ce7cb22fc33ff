/* older_nodes.c: see older_nodes.h. */
#include "groups/queues/older_nodes.h"

#include "clients/conn.h"
#include "groups/queues/forward.h"

/* ---- batches ---- */

static batch *last_batch_up_to(batch *first, uint64_t number)
{
    batch *last = NULL;
    for (batch *b = first; b; b = b->next)
        last = b->number <= number ? b : last;
    return last;
}

batch *older_node_batch_before(nd_engine *e, const vshard_request *req)
{
    const origin *from = may_be_from_older_node(e, req->to) ? find_client_origin(e, req->to) : NULL;
    const group *g = vshard_group(e, req->vshard);
    if (!from || !(from->vshards >> (req->vshard & 63) & 1))
        return NULL;
    if (g->open && g->open->number <= from->last_batch)
        return g->open;
    batch *sealed = last_batch_up_to(g->sealed, from->last_batch);
    return sealed ? sealed : last_batch_up_to(g->flying, from->last_batch);
}

void older_node_defer_read(nd_engine *e, batch *b, const vshard_request *req)
{
    const size_t size = logged_command_size(req->argv, req->argc);
    if (e->deferred_bytes + size > e->cfg.gather_bytes_max) {
        e->m->overload_refusals++;
        deliver_error(e, req->to, e->texts[ND_TEXT_OVERLOAD]);
        return;
    }
    op *o = batch_add_op(e, b, req, find_client_origin(e, req->to));
    o->read = true;
    o->offset = log_append_command(&b->reads, req->row->id, (uint16_t)req->vshard, req->argv, req->argc, size);
    o->arrival_stamp = e->stamp;
    e->deferred_bytes += size;
}

/* By the present time, a key could seem expired whose lifetime a later write or another leader has extended. */
uint64_t older_node_read_stamp(const nd_engine *e, const op *o)
{
    const int64_t applied_ms = vshard_group(e, o->vshard)->now_ms;
    return (int64_t)(o->arrival_stamp >> 16) >= applied_ms ? o->arrival_stamp : (uint64_t)applied_ms << 16;
}

bool older_nodes_await_proposal(const nd_engine *e, const group *g)
{
    return may_have_older_nodes(e) && g->leads && (g->open || g->sealed);
}

/* ---- locks and object storage ---- */

static bool has_same_sender(const deferred_cmd *k, const dest *to)
{
    return k->req.to.src == to->src && k->req.to.gen == to->gen;
}

bool older_node_has_lock_waiter(const nd_engine *e, const deferred_cmd *first, const dest *to)
{
    for (const deferred_cmd *k = to && may_be_from_older_node(e, to) ? first : NULL; k; k = k->next)
        if (has_same_sender(k, to) && k->req.row != e->lock_row && k->req.row != e->optimistic_read_row)
            return true;
    return false;
}

static bool has_first_key(const deferred_cmd *k, const nd_arg *key)
{
    nd_arg *argv = args_decode(k->req.args, k->req.argc);
    const uint32_t at = nd_cmdrow_nth_key_index(k->req.row, argv, k->req.argc, 0);
    const bool has_key = at && nd_bytes_equal(&argv[at], key);
    free(argv);
    return has_key;
}

const deferred_cmd *older_node_command_on_key(const nd_engine *e, const deferred_cmd *first, const vshard_request *req)
{
    const uint32_t at = nd_cmdrow_nth_key_index(req->row, req->argv, req->argc, 0);
    const deferred_cmd *last = NULL;
    for (const deferred_cmd *k = at && may_be_from_older_node(e, req->to) ? first : NULL; k; k = k->next)
        if (has_same_sender(k, req->to) && k->req.vshard == req->vshard && has_first_key(k, &req->argv[at]))
            last = k;
    return last;
}

away older_nodes_set_newer_aside(const nd_engine *e, group *g)
{
    away *a = &g->away;
    forward_cmd *before = NULL;
    if (!may_have_older_nodes(e) || !a->guests)
        return (away){0};
    for (forward_cmd *k = a->first; k; k = k->next) /* replies must still find theirs */
        before = k->state == FORWARD_QUEUED ? before : k;
    forward_cmd **link = before ? &before->next : &a->first;
    away aside = *a;
    aside.first = *link;
    *link = a->cursor = NULL;
    a->last = before;
    a->unsent = a->unsent ? a->first : NULL;
    return aside;
}

void older_nodes_restore_newer(group *g, const away *aside)
{
    away *a = &g->away;
    if (!aside->first)
        return;
    *(a->last ? &a->last->next : &a->first) = aside->first;
    a->last = aside->last;
    a->unsent = a->first;
    a->reviewed = aside->reviewed;
    a->guests = true;
}
