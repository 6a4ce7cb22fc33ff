"""Rules of splits (docs/internals/splits.md), each left out once."""

from tests.sim.mutation import Mutation

SPECS = ("splits",)
LOCKS = "csrc/groups/txn/locks.c"

SPLIT_MUTATIONS: dict[str, Mutation] = {
    "child-without-claims": Mutation(
        "a child's leader does not read the open claims from the rows",
        SPECS,
        (
            (
                LOCKS,
                "        learn(e, g);\n        *term = g->term;",
                "        if (number < e->cfg.groups)\n            learn(e, g);\n        *term = g->term;",
            ),
        ),
    ),
}
