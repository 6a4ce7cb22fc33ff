/* split.c: see split.h. */
#include "groups/split.h"

#include <stdio.h>

#include "groups/log/receipts.h"
#include "groups/queues/forward.h"
#include "groups/refusal.h"
#include "groups/replica.h"
#include "groups/rows/run.h"
#include "groups/coordinator/coordinator.h"
#include "groups/local/txn.h"
#include "groups/upcalls.h"
#include "waiting/blocking.h"

#define SPLIT_BYTES 4

static uint32_t group_index(const nd_engine *e, const group *g) { return (uint32_t)(g - e->groups); }

/* Whether splitting off the group `child` at vShard `first` is consistent with the known groups: either `child` is new
 * and no group starts at `first`, or `child` already starts there. */
static bool is_consistent_split(const nd_engine *e, uint32_t child, uint32_t first)
{
    if (child < e->cfg.groups || child >= ND_GROUPS_MAX || first < e->vshard_first || first > e->vshard_last)
        return false;
    return e->groups[child].last ? e->groups[child].first == first : vshard_group(e, first)->first != first;
}

/* ---- the leader ---- */

int nd_engine_split_propose(nd_engine *e, uint32_t child, uint32_t first)
{
    if (!is_consistent_split(e, child, first) || e->groups[child].mine)
        return 0;
    group *g = vshard_group(e, first);
    if (g->splitting || g->halted || g->damaged || (g->shared && !holds_leader_lease(g)))
        return 0;
    uint8_t numbers[SPLIT_BYTES];
    put16(numbers, (uint16_t)child);
    put16(numbers + 2, (uint16_t)first);
    batch_queue_split(e, g, (nd_arg[]){command_name_arg(e->split_row), {numbers, sizeof numbers}});
    g->splitting = true;
    if (g->shared) {
        g->paused_lease_us = g->lease_us;
        g->lease_us = 0;
        /* First move the commands that wait for locks into the group's queue, to keep the arrival order. */
        locks_forward_waiting(e, g); /* they are older than the commands that wait from now on */
        if (g == e->groups)
            coordinator_on_leader_change(e); /* so are the transactions in its queue */
    }
    return 1;
}

int nd_engine_splitting(nd_engine *e, uint32_t number) { return e->groups[number].splitting; }

void resume_group_after_split(nd_engine *e, group *g)
{
    g->splitting = false;
    if (!g->shared)
        return;
    g->lease_us = g->paused_lease_us;
    g->paused_lease_us = 0;
    e->went_on = true;
    locks_on_leader_change(e, group_index(e, g));
    if (g == e->groups)
        coordinator_on_leader_change(e);
}

/* ---- routing ---- */

static void set_vshard_range(const nd_engine *e, group *g, uint32_t first, uint32_t last)
{
    g->first = first;
    g->last = last;
    g->narrowed = ND_VSHARDS / e->cfg.groups - (last - first + 1);
}

/* Routes the vShards from `first` on to the child, and moves the commands that are waiting for them. */
static void route_to_child(nd_engine *e, uint32_t number, uint32_t first)
{
    group *parent = vshard_group(e, first), *child = &e->groups[number];
    if (child->mine)
        return;
    batch *gathered = batches_detach_unproposed(parent);
    if (parent->shared)
        batches_requeue_for_leader(e, gathered);
    set_vshard_range(e, child, first, parent->last);
    set_vshard_range(e, parent, parent->first, first - 1);
    child->mine = true;
    child->rows_end = first;
    for (uint32_t v = child->first; v <= child->last; v++)
        e->group_numbers[v] = (uint16_t)number;
    e->groups_n = number < e->groups_n ? e->groups_n : number + 1;
    e->m->groups[number].start = first;
    e->m->groups[number].held = 1;
    nd_engine_set_replicated(e, number, parent->shared);
    locks_on_group_split(e, group_index(e, parent), number);
    txns_on_group_split(e, group_index(e, parent), number);
    if (parent->shared)
        forward_on_group_split(e, parent, child);
    else
        batches_resubmit(e, gathered);
    blocking_on_all_keys_changed(e);
}

