/* timing.c: see timing.h. */
#include "groups/txn/timing.h"

#include "base/clock.h"
#include "clients/clients.h"
#include "clients/costs.h"
#include "engine/entry.h"

timing_start timing_begin(const nd_engine *e)
{
    return (timing_start){nd_clock_ns(CLOCK_MONOTONIC), e->costs->charged_ns, e->clients->slow_total};
}

static bool is_merged_pipeline(const nd_engine *e, const txn_request *ask)
{
    return ask->commands.len &&
           is_pipeline_separator(&(command){.row = nd_cmdtab_by_id(e->tab, get16(ask->commands.ptr))});
}

void timing_end_transaction(nd_engine *e, const timing_start *start, const txn_request *ask, bool final)
{
    if (ask->single || is_merged_pipeline(e, ask))
        return;
    const uint64_t took_ns = nd_clock_ns(CLOCK_MONOTONIC) - start->ns;
    const nd_arg name = text_arg("exec");
    const nd_cmdrow *row = nd_cmdtab_find(e->tab, &name, 1);
    if (row)
        nd_engine_add_command_time(e, row->id, 0, 1, took_ns);
    if (row && final && e->clients->slow_total == start->slow_total)
        slowlog_record(e, row, &name, 1, took_ns / 1000);
}
