"""What a round consists of, as plain data that does not depend on any reply."""

from collections.abc import Iterator
from enum import Enum

import msgspec

Command = tuple[bytes, ...]

DATABASES = (0, 1, 9)


class Way(Enum):
    """How the commands of a step reach the node."""

    PLAIN = "plain"  # one command
    UNCHECKED = "unchecked"  # one read of keys that the other client is changing
    ONCE = "behind ONCE"  # one command, sent twice with the same token
    MULTI = "in MULTI"
    WATCHED = "in MULTI after WATCH"
    ABORTED = "in MULTI that WATCH aborts"
    SCRIPT = "in a script"
    READ_SCRIPT = "in EVAL_RO"
    FUNCTION = "in a function"
    FAILING_SCRIPT = "in a script that then fails"
    UNDONE_SCRIPT = "in a script that then exceeds a limit"
    SCRIPT_IN_MULTI = "in MULTI, partly in a script"


class Step(msgspec.Struct, frozen=True, array_like=True):
    """Commands that the node runs at one moment."""

    way: Way
    commands: tuple[Command, ...]
    salt: int = 0  # chooses among the variants of the way


class Batch(msgspec.Struct, frozen=True, tag=True):
    """A pipeline of each client. Both are in flight at once; the clients write different keys of the same vShards."""

    steps: tuple[Step, ...]
    rival: tuple[Step, ...] = ()
    db: int = 0
    resp: int = 2  # the version of the protocol that the first client speaks
    salt: int = 0  # chooses the nodes that the clients talk to


class Full(msgspec.Struct, frozen=True, tag=True):
    """Batches of scripts and transactions that run while the node is above maxmemory."""

    batches: tuple[Batch, ...]


class Expiry(msgspec.Struct, frozen=True, tag=True):
    """A key, or a field of a hash, really expires."""

    key: bytes
    field: bytes | None = None


class Declare(msgspec.Struct, frozen=True, tag=True):
    """Search indexes, or SQL tables, cover the keys from now on."""

    tables: bool


class Arrays(msgspec.Struct, frozen=True, tag=True):
    """The round's dataset is compared with numpy, and changed by random commands."""

    salt: int


class Listen(msgspec.Struct, frozen=True, tag=True):
    """Until the next disruption a client subscribes to all keyspace events, so the node inspects each write."""


class Audit(msgspec.Struct, frozen=True, tag=True):
    """Indexes and tables are compared with the keys; with `keys`, all keys are first compared with the witnesses'."""

    keys: bool = True


class Disruption(msgspec.Struct, frozen=True, tag=True):
    """The end of a phase: something of subject.DISRUPTIONS happens to the node."""

    name: str
    salt: int
    in_flight: tuple[Step, ...] = ()  # sent just before; each first sets a new key, which tells later whether it ran


class Drain(msgspec.Struct, frozen=True, tag=True):
    """All keys are deleted one by one, after which the node must count no bytes of data."""


Event = Arrays | Batch | Full | Expiry | Declare | Listen | Audit | Drain | Disruption


class Finding(Exception):
    """The node did something wrong. Findings of one `kind` count as the same while a round is shrunk."""

    def __init__(self, kind: str, details: str, command: Command = ()) -> None:
        super().__init__(f"{kind}: {details}")
        self.kind, self.command = kind, command


class Inconclusive(Exception):
    """The node has rightly said that it does not know whether a write was done, so the round cannot be judged."""


def encode_round(round_number: int, events: list[Event]) -> bytes:
    return msgspec.msgpack.encode((round_number, events))


def load(data: bytes) -> tuple[int, list[Event]]:
    return msgspec.msgpack.decode(data, type=tuple[int, list[Event]])


def format_command(command: Command, words_max: int = 16) -> str:
    """A command for people, with long arguments abbreviated."""
    words = [repr(word)[1:] if len(word) <= 60 else _abbreviate_argument(word) for word in command]
    more = f" ...({len(words)} words)" if len(words) > words_max else ""
    return " ".join(words[:words_max]) + more


def _abbreviate_argument(word: bytes) -> str:
    return f"{repr(word[:20])[1:]}...{repr(word[-16:])[1:]}({len(word)} bytes)"


def describe_events(events: list[Event]) -> Iterator[str]:
    """Lines for people."""
    for event in events:
        if isinstance(event, Batch):
            yield from _describe_steps(f"pipeline in database {event.db}, RESP{event.resp}", event.steps)
            yield from _describe_steps("beside it, the rival", event.rival)
        elif isinstance(event, Full):
            yield "above maxmemory:"
            yield from (f"  {line}" for line in describe_events(list(event.batches)))
        elif isinstance(event, Disruption):
            yield from _describe_steps("in flight", event.in_flight)
            yield f"disruption: {event.name}"
        else:
            yield repr(event)


def _describe_steps(title: str, steps: tuple[Step, ...]) -> Iterator[str]:
    if steps:
        yield f"{title}:"
    for step in steps:
        if step.way is not Way.PLAIN:
            yield f"  {step.way.value} (variant {step.salt}):"
        yield from (("  " if step.way is Way.PLAIN else "    ") + format_command(command) for command in step.commands)
