"""Checks that a node sends no write to a leader after it has answered that write with -UNKNOWN.

The client's next read must settle the outcome (docs/errors.md). Its replies alone cannot show a violation, because a slow
leader may still apply a write that it already has.
"""

import struct
from collections import defaultdict

from nodedb_node.loadtest.check.pipelines import Step
from tests.sim.checkers import require


def encode_arguments(step: Step) -> bytes:
    """As in a forwarded command or run: args_put of csrc/engine/entry.h."""
    arguments = [str(word).encode() for word in step.words[1:]]
    return b"".join(struct.pack("<I", len(argument)) + argument for argument in arguments)


class LateWrites:
    """Times are by each node's clock."""

    def __init__(self) -> None:
        self._unknown: defaultdict[int, list[tuple[int, bytes, Step]]] = defaultdict(list)

    def note_unknown(self, node: int, now_us: int, step: Step) -> None:
        if step.number and step.floor is None:  # only such a step is unique
            self._unknown[node].append((now_us, encode_arguments(step), step))

    def check_commands(self, node: int, turn_us: int, message: bytes) -> None:
        """A worker that was stopped in the middle of a turn cannot know the time, so the turn's beginning counts."""
        for answered_us, arguments, step in self._unknown[node]:
            if answered_us < turn_us and arguments in message:
                require(False, "late write", f"node {node} sends {step} {turn_us - answered_us} µs after its -UNKNOWN")
