"""The threads of a drill's clients, which begin and end together."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable


class ClientThreads:
    """Client threads that run until `stop`, and collect descriptions of the violations that they find."""

    def __init__(self, clients: Iterable[Callable[[], None]]) -> None:
        """Each function in `clients` gets a thread, and must return soon after `_stopping` is set."""
        self.strange: list[str] = []
        self._stopping = threading.Event()
        self._threads = [threading.Thread(target=client, daemon=True) for client in clients]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stops the threads and waits for them. It may be called without `start`."""
        self._stopping.set()
        for thread in self._threads:
            if thread.ident is not None:
                thread.join()
