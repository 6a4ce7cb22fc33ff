"""Faults in the order of one connection's commands, which the streaming clients must find (pipeline_clients.py)."""

from tests.sim.mutation import Mutation

BATCH = "csrc/groups/log/batch.c"
FORWARD = "csrc/groups/queues/forward.c"
READ = "csrc/groups/vshard/read.c"
REFUSAL = "csrc/groups/refusal.c"
WAIT_QUEUE = "csrc/waiting/wait_queue.c"

ORDER_MUTATIONS: dict[str, Mutation] = {
    "reads-go-backward": Mutation(
        "a read waits for the newest batch, and its connection's next read does not wait for it",
        ("order-handovers",),
        (
            (BATCH, ".read = true, .is_counted = true,", ".read = true,"),
            (BATCH, "    count_pending_command(from, req->vshard);\n    e->deferred_bytes", "e->deferred_bytes"),
            (BATCH, "b->number > from->last_batch ? b->number : from->last_batch", "UINT64_MAX"),
        ),
    ),
    "read-sees-later-write": Mutation(
        "a read that has waited beyond the lease is forwarded behind its connection's later writes",
        ("order-handovers",),
        (
            (
                READ,
                "    answer_read(e, &req);\n",
                "if (!holds_leader_lease(g) && o->arrival_stamp > b->stamp) forward_to_new_leader(e, g, &req);"
                "else answer_read(e, &req);",
            ),
            (READ, '#include "groups/rows/run.h"', '#include "groups/rows/run.h"\n#include "groups/queues/forward.h"'),
        ),
    ),
    "writes-swap": Mutation(
        "a write from an unproposed batch overtakes a proposed one unnoticed, which is then sent after it",
        ("order-outages",),
        (
            (FORWARD, "if (has_batched_command(from, k->req.vshard))", "if (false)"),
            (
                FORWARD,
                "    if (!g->away.unsent)\n",
                "origin *from = find_client_origin(e, req->to);"
                "if (has_batched_command(from, req->vshard)) from->is_overtaken = true;"
                "if (!g->away.unsent)",
            ),
        ),
    ),
    "relayed-during-a-handover": Mutation(
        "a leader sends a write away while it hands over, keeps the group, and runs the next write first",
        ("order-outages", "order-deadlines"),
        ((FORWARD, "if (g->leader && g->leader == e->member)", "if (false)"),),
    ),
    "read-passes-proposed-write": Mutation(
        "a read behind a refused write runs before its connection's earlier write is applied",
        ("order-deadlines",),
        ((REFUSAL, "from ? last_proposed_batch_of_client(g, from) : NULL", "NULL"),),
    ),
    "overwritten-write-follows-later-ones": Mutation(
        "a write that a new leader has discarded is sent again after its connection's later commands",
        ("order-outages",),
        ((FORWARD, "from->is_overtaken = true;", ";"),),
    ),
    "steps-count-as-pending": Mutation(
        "the commit of a transaction's step lets a forwarded read pass its connection's write",
        ("order-handovers",),
        ((BATCH, ".is_counted = from != NULL,", ".is_counted = true,"),),
    ),
    "lock-waiter-joins-the-end": Mutation(
        "a command that leaves a lock's queue is put behind its connection's later ones",
        ("order-handovers",),
        (
            (
                FORWARD,
                "away forward_set_newer_aside(group *g)\n{",
                "away forward_set_newer_aside(group *g) { return (away){0};",
            ),
        ),
    ),
    "stale-leader-says-empty": Mutation(
        "a blocking pop times out on a list whose push a leader without a lease has not applied",
        (),
        ((WAIT_QUEUE, "*all_try |= g && nd_clock_us() >= g->lease_us;", ""),),
        "tests/sim/test_histories.py",
    ),
    "locked-list-seems-empty": Mutation(
        "a blocking pop times out on a list whose push is committed, but still under a lock",
        (),
        ((WAIT_QUEUE, "e->blocking->is_locked(e, l->vshard)", "false"),),
        "tests/sim/test_histories.py",
    ),
}
