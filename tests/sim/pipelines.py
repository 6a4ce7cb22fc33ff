"""A connection's endless pipeline, whose every reply is predictable. It does no I/O, so it also drives real nodes.

Only this connection uses its private keys, so a model gives their exact replies. Counters in the same slots are shared
with other connections, and must never fall. A refused operation must have no effect. After -UNKNOWN, the keys of that
operation are replaced.
"""

import itertools
import random
from collections import Counter, deque
from collections.abc import Sequence
from typing import NamedTuple

from tests.sim.programs import REFUSED, Words, beside
from tests.sim.world import Violation
from tools.support.wire import ErrorReply, Reply

VERBS = {
    "string": ("GET", "INCRBY", "GETSET", "SET", "SETNX", "DEL"),
    "list": ("LLEN", "RPUSH", "LPOP"),
    "counter": ("GET", "INCRBY"),
}
WITH_NUMBER = frozenset({"INCRBY", "GETSET", "SET", "SETNX", "RPUSH"})
FORMS = ("multi", "script", "undeclared", "mget", "mset")  # beside "plain"
FIXED_VERBS = {"mget": [("string", "GET"), ("counter", "GET")], "mset": [("string", "SET")]}
SCRIPT = """
local replies = {}
for i = 1, #ARGV, 3 do
    local last = ARGV[i + 2] == '0' and i + 1 or i + 2
    replies[#replies + 1] = redis.call(unpack(ARGV, i, last))
end
return replies
"""
TRAIL = 12  # operations that a violation shows


class Mix(NamedTuple):
    """What connections send. Few kinds at a time find more, as each transaction or push makes a pipeline wait."""

    forms: list[str]
    verbs: list[tuple[str, str]]  # type of key, command
    anchors: list[str]  # the keys share their slots with these


def draw_mix(rng: random.Random, anchors: Sequence[str]) -> Mix:
    forms = rng.sample(FORMS, rng.choice([0, 0, 1, 1, 2, 3])) + ["plain"] * rng.choice([0, 1, 4, 20])
    verbs = []
    for key_type in rng.sample(list(VERBS), rng.choice([1, 1, 2, 3])):
        read, *writes = VERBS[key_type]
        chosen = [read] * rng.choice([0, 1, 1, 4]) + [writes[0], *rng.choices(writes, k=rng.randrange(3))]
        verbs += [(key_type, verb) for verb in chosen]
    return Mix(forms or ["plain"], verbs, rng.sample(anchors, rng.randint(1, len(anchors))))


class Step(NamedTuple):
    """A command on one key."""

    verb: str
    key: str
    number: int  # its argument, or 0
    floor: int | None  # for a shared counter: the highest value that any connection had seen when this was sent

    @property
    def words(self) -> Words:
        return (self.verb, self.key, self.number) if self.number else (self.verb, self.key)


class Operation(NamedTuple):
    """A command, script or transaction."""

    form: str
    steps: list[Step]

    def commands(self) -> list[Words]:
        keys = [step.key for step in self.steps]
        match self.form:
            case "plain":
                return [self.steps[0].words]
            case "multi":
                return [("MULTI",), *(step.words for step in self.steps), ("EXEC",)]
            case "mget":
                return [("MGET", *keys)]
            case "mset":
                return [("MSET", *(word for step in self.steps for word in step.words[1:]))]
        declared = keys if self.form == "script" else keys[:1]
        return [("EVAL", SCRIPT, len(declared), *declared, *(word for step in self.steps for word in step[:3]))]

    def results(self, reply: Reply) -> list[Reply]:
        """Divides the last command's reply among the steps."""
        return reply if isinstance(reply, list) else [reply] * len(self.steps)


