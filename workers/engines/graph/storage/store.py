"""The interface through which graph storage sends Redis commands to the node."""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import Any, Protocol

from workers.engines.graph.model import GraphError
from workers.engines.graph.storage.layout import Anchor, Command, decode_anchor


class StoreError(GraphError):
    """The node has answered a command with this error."""


class CommitOutcome(enum.Enum):
    COMMITTED = "committed"
    CONFLICT = "conflict"  # Nothing was done, and another attempt may succeed.
    UNKNOWN = "unknown"  # The transaction may have committed, or may still commit.


class Store(Protocol):
    """One connection, for one thread."""

    def execute(self, commands: Sequence[Command]) -> list[Any]:
        """Runs the commands and returns their RESP2 replies, retrying after transient errors. Raises StoreError if a
        reply is an error."""

    def transact(self, commands: Sequence[Command]) -> CommitOutcome:
        """Runs the commands between MULTI and EXEC, guarded by the last WATCH. Raises StoreError for a permanent
        error."""

    def pause(self) -> None:
        """Sleeps briefly before the caller retries or polls again."""


def read_anchor(store: Store, name: bytes, watch: bool = False) -> Anchor | None:
    """Reads the graph's root record, or None if the graph does not exist. Raises StoreError if the key has another
    type."""
    guard: list[Command] = [(b"UNWATCH",), (b"WATCH", name)] if watch else []
    raw = store.execute([*guard, (b"nd.graph.get", name)])[-1]
    return None if raw is None else decode_anchor(raw)
