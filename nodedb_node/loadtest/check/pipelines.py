"""A connection's endless pipeline, whose every reply is predictable. Pure, so the simulator runs it too.

Only this connection uses its private keys, so a model gives their exact replies. Counters in the same slots are shared
with other connections, and must never fall. A refused operation must have no effect. After -UNKNOWN, the keys of that
operation are replaced.
"""

import itertools
from collections import Counter, deque
from collections.abc import Sequence
from typing import Any, NamedTuple

from nodedb_node.client import ErrorReply
from nodedb_node.loadtest.check.outcomes import Fault, Violation, Words, is_refusal, is_unknown
from nodedb_node.loadtest.check.rng import Rng

VERBS = {  # by type of key: its read, the write that every mix has, and further writes
    "string": ("GET", "INCRBY", "GETSET", "SET", "SETNX", "DEL"),
    "large": ("GET", "SETRANGE", "DEL"),
    "list": ("LLEN", "RPUSH", "LPOP"),
    "stream": ("XRANGE", "XADD", "DEL"),
    "counter": ("GET", "INCRBY"),
}
TYPES = (*VERBS, "string", "counter", "counter")  # repeated ones are drawn more often
WITH_NUMBER = frozenset({"INCRBY", "GETSET", "SET", "SETNX", "SETRANGE", "RPUSH", "XADD"})
FORMS = ("multi", "script", "undeclared", "mget", "mset", "blpop", "xread")  # beside "plain"
FIXED_VERBS = {
    "mget": [("string", "GET"), ("counter", "GET")],
    "mset": [("string", "SET")],
    "blpop": [("list", "LPOP")],
    "xread": [("stream", "XRANGE")],
}
PADDING_BYTES = 20_000  # at the start of a large value
SCRIPT = """
local replies, at = {}, 1
while at <= #ARGV do
    local last = at + ARGV[at]
    replies[#replies + 1] = redis.call(unpack(ARGV, at + 1, last))
    at = last + 1
end
return replies
"""
TRAIL = 200  # answered operations that are kept
SHOWN = 4  # operations that a violation shows on each side


class Mix(NamedTuple):
    """What connections send. Few kinds at a time find more, as each transaction or push makes a pipeline wait."""

    forms: list[str]
    verbs: list[tuple[str, str]]  # type of key, command
    anchors: list[str]  # the prefixes of the keys, each with a hash tag


def draw_mix(rng: Rng, anchors: Sequence[str]) -> Mix:
    forms = rng.sample(FORMS, rng.choice([0, 0, 1, 1, 2, 3])) + ["plain"] * rng.choice([0, 1, 4, 20])
    verbs = []
    needed_types = [FIXED_VERBS[form][0][0] for form in forms if form in FIXED_VERBS]
    for key_type in rng.sample(TYPES, rng.choice([1, 1, 2, 3])) + needed_types:
        read, *writes = VERBS[key_type]
        chosen = [read] * rng.choice([0, 1, 4, 12]) + [writes[0], *rng.choices(writes, k=rng.randint(0, 2))]
        verbs += [(key_type, verb) for verb in chosen]
    if all(form in FIXED_VERBS for form in forms):
        forms.append("plain")
    return Mix(forms, verbs, rng.sample(anchors, rng.randint(1, len(anchors))))


def counter_key(anchor: str) -> str:
    return f"{anchor}-counter"


class Step(NamedTuple):
    """A command on one key."""

    verb: str
    key: str
    number: int  # its argument, or 0
    floor: int | None  # for a shared counter: the highest value that any connection had seen when this was sent

    def __str__(self) -> str:
        return " ".join(map(str, self.words))

    @property
    def words(self) -> Words:
        match self.verb:
            case "SETRANGE":
                return self.verb, self.key, PADDING_BYTES, self.number
            case "XADD":
                return self.verb, self.key, "MAXLEN", 1, self.number, "field", "value"
            case "XRANGE":
                return self.verb, self.key, "-", "+"
        return (self.verb, self.key, self.number) if self.number else (self.verb, self.key)


class Operation(NamedTuple):
    """A command, script or transaction."""

    form: str
    steps: list[Step]

    def __str__(self) -> str:
        return str(self.steps[0]) if self.form == "plain" else f"{self.form}({', '.join(map(str, self.steps))})"

    def uses(self, key: str) -> bool:
        return any(step.key == key for step in self.steps)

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
            case "blpop":
                return [("BLPOP", *keys, "0.002")]
            case "xread":
                streams = dict.fromkeys(keys, 0)
                return [("XREAD", "BLOCK", 1, "STREAMS", *streams, *streams.values())]
        declared = keys if self.form == "script" else keys[:1]
        arguments = [word for step in self.steps for word in (len(step.words), *step.words)]
        return [("EVAL", SCRIPT, len(declared), *declared, *arguments)]

    def results(self, reply: Any) -> list[Any]:
        """Divides the last command's reply among the steps that ran."""
        if self.form in ("plain", "mset") or isinstance(reply, ErrorReply):
            return [reply] * len(self.steps)
        keys = [step.key.encode() for step in self.steps]
        if self.form == "blpop":
            return [None] * keys.index(reply[0]) + [reply[1]] if reply else [None] * len(keys)
        if self.form == "xread":
            return [dict(reply or ()).get(key, []) for key in keys]
        return list(reply)


