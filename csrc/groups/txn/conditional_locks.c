/* conditional_locks.c: see conditional_locks.h. */
#include "groups/txn/conditional_locks.h"

#include <string.h>

#include "groups/log/batch.h"
#include "groups/queues/lock_table.h"
#include "groups/requests/group_steps.h"
#include "groups/rows/run.h"
#include "groups/txn/coordinator_state.h"
#include "groups/txn/execute.h"

static bool has_slice_for(const nd_engine *e, const command *c, uint32_t vshard)
{
    vshard_step slice;
    for (step_walk w = walk_group_step(e, c->row, c->argv); next_vshard_step(&w, &slice);)
        if (slice.vshard == vshard)
            return true;
    return false;
}

static bool may_change_keys(const nd_engine *e, const command *c, uint32_t vshard)
{
    if (c->row == e->group_slices_row)
        return has_slice_for(e, c, vshard);
    const bool keeps_keys = c->row == e->lock_row || c->row == e->group_locks_row || c->row == e->time_row ||
                            c->row == e->coordinator->commit_row || c->row == e->coordinator->settled_row;
    return !keeps_keys && (c->vshard == vshard || c->vshard == ND_VSHARD_NONE);
}

/* Whether this batch or a later one of its list may change a key of the vShard. Overwrites e->argv. */
static bool batches_write_to(nd_engine *e, const batch *b, uint32_t vshard)
{
    for (; b; b = b->next) {
        const txn_request entry = {.commands = bytes_view(&b->entry)};
        size_t at = ENTRY_HEADER;
        command c;
        for (uint32_t i = 0; i < b->commands && next_command(e, &entry, &at, &c); i++)
            if (may_change_keys(e, &c, vshard))
                return true;
    }
    return false;
}

/* Whether the applied rows of the vShard are those that the next command in its log will find. */
static bool has_applied_all_writes(nd_engine *e, uint32_t vshard)
{
    const group *g = vshard_group(e, vshard);
    if (g->splitting || (g->shared && !(g->leads && g->lease_us)))
        return false;
    if (g->part || e->recs_n) /* local transactions on their way into the log are in none of the group's lists */
        return false;
    return !batches_write_to(e, g->flying, vshard) && !batches_write_to(e, g->sealed, vshard) &&
           !batches_write_to(e, g->open, vshard);
}

static bool watches_hold_without_expiry(nd_engine *e, const nd_arg *watches)
{
    const txn_request watched = {.watches = *watches};
    for (size_t at = 0; at < watches->len;)
        if (watched_key_valid_until(e, &watched, &at, read_ms(e)) != INT64_MAX)
            return false;
    return true;
}

void conditional_lock_submit(nd_engine *e, const vshard_request *req)
{
    nd_arg argv[5];
    bytes terms = {0};
    memcpy(argv, req->argv, sizeof argv);  /* they may be in e->argv */
    e->locks->v[req->vshard].unlogged = 0; /* no local transaction may go before it in the log */
    if (!watches_hold_without_expiry(e, &argv[3]) || !has_applied_all_writes(e, req->vshard)) {
        bytes_add(&terms, argv[2].ptr, argv[2].len);
        terms.p[0] |= TERMS_VOID;
        argv[2] = bytes_view(&terms);
    }
    submit_write(e, &(vshard_request){req->row, req->vshard, 5, argv, req->to}, NULL);
    free(terms.p);
}
