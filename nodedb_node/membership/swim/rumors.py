"""The updates that a member still passes on, piggybacked on its probes and their replies. Pure.

Invariant: there is at most one rumor about each member, and each ends after a bounded number of messages or periods.
Age counts because a member that was cut off must not spread its old verdicts when it returns.
"""

from __future__ import annotations

from nodedb_node.membership.swim.messages import MemberUpdate


class GossipQueue:
    def __init__(self) -> None:
        self._updates: dict[int, MemberUpdate] = {}
        self._budgets: dict[int, int] = {}

    def spread(self, update: MemberUpdate, budget: int) -> None:
        """Replaces the rumor about this member. Each message and each period takes one from the budget."""
        self._updates[update.node] = update
        self._budgets[update.node] = max(budget, self._budgets.get(update.node, 0))

    def take(self, count: int) -> list[MemberUpdate]:
        """The newest rumors, for one message."""
        nodes = list(self._budgets)
        if len(nodes) > count:
            nodes = sorted(nodes, key=self._budgets.__getitem__, reverse=True)[:count]
        taken = [self._updates[node] for node in nodes]
        self._decrement_budgets(nodes)
        return taken

    def age(self) -> None:
        """Reduces every rumor's budget at the end of a period."""
        self._decrement_budgets(list(self._budgets))

    def _decrement_budgets(self, nodes: list[int]) -> None:
        for node in nodes:
            self._budgets[node] -= 1
            if not self._budgets[node]:
                del self._budgets[node], self._updates[node]
