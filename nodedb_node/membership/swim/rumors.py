"""The updates that a member still passes on, piggybacked on its probes and their replies. Pure.

Invariant: there is at most one rumor about each member, and each ends after a bounded number of messages or periods.
Age counts because a member that was cut off must not spread its old verdicts when it returns.
"""

from __future__ import annotations

from nodedb_node.membership.swim.messages import Update


class Rumors:
    def __init__(self) -> None:
        self._updates: dict[int, Update] = {}
        self._budgets: dict[int, int] = {}

    def spread(self, update: Update, budget: int) -> None:
        """Replaces the rumor about this member. Each message and each period takes one from the budget."""
        self._updates[update.node] = update
        self._budgets[update.node] = max(budget, self._budgets.get(update.node, 0))

    def take(self, count: int) -> list[Update]:
        """The newest rumors, for one message."""
        nodes = list(self._budgets)
        if len(nodes) > count:
            nodes = sorted(nodes, key=self._budgets.__getitem__, reverse=True)[:count]
        taken = [self._updates[node] for node in nodes]
        self._spend(nodes)
        return taken

    def age(self) -> None:
        """A period has passed."""
        self._spend(list(self._budgets))

    def _spend(self, nodes: list[int]) -> None:
        for node in nodes:
            self._budgets[node] -= 1
            if not self._budgets[node]:
                del self._budgets[node], self._updates[node]