def apply(values: deque[bytes], step: Step) -> Any:
    """Runs the step on the model of its key, and returns its reply. Only a list has more than one value."""
    old = values[0] if values else None
    match step.verb:
        case "GET":
            return old
        case "LLEN":
            return len(values)
        case "XRANGE":
            return [[entry_id, [b"field", b"value"]] for entry_id in values]
        case "RPUSH":
            values.append(b"%d" % step.number)
            return len(values)
        case "LPOP":
            return values.popleft() if values else None
    new, reply = _replace_value(old, step)
    values.clear()
    if new is not None:
        values.append(new)
    return reply


def _replace_value(old: bytes | None, step: Step) -> tuple[bytes | None, Any]:
    """Returns the key's new value and the reply."""
    digits = b"%d" % step.number
    match step.verb:
        case "DEL":
            return None, int(old is not None)
        case "INCRBY":
            total = int(old or 0) + step.number
            return b"%d" % total, total
        case "SETNX":
            return old or digits, int(old is None)
        case "SETRANGE":  # the numbers only grow, so each covers the one before
            return bytes(PADDING_BYTES) + digits, PADDING_BYTES + len(digits)
        case "XADD":
            return digits + b"-0", digits + b"-0"
    return digits, old if step.verb == "GETSET" else b"OK"


class Pipeline:
    """Draws the operations of one connection, and checks their replies."""

    def __init__(self, name: str, rng: Rng, mix: Mix, counters: Counter[str]) -> None:
        """name: unique among all connections. counters: the highest values that any of them has seen."""
        self._name = name
        self._rng = rng
        self._mix = mix
        self._counters = counters
        self._own_counters = Counter[str]()
        self._numbers = itertools.count(1)
        self._keys: dict[tuple[str, str], str] = {}  # by type and anchor
        self._model: dict[str, deque[bytes]] = {}
        self._trail: deque[tuple[Operation, Any]] = deque(maxlen=TRAIL)
        self.private_keys: list[str] = []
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
            key = counter_key(anchor)
            return Step(verb, key, number, self._counters[key])
        if self._keys.get((key_type, anchor)) not in self._model:
            key = f"{anchor}-{self._name}-{key_type}-{next(self._numbers)}"
            self.private_keys.append(key)
            self._keys[key_type, anchor] = key
            self._model[key] = deque()
        return Step(verb, self._keys[key_type, anchor], number, None)

    def check(self, reply: Any) -> None:
        """Takes the connection's next reply. Raises Violation if it is wrong."""
        operation = self.unanswered.popleft()
        if operation is None:
            return
        self._trail.append((operation, reply))
        if is_refusal(reply):
            return
        for step, result in zip(operation.steps, operation.results(reply), strict=operation.form != "blpop"):
            if is_unknown(result):
                self._model.pop(step.key, None)
            elif step.floor is not None:
                self._check_counter(step, step.floor, int(result or 0))
            elif step.key in self._model and result != (expected := apply(self._model[step.key], step)):
                raise self._violation(Fault.REORDERED, step, result, _format_reply(expected))

    def _check_counter(self, step: Step, floor: int, value: int) -> None:
        if value < floor + step.number:
            self._counters[step.key] = 0  # or every later connection would report the same loss
            raise self._violation(Fault.LOST, step, value, f"at least {floor + step.number}")
        if value < (lowest := self._own_counters[step.key] + step.number):
            raise self._violation(Fault.REORDERED, step, value, f"at least {lowest}")
        self._own_counters[step.key] = value
        self._counters[step.key] = max(self._counters[step.key], value)

    def _violation(self, fault: Fault, step: Step, result: Any, expected: str) -> Violation:
        """Describes the step, and the connection's operations on its key before and after it."""
        earlier = [
            f"{operation} -> {_format_reply(reply)}" for operation, reply in self._trail if operation.uses(step.key)
        ]
        later = [f"{operation} (sent)" for operation in self.unanswered if operation and operation.uses(step.key)]
        summary = f"{step} gave {_format_reply(result)} instead of {expected}"
        return Violation(fault, "\n    ".join([summary, *earlier[-SHOWN:], *later[:SHOWN]]))


def _format_reply(reply: Any) -> str:
    if isinstance(reply, list):
        return f"[{', '.join(map(_format_reply, reply))}]"
    if isinstance(reply, bytes):
        return reply.lstrip(b"\0").decode(errors="replace")
    return "nil" if reply is None else str(reply)
