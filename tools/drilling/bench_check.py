"""The clients of `nodedb-bench check`, among those of a drill. Does I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from nodedb_node.loadtest.check.clients import CheckingClients, CheckPlan
from nodedb_node.loadtest.crew import LoadError
from nodedb_node.loadtest.server import Door


class BenchCheck(CheckingClients):
    def __init__(
        self, ports: Sequence[int], seed: int, pipelines: int = 1, gap_s: float = 0.1, all_commands: bool = False
    ) -> None:
        doors = [Door(host="127.0.0.1", port=port) for port in ports]
        super().__init__(
            CheckPlan(
                doors=doors, prefix="check:", seed=seed, pipelines=pipelines, gap_s=gap_s, all_commands=all_commands
            )
        )

    @property
    def strange(self) -> list[str]:
        return [*self.examples, str(self.failure)] if self.failure else self.examples

    @property
    def done(self) -> Counter[str]:
        return Counter({"operations of nodedb-bench check": sum(session.successes for session in self.sessions)})

    def check_all(self) -> None:
        try:
            self.check_final_state()
        except LoadError as error:
            self.failure = error
