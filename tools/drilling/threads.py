"""The threads of a drill's clients, which begin and end together."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable


class ClientThreads:
    """Threads that run until stop; what they find wrong is in `strange`."""

    def __init__(self, clients: Iterable[Callable[[], None]]) -> None:
        """clients: each returns soon after `_stopping` is set."""
        self.strange: list[str] = []
        self._stopping = threading.Event()
        self._threads = [threading.Thread(target=client, daemon=True) for client in clients]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Returns when all have ended, also if they never began."""
        self._stopping.set()
        for thread in self._threads:
            if thread.ident is not None:
                thread.join()