int nd_engine_split_update_routes(nd_engine *e, uint32_t child, uint32_t first)
{
    if (!is_consistent_split(e, child, first))
        return 0;
    group *parent = vshard_group(e, first);
    if (!e->groups[child].mine && (!parent->shared || parent->leads || parent->flying))
        return 0;
    route_to_child(e, child, first);
    forward_dispatch(e, parent);
    return 1;
}

/* ---- rows ---- */

/* Returns the group whose replica holds the vShard's rows here. */
static group *group_holding_rows(const nd_engine *e, uint32_t vshard)
{
    group *g = vshard_group(e, vshard);
    while (g->rows_end == g->first)
        g = vshard_group(e, g->first - 1);
    return g;
}

/* Hands the rows of the child's vShards from the parent group to the child group. The rows reflect the parent's log up
 * to `applied`. */
static void transfer_rows_to_child(nd_engine *e, group *parent, uint32_t number, uint64_t applied)
{
    group *child = &e->groups[number];
    child->rows_end = parent->rows_end;
    parent->rows_end = child->first;
    for (uint32_t v = child->first; v < child->rows_end; v++)
        nd_store_set_vshard_group(e->store, v, number, applied);
}

void nd_engine_split_transfer_vshards(nd_engine *e, uint32_t child, uint32_t first)
{
    ND_ASSERT(is_consistent_split(e, child, first));
    group *parent = group_holding_rows(e, first);
    ND_ASSERT(parent->first < first);
    /* Fail the pending proposals of an earlier term with UNKNOWN. Any that commit are applied from the log cache. */
    while (parent->flying) {
        batch *b = parent->flying;
        parent->flying = b->next;
        refuse_batch(e, b, e->texts[ND_TEXT_UNKNOWN]);
    }
    route_to_child(e, child, first);
    transfer_rows_to_child(e, parent, child, parent->applied);
    receipts_mark_incomplete(e, &e->groups[child]);
    memset(parent->hashes, 0, sizeof parent->hashes);
}

bool split_apply(nd_engine *e, group *g, const uint8_t *entry, size_t len, uint64_t index, uint64_t term)
{
    const uint32_t number = get16(entry + len - SPLIT_BYTES), first = get16(entry + len - 2);
    const bool beyond = first > e->vshard_last && first < ND_VSHARDS; /* the child is on another worker of this node */
    if (!(beyond || is_consistent_split(e, number, first)) || first <= g->first)
        return false;
    memset(g->hashes, 0, sizeof g->hashes); /* drop the hashes for replica comparison: they cover the old range */
    if (first >= g->rows_end)
        return true; /* this replica has already given up the child's vShards */
    route_to_child(e, number, first);
    transfer_rows_to_child(e, g, number, index);
    group *child = &e->groups[number];
    child->applied = index;
    child->applied_term = term;
    child->stamp = g->stamp;
    child->now_ms = g->now_ms;
    const nd_split done = {group_index(e, g), number, first, index, term};
    bytes_add(&e->splits, &done, sizeof done);
    return true;
}

int nd_engine_next_applied_split(nd_engine *e, nd_split *out)
{
    if (!e->splits.len)
        return 0;
    memcpy(out, e->splits.p, sizeof *out);
    e->splits.len -= sizeof *out;
    memmove(e->splits.p, e->splits.p + sizeof *out, e->splits.len);
    return 1;
}

void nd_engine_stored_vshard_range(nd_engine *e, uint32_t number, uint32_t *first, uint32_t *end)
{
    *first = e->groups[number].first;
    *end = e->groups[number].rows_end;
}

int nd_engine_has_rows(nd_engine *e, uint32_t number)
{
    for (uint32_t v = e->groups[number].first; v < e->groups[number].rows_end; v++)
        if (nd_store_hash(e->store, v))
            return 1;
    return 0;
}
