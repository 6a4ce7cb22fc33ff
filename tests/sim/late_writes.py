"""Checks that a node sends no write to a leader after it has answered that write with -UNKNOWN.

The client's next read must settle the outcome (docs/errors.md). The replies show a violation only if such a read
comes at the right moment, so this watches the messages.
"""

import struct
from collections import defaultdict
from collections.abc import Iterator

from nodedb_node.loadtest.check.pipelines import Step
from tests.sim.checkers import require

PREFIX = struct.Struct("<19xB")  # of a forwarded command (csrc/groups/queues/forward.c); it ends with the flags
NUMBER = struct.Struct("<I")
TAGGED = 2
TAG_BYTES = 8
DISTRIBUTED = b"nd.spread"


def encode_arguments(step: Step) -> bytes:
    """As in a forwarded command or run."""
    arguments = [str(word).encode() for word in step.words[1:]]
    return b"".join(NUMBER.pack(len(argument)) + argument for argument in arguments)


def forwarded_writes(message: bytes) -> Iterator[bytes]:
    """Leaves out reads, and a coordinator's steps, which have no tags."""
    end = 0
    while (start := end) < len(message):
        is_tagged = PREFIX.unpack_from(message, start)[0] & TAGGED
        end += PREFIX.size + (TAG_BYTES if is_tagged else 0)
        (argc,) = NUMBER.unpack_from(message, end)
        end += NUMBER.size
        for _ in range(argc):
            end += NUMBER.size + NUMBER.unpack_from(message, end)[0]
        if is_tagged:
            yield message[start:end]


class LateWrites:
    """Times are by each node's clock."""

    def __init__(self) -> None:
        self._unknown: defaultdict[int, list[tuple[int, bytes, Step]]] = defaultdict(list)
        self._received: defaultdict[int, list[bytes]] = defaultdict(list)

    def note_received(self, node: int, message: bytes) -> None:
        self._received[node].extend(forwarded_writes(message))

    def has_received(self, node: int, mark: str) -> bool:
        """Whether another node has sent it a client's write with this mark."""
        argument = NUMBER.pack(len(mark)) + mark.encode()
        return any(argument in write for write in self._received[node])

    def note_unknown(self, node: int, now_us: int, step: Step) -> None:
        if step.number and step.floor is None:  # only such a step is unique
            self._unknown[node].append((now_us, encode_arguments(step), step))

    def check_commands(self, node: int, turn_us: int, message: bytes) -> None:
        """A worker that was stopped in the middle of a turn cannot know the time, so the turn's beginning counts."""
        for answered_us, arguments, step in self._unknown[node]:
            if answered_us < turn_us and arguments in message:
                is_late = any(arguments in write and DISTRIBUTED not in write for write in forwarded_writes(message))
                require(not is_late, "late write", f"node {node} sends {step} after it has answered it with -UNKNOWN")
