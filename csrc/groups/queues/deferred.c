/* deferred.c: see deferred.h. */
#include "groups/queues/deferred.h"

#include "clients/backpressure.h"
#include "clients/progress.h"
#include "engine/entry.h"
#include "groups/queues/forward.h"
#include "groups/requests/request.h"
#include "groups/upcalls.h"

deferred_cmd *deferred_new(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                           const dest *to)
{
    const size_t n = args_bytes(argv, argc);
    if (backlog_refuses(e, n) && !is_transaction_step(e, row, to)) {
        e->m->overload_refusals++;
        deliver_error(e, to, e->texts[ND_TEXT_OVERLOAD]);
        return NULL;
    }
    deferred_cmd *k = malloc(sizeof *k + n);
    ND_ASSERT(k);
    *k = (deferred_cmd){
        .to = *to, .row = row, .vshard = vshard, .argc = argc, .start_ms = (uint32_t)(e->now_us / 1000), .n = n};
    args_put(k->args, argv, argc);
    e->gathered_bytes += n;
    e->pending++;
    return k;
}

void deferred_drop(nd_engine *e, deferred_cmd *k)
{
    e->gathered_bytes -= k->n;
    e->pending--;
    free(k);
}

bool deferred_is_past_deadline(const nd_engine *e, const deferred_cmd *k)
{
    return timeout_has_elapsed(k->start_ms, (uint32_t)(e->now_us / 1000), e->waits.timeouts.command_ms);
}

void deferred_resubmit_command(nd_engine *e, deferred_cmd *k)
{
    nd_arg *argv = args_decode(k->args, k->argc);
    group *g = replicated_group_of(e, k->vshard);
    progress_renew(e, &k->to, &k->start_ms, progress_now_ms(e));
    if (!deferred_is_past_deadline(e, k) && g && !g->leads && k->to.src & SRC_REMOTE)
        forward_to_new_leader(e, g, k->row, k->vshard, argv, k->argc, &k->to);
    else if (!deferred_is_past_deadline(e, k))
        submit(e, k->row, k->vshard, argv, k->argc, &k->to, find_client_origin(e, &k->to));
    free(argv);
    deferred_drop(e, k);
}
