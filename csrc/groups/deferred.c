/* deferred.c: see deferred.h. */
#include "groups/deferred.h"

#include "groups/apply.h"
#include "groups/batch.h"
#include "groups/forward.h"

deferred_cmd *deferred_new(nd_engine *e, const nd_cmdrow *row, uint32_t vshard, const nd_arg *argv, uint32_t argc,
                           const dest *to)
{
    const size_t n = args_bytes(argv, argc);
    if (e->gathered_bytes + n > 2 * e->cfg.gather_bytes_max) {
        e->m->overload_refusals++;
        deliver_text(e, to, e->texts[ND_TEXT_OVERLOAD]);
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

bool deferred_is_late(const nd_engine *e, const deferred_cmd *k)
{
    return (uint32_t)(e->now_us / 1000) - k->start_ms >= e->cfg.deadline_ms;
}

void deferred_go_on(nd_engine *e, deferred_cmd *k)
{
    nd_arg *argv = args_take(k->args, k->argc);
    group *g = shared_group(e, k->vshard);
    if (!deferred_is_late(e, k) && g && !g->leads && k->to.src & SRC_REMOTE)
        forward_depose(e, g, k->row, k->vshard, argv, k->argc, &k->to);
    else if (!deferred_is_late(e, k))
        submit(e, k->row, k->vshard, argv, k->argc, &k->to, origin_of(e, &k->to));
    free(argv);
    deferred_drop(e, k);
}