def apply(values: deque[bytes], step: Step) -> Reply:
    """Runs the step on the model of its key, and returns its reply. A string is a list with at most one element."""
    old = values[0] if values else None
    new = b"%d" % step.number
    match step.verb:
        case "GET":
            return old
        case "LLEN":
            return len(values)
        case "RPUSH":
            values.append(new)
            return len(values)
        case "LPOP":
            return values.popleft() if values else None
        case "SETNX" if values:
            return 0
    values.clear()
    if step.verb == "DEL":
        return int(old is not None)
    total = int(old or 0) + step.number
    values.append(b"%d" % total if step.verb == "INCRBY" else new)
    return {"INCRBY": total, "GETSET": old, "SET": b"OK", "SETNX": 1}[step.verb]


class Pipeline:
    """Draws the operations of one connection, and checks their replies."""

    def __init__(self, name: str, rng: random.Random, mix: Mix, counters: Counter[str]) -> None:
        """name: unique among all connections. counters: the highest values that any of them has seen."""
        self._name = name
        self._rng = rng
        self._mix = mix
        self._counters = counters
        self._own_counters = Counter[str]()
        self._numbers = itertools.count(1)
        self._keys: dict[tuple[str, str], str] = {}  # by type and anchor
        self._model: dict[str, deque[bytes]] = {}
        self._trail: deque[tuple[Operation, Reply]] = deque(maxlen=TRAIL)
        self.unanswered: deque[Operation | None] = deque()  # for each command; None: it does not end its operation

    def draw(self, operations: int) -> list[Words]:
        """Returns the commands of so many further operations, which the caller must send."""
        return [words for _ in range(operations) for words in self._draw_operation()]

    def _draw_operation(self) -> list[Words]:
        form = self._rng.choice(self._mix.forms)
        verbs = FIXED_VERBS.get(form, self._mix.verbs)
        count = 1 if form == "plain" else self._rng.randint(1, 3)
        operation = Operation(form, [self._draw_step(*self._rng.choice(verbs)) for _ in range(count)])
        commands = operation.commands()
        self.unanswered += [None] * (len(commands) - 1) + [operation]
        return commands

    def _draw_step(self, key_type: str, verb: str) -> Step:
        anchor = self._rng.choice(self._mix.anchors)
        number = next(self._numbers) if verb in WITH_NUMBER else 0
        if key_type == "counter":
            key = beside(anchor, key_type)
            return Step(verb, key, number, self._counters[key])
        if self._keys.get((key_type, anchor)) not in self._model:
            key = beside(anchor, f"{self._name}-{key_type}-{next(self._numbers)}")
            self._keys[key_type, anchor] = key
            self._model[key] = deque()
        return Step(verb, self._keys[key_type, anchor], number, None)

    def check(self, reply: Reply) -> None:
        """Takes the connection's next reply. Raises Violation if it is wrong."""
        operation = self.unanswered.popleft()
        if operation is None:
            return
        self._trail.append((operation, reply))
        if isinstance(reply, ErrorReply) and reply.kind in REFUSED:
            return
        for step, result in zip(operation.steps, operation.results(reply), strict=True):
            if isinstance(result, ErrorReply):
                self._require(result.kind == "UNKNOWN", step, result, "a value")
                self._model.pop(step.key, None)
            elif step.floor is not None:
                self._check_counter(step, int(result or 0))
            elif step.key in self._model:
                expected = apply(self._model[step.key], step)
                self._require(result == expected, step, result, repr(expected))

    def _check_counter(self, step: Step, value: int) -> None:
        lowest = max(step.floor, self._own_counters[step.key]) + step.number
        self._require(value >= lowest, step, value, f"at least {lowest}")
        self._own_counters[step.key] = value
        self._counters[step.key] = max(self._counters[step.key], value)

    def _require(self, holds: bool, step: Step, result: Reply, expected: str) -> None:
        if holds:
            return
        later = [(operation, "not read yet") for operation in self.unanswered if operation][:TRAIL]
        lines = [f"{form} {[step.words for step in steps]}: {reply}" for (form, steps), reply in [*self._trail, *later]]
        raise Violation("\n  ".join([f"order: {self._name} got {result!r} for {step.words}, not {expected}", *lines]))
