/* route.c: see route.h. */
#include "groups/coordinator/route.h"

#include "groups/requests/call_header.h"
#include "groups/txn/element_move.h"
#include "groups/txn/shares.h"

static bool allows_optimistic_script(const command *c)
{
    if (is_script(c))
        return (call_header_of(c->argv).flags & (CALL_EXCLUSIVE | CALL_UNKNOWN)) == CALL_EXCLUSIVE;
    return !(c->row->flags & (ND_CMD_WRITE | ND_CMD_CHANGES));
}

static bool allows_command_batch(const nd_engine *e, const txn_request *ask, const command *c)
{
    if (!share_may_have_command(e, c->row))
        return false;
    return !needs_workspace(c) ||
           (ask->single && ask->n == 1 && !ask->watches.len && is_cross_vshard_list_or_set_move(c));
}

txn_shape txn_shape_of(nd_engine *e, const txn_request *ask, bool writes)
{
    if (ask->divided)
        return (txn_shape){.writes = true, .watches = ask->watches.len, .can_be_batched = true};
    txn_shape shape = {.writes = writes,
                       .watches = ask->watches.len,
                       .may_only_read = writes && !ask->watches.len,
                       .can_be_batched = true};
    bool has_script = false, has_keys = shape.watches;
    command c;
    element_move move;
    for (size_t at = 0; next_command(e, ask, &at, &c);) {
        has_script |= is_script(&c);
        has_keys |= c.vshard != ND_VSHARD_NONE || nd_cmdrow_has_keys(c.row);
        shape.may_only_read &= allows_optimistic_script(&c);
        shape.needs_copies |=
            is_script(&c) || is_pipeline_separator(&c) || reads_unnamed_remote_keys(c.row, c.argv, c.argc, c.vshard);
        shape.borrows |= needs_workspace(&c) && !(ask->single && element_move_parse(&c, &move));
        shape.may_use_unnamed_keys |= may_use_unnamed_keys(ask, &c);
        shape.forbids_copies |= c.row == e->empty_row || (c.row->flags & ND_CMD_ONCE);
        shape.moves_or_publishes |= needs_workspace(&c) || (c.row->flags & ND_CMD_PUBSUB);
        shape.can_be_batched &= allows_command_batch(e, ask, &c);
    }
    shape.may_only_read &= has_script;
    shape.can_be_batched &= has_keys;
    return shape;
}

bool txn_runs_on_copies(const txn_shape *shape, bool needs_locks)
{
    needs_locks |= shape->writes || shape->watches || shape->may_use_unnamed_keys;
    return shape->needs_copies || (shape->borrows && needs_locks && !shape->forbids_copies);
}

bool txn_sender_may_divide(const txn_shape *shape)
{
    return shape->writes && shape->can_be_batched && !shape->moves_or_publishes && !txn_runs_on_copies(shape, false);
}

route_kind txn_route(const txn_shape *shape, const route_context *at)
{
    const bool runs_on_copies = txn_runs_on_copies(shape, at->needs_locks);
    /* A former coordinator returns even a read. Going on could deadlock: if the sender is the new leader, it runs no
     * forwarded command until its own requests are answered. */
    if (at->sender == SENT_TO_COORDINATOR ? !at->is_coordinator : at->sender == SENT_TO_FORMER_LEADER && shape->writes)
        return ROUTE_RETURN;
    if (shape->may_only_read && at->expects_reads && !at->needs_locks)
        return ROUTE_OPTIMISTIC_SCRIPT;
    if (!shape->writes && !shape->watches && !runs_on_copies && !at->needs_locks)
        return ROUTE_OPTIMISTIC_READ;
    if (at->sender == SENT_TO_LEADER && shape->writes)
        return ROUTE_RETURN_FOR_COORDINATOR;
    if (!at->is_coordinator)
        return ROUTE_TO_COORDINATOR;
    if (runs_on_copies)
        return ROUTE_SCRIPT_BATCH;
    if (shape->can_be_batched)
        return ROUTE_COMMAND_BATCH;
    return ROUTE_UNBATCHED;
}
