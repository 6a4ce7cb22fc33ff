"""The coordinator's side of a superstep: every part is worked on exactly once, whichever processes die."""

from __future__ import annotations

import functools
from collections.abc import Callable, Hashable, Sequence

from workers.engines.graph.access import QueryEnvironment

Share = tuple[int, ...]  # The parts that one process works on.


class SuperstepCoordinator:
    """Distributes supersteps over processes. A process keeps its parts in all steps, because it caches their data."""

    def __init__(self, host: QueryEnvironment, parts: Sequence[int]) -> None:
        self._host = host
        self._shares = self._assign_partitions(parts)

    def _assign_partitions(self, parts: Sequence[int]) -> list[tuple[Hashable, Share]]:
        return [(process, tuple(sorted(share))) for process, share in self._host.assign_parts(parts).items() if share]

    def run_superstep[Answer](
        self, request: Callable[[Share], bytes], decode: Callable[[bytes], Answer], local: Callable[[Share], Answer]
    ) -> list[Answer]:
        """Runs one superstep, and returns each share's result. The shares of processes that fail are reassigned."""
        answers: list[Answer] = []

        def work(share: Share | None) -> None:
            if share is not None:
                answers.append(local(share))

        pending, self._shares = self._shares, []
        while pending:
            self._host.check_deadline()
            # A process that has taken over parts holds several shares, and gets one request at a time.
            asked = dict(pending)
            pending = [(process, share) for process, share in pending if asked[process] is not share]
            requests = {process: request(share) for process, share in asked.items() if process is not None}
            meanwhile = functools.partial(work, asked.get(None))
            if requests:
                replies = self._host.run_superstep(requests, meanwhile)
                answers.extend(map(decode, replies.values()))
            else:
                replies = {}
                meanwhile()
            for process, share in asked.items():
                if process is None or process in replies:
                    self._shares.append((process, share))
                else:
                    pending += self._assign_partitions(share)
        return answers

    def notify_other_processes(self, request: Callable[[Share], bytes]) -> None:
        """Sends each other process one message, whose loss does not matter."""
        if requests := {process: request(share) for process, share in self._shares if process is not None}:
            self._host.run_superstep(requests, lambda: None)
