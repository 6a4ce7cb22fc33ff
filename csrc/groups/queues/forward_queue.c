/* forward_queue.c: see forward_queue.h. */
#include "groups/queues/forward_queue.h"

#include "clients/progress.h"
#include "engine/entry.h"
#include "groups/requests/call_header.h"
#include "groups/requests/encoding.h"
#include "groups/upcalls.h"

uint32_t *forward_queue_counter(const nd_engine *e, away *a, const forward_cmd *k)
{
    if (k->state == FORWARD_SENT)
        return k->is_step ? &a->steps_sent : &a->sent;
    if (k->state == FORWARD_IN_DOUBT)
        return k->req.row == e->spread_row ? &a->txn_doubts : &a->doubts;
    return NULL;
}

void forward_queue_set_state(const nd_engine *e, away *a, forward_cmd *k, enum forward_state state)
{
    uint32_t *count = forward_queue_counter(e, a, k);
    if (count)
        --*count;
    if (k->state == FORWARD_IN_DOUBT) /* others may have waited for it */
        a->unsent = a->first;
    k->state = state;
    if ((count = forward_queue_counter(e, a, k)))
        ++*count;
}

void forward_queue_insert(away *a, forward_cmd *before, forward_cmd *k)
{
    forward_cmd **link = before ? &before->next : &a->first;
    k->next = *link;
    *link = k;
    if (!k->next)
        a->last = k;
}

void forward_queue_append(away *a, forward_cmd *k) { forward_queue_insert(a, a->last, k); }

void forward_queue_unlink(const nd_engine *e, away *a, forward_cmd *before, forward_cmd *k)
{
    forward_queue_set_state(e, a, k, FORWARD_QUEUED);
    *(before ? &before->next : &a->first) = k->next;
    if (a->last == k)
        a->last = before;
    if (a->unsent == k)
        a->unsent = k->next;
    if (a->returned == k)
        a->returned = before;
    if (a->cursor == k)
        a->cursor = before;
}

forward_cmd *forward_queue_remove(nd_engine *e, group *g, forward_cmd *before, forward_cmd *k)
{
    forward_queue_unlink(e, &g->away, before, k);
    request_uncount(e, &k->req);
    return k;
}

/* A connection's scripts reach the coordinator as internal requests, so their destinations do not tell its client. */
static uint32_t script_client_of(const nd_engine *e, const vshard_request *req)
{
    if (req->row != e->spread_row || req->to->src & SRC_REMOTE)
        return 0;
    const txn_request ask = txn_decode_request(req->argv, req->argc);
    if (!ask.single || ask.divided || get16(ask.commands.ptr) != e->call_row->id)
        return 0;
    nd_arg *argv = args_decode(ask.commands.ptr + COMMAND_HEADER, CALL_FIXED);
    const uint32_t client = call_header_of(argv).client;
    free(argv);
    return client;
}

bool forward_has_script_of(const nd_engine *e, uint32_t client)
{
    for (const forward_cmd *k = client ? e->groups[0].away.first : NULL; k; k = k->next)
        if (k->script_client == client)
            return true;
    return false;
}

forward_cmd *forward_queue_copy(nd_engine *e, const vshard_request *req)
{
    forward_cmd *k = request_store(e, req, offsetof(forward_cmd, req));
    if (k) {
        k->start_ms = (uint32_t)progress_now_ms(e);
        k->script_client = script_client_of(e, req);
        k->is_step = is_step(e, req);
    }
    return k;
}

forward_cmd *forward_queue_find_sent(away *a, uint32_t id)
{
    for (forward_cmd *before = a->cursor;; before = NULL) {
        const bool is_whole_queue = !before;
        for (forward_cmd *k = before ? before->next : a->first; k; before = k, k = k->next)
            if (k->id == id && k->state != FORWARD_QUEUED) {
                a->cursor = before;
                return k;
            }
        if (is_whole_queue)
            return NULL;
    }
}

/* Each internal call is a client of its own. Its number is unique only among calls of one kind. */
static bool is_same_client(const forward_cmd *k, const forward_cmd *other)
{
    const dest *a = &k->req.to, *b = &other->req.to;
    return (k->script_client && k->script_client == other->script_client) ||
           (!(a->conn & CONN_CALL) && a->src == b->src && a->conn == b->conn && a->gen == b->gen);
}

/* Whether two commands of one client must run in their order. Two reads must too, or a counter could seem to fall. */
static bool are_ordered(const forward_cmd *k, const forward_cmd *later)
{
    const uint32_t any = k->req.row->flags | later->req.row->flags, both = k->req.row->flags & later->req.row->flags;
    return k->req.vshard == later->req.vshard || (any & ND_CMD_GROUP_ALL) || (both & ND_CMD_TXN);
}

forward_cmd *forward_queue_remove_as_run(nd_engine *e, group *g, forward_cmd *before, forward_cmd *k)
{
    const bool is_clients = before && !is_guest(k) && !is_transaction_step(e, k->req.row, &k->req.to);
    for (forward_cmd *x = g->away.first; is_clients && x != k; x = x->next)
        if (is_same_client(x, k) && are_ordered(x, k)) {
            x->is_refused = true;
            g->away.has_refused |= x->state == FORWARD_QUEUED;
        }
    return forward_queue_remove(e, g, before, k);
}

void forward_queue_return(nd_engine *e, away *a, forward_cmd *k)
{
    forward_queue_set_state(e, a, k, FORWARD_QUEUED);
    k->is_refused |= progress_is_overdue(e, &k->req.to, k->start_ms);
    a->has_refused |= k->is_refused;
    a->has_no_steps &= !k->is_step;
    a->unsent = a->first;
    a->term = k->is_step ? a->term : 0;
}

void forward_queue_begin_doubt(nd_engine *e, away *a, forward_cmd *k)
{
    ND_ASSERT(k->tag && !is_guest(k));
    forward_queue_set_state(e, a, k, FORWARD_IN_DOUBT);
    k->has_question = false;
    a->has_unasked = true;
}
