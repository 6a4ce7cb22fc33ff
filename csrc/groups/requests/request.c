/* request.c: see request.h. */
#include "groups/requests/request.h"

#include "clients/backpressure.h"
#include "clients/progress.h"
#include "engine/entry.h"
#include "engine/remotes.h"
#include "groups/requests/group_steps.h"
#include "groups/requests/validation.h"

void *request_store(nd_engine *e, const vshard_request *req, size_t offset)
{
    const size_t n = args_bytes(req->argv, req->argc);
    if (backlog_refuses(e, n) && !is_transaction_step(e, req->row, req->to)) {
        e->m->overload_refusals++;
        deliver_error(e, req->to, e->texts[ND_TEXT_OVERLOAD]);
        return NULL;
    }
    uint8_t *entry = malloc(offset + sizeof(stored_request) + n);
    ND_ASSERT(entry);
    memset(entry, 0, offset);
    stored_request *stored = (stored_request *)(entry + offset);
    *stored = (stored_request){.to = *req->to, .row = req->row, .vshard = req->vshard, .argc = req->argc, .n = n};
    deadline_begin(e, &stored->to);
    args_put(stored->args, req->argv, req->argc);
    e->gathered_bytes += n;
    e->pending++;
    return entry;
}

void request_uncount(nd_engine *e, const stored_request *stored)
{
    ND_ASSERT(e->gathered_bytes >= stored->n && e->pending > 0);
    e->gathered_bytes -= stored->n;
    e->pending--;
}

nd_arg *request_load(const stored_request *stored, vshard_request *req)
{
    nd_arg *argv = args_decode(stored->args, stored->argc);
    *req = (vshard_request){stored->row, stored->vshard, stored->argc, argv, &stored->to};
    return argv;
}

origin *find_client_origin(nd_engine *e, const dest *to)
{
    origin *from = NULL;
    if (to->src & SRC_REMOTE) {
        from = &e->remotes[to->src & ~SRC_REMOTE].origin;
    } else if (to->src == SRC_LOCAL && !(to->conn & CONN_CALL)) {
        conn *c = e->conns[to->conn];
        from = c ? &c->origin : NULL;
    } else if (to->src != SRC_LOCAL && to->conn < e->backpressure[to->src - 1].origins_cap) {
        from = &e->backpressure[to->src - 1].origins[to->conn];
    }
    return from && from->gen == to->gen ? from : NULL;
}

bool coordinator_needs_leader(const nd_engine *e, const nd_cmdrow *row)
{
    return row == e->lock_row || row == e->slice_row || row == e->optimistic_read_row || row == e->spread_row ||
           row == e->outcome_row || row == e->pages_row || row == e->question_row || is_group_step(e, row);
}

bool result_is_retryable(const uint8_t *p, size_t n)
{
    static const char *const codes[] = {"-TRYAGAIN", "-OVERLOAD", "-UNKNOWN", "-DEADLINE"};
    for (uint32_t i = 0; i < sizeof codes / sizeof *codes; i++)
        if (n > strlen(codes[i]) && memcmp(p, codes[i], strlen(codes[i])) == 0)
            return true;
    return false;
}

bool locks_request_needs_no_order(const nd_engine *e, const nd_cmdrow *row, const nd_arg *argv)
{
    if (row == e->optimistic_read_row)
        return argv[1].ptr[0] & HOW_PASSES_LOCKS;
    return row == e->lock_row || row == e->slice_row || row == e->outcome_row || row == e->pages_row ||
           row == e->export_row || row == e->stage_row || row == e->question_row || is_group_step(e, row);
}
