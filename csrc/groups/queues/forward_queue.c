/* forward_queue.c: see forward_queue.h. */
#include "groups/queues/forward_queue.h"

#include "clients/progress.h"
#include "engine/disturb.h"

void forward_queue_set_state(away *a, forward_cmd *k, enum forward_state state)
{
    a->doubts -= k->state == FORWARD_IN_DOUBT;
    a->doubts += state == FORWARD_IN_DOUBT;
    k->state = state;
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

forward_cmd *forward_queue_remove(nd_engine *e, group *g, forward_cmd *before, forward_cmd *k)
{
    away *a = &g->away;
    forward_queue_set_state(a, k, FORWARD_QUEUED);
    *(before ? &before->next : &a->first) = k->next;
    if (a->last == k)
        a->last = before;
    if (a->unsent == k)
        a->unsent = k->next;
    if (a->cursor == k)
        a->cursor = before;
    request_uncount(e, &k->req);
    return k;
}

forward_cmd *forward_queue_copy(nd_engine *e, const vshard_request *req)
{
    forward_cmd *k = request_store(e, req, offsetof(forward_cmd, req));
    if (k) {
        deadline_renew(e, &k->req.to, progress_now_ms(e));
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

void forward_queue_return(nd_engine *e, group *g, forward_cmd *k)
{
    if (deadline_is_overdue(e, &k->req.to)) {
        forward_queue_remove(e, g, g->away.cursor, k);
        deliver_error(e, &k->req.to, e->texts[ND_TEXT_DEPOSED]);
        free(k);
        return;
    }
    MARK("forwarded-again");
    forward_queue_set_state(&g->away, k, FORWARD_QUEUED);
    g->away.unsent = g->away.first;
}

void forward_queue_begin_doubt(away *a, forward_cmd *k)
{
    ND_ASSERT(k->tag && !is_guest(k));
    forward_queue_set_state(a, k, FORWARD_IN_DOUBT);
    MARK("write-in-doubt");
    k->has_question = false;
    a->has_unasked = true;
}
