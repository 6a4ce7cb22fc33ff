"""What a client does that runs transactions on keys of all groups: single commands, MGET and MSET, MULTI and EXEC with
and without WATCH, scripts, some of which find keys that they do not name, and pipelines that mix these. Four more
programs have keys of their own, and check their replies themselves: two give keys one lifetime, one moves an element
out of a queue, and one passes jobs between clients.

A program gives commands to be sent at once, and is sent their replies, or thrown ConnectionResetError; it returns what
became of it. So the same ones work in the simulator and on real nodes. Invariant: the history holds every transaction
that may have taken effect, with the real times of call and answer. One that was refused has none, and its mark must
never be seen.
"""

import random
from collections.abc import Callable, Generator, Sequence
from typing import Any, NamedTuple

from nodedb_node.errors import NOT_APPLIED
from nodedb_node.partition import group_of_vshard
from nodedb_node.routing.table import vshard_of_slot
from tests.sim import transactions
from tests.sim.linearizability import Operation
from tests.sim.world import Violation
from tools.support.wire import ErrorReply, Reply, slot

REFUSED = frozenset({*NOT_APPLIED, "NOSPACE", "EXECABORT"})
LIFETIME_MS_MAX = 30  # about as long as a transaction takes
LONG_LIFETIME_MS = 600_000
SCRIPT = """
local out = {}
for i, key in ipairs(KEYS) do
    out[2 * i - 1] = redis.call('get', key) or ''
    out[2 * i] = redis.call('append', key, ARGV[1])
end
return out
"""
FOLLOW = f"""
local value = redis.call('get', KEYS[1]) or ''
return {{value, redis.call('append', ARGV[2 + math.floor(#value / {transactions.MARK}) % (#ARGV - 1)], ARGV[1])}}
"""

Words = tuple[bytes | str | int, ...]
Program = Generator[list[Words], list[Reply], str]


def names(kind: str, count: int, groups: int) -> list[str]:
    """Keys of different vShards, one group after the other."""
    found: list[str] = []
    number = 0
    while len(found) < count:
        name = f"{kind}-{number}"
        if group_of_vshard(vshard_of_slot(slot(name.encode())), groups) == len(found) % groups:
            found.append(name)
        number += 1
    return found


def beside(key: str, name: str) -> str:
    """Another key in the vShard of this one."""
    return f"{key}-{name}" if "{" in key else f"{{{key}}}{name}"


class Keys(NamedTuple):
    """The keys of one history."""

    lists: list[str]
    registers: list[str]

    @property
    def all(self) -> list[str]:
        return [*self.lists, *self.registers]

    def crowded(self) -> Keys:
        """As many keys in fewer vShards: the last list and all registers are beside one of the other lists."""
        registers = [beside(key, "register") for key in self.lists[: len(self.registers)]]
        return Keys([*self.lists[:-1], beside(self.lists[0], "list")], registers)


class Shares(NamedTuple):
    """How often the optional programs are drawn, beside others whose shares total 0.8."""

    scripts: float
    renewals: float
    moves: float
    pipelines: float
    jobs: float = 0.0  # only under strict order
    watches: float = 0.0  # beyond their usual share


class Jobs:
    """What all clients know of their jobs. As in Redis, a pipeline goes on after a full disk has refused a write."""

    def __init__(self) -> None:
        self.sent_us: dict[bytes, int] = {}  # those whose SET has no reply, or was refused for that reason
        self.disk_full_until_us = -1

    def may_lack_data(self, job: bytes) -> bool:
        return job in self.sent_us and self.sent_us[job] <= self.disk_full_until_us


class Programs:
    """The transactions of one client."""

    def __init__(
        self,
        client: int,
        rng: random.Random,
        shares: Shares,
        now_us: Callable[[], int],
        mark: Callable[[], str],
        moved: set[bytes],
        jobs: Jobs | None = None,
    ) -> None:
        """mark: gives another one each time. moved: the elements that any client has got from a queue."""
        self.client, self.rng, self.shares, self._now_us, self._mark = client, rng, shares, now_us, mark
        self._moved, self._jobs = moved, jobs or Jobs()
        self._leases: list[list[str]] = []  # sets of keys whose expiry times have yet to be compared
        self.keys, self.history = Keys([], []), list[Operation]()

    def draw(self, keys: Keys, history: list[Operation]) -> Program:
        """The next one, on these keys."""
        self.keys, self.history = keys, history
        scripts, renewals, moves, pipelines, jobs, watches = self.shares
        shares = {
            self._read: 0.2,
            self._single: 0.1,
            self._mset: 0.15,
            self._exec: 0.17,
            self._copy: 0.05,
            self._watch: 0.13 + watches,
            self._script: scripts * 0.6,
            self._follow: scripts * 0.4,
            self._renew: renewals / 2,
            self._expire: renewals / 2,
            self._move: moves,
            self._pipeline: pipelines,
            self._job: jobs,
        }
        return self.rng.choices(list(shares), list(shares.values()))[0]()

    def _keys(self, keys: Sequence[str], most: int) -> list[str]:
        return list(self.rng.sample(keys, self.rng.randint(1, min(most, len(keys)))))

    def _one(self, request: Sequence[Any], commands: list[Words], answers: Any) -> Any:
        """One pipeline: the transaction's commands, whose last reply is all of its answer."""
        called = self._now_us()
        how, last = yield from outcome(commands)
        self._record(called, request, how, answers(last) if how == "done" else ())
        return how

    def _record(self, called_us: int, request: Sequence[Any], how: str, answer: Sequence[Any]) -> None:
        operation = Operation(self.client, called_us, None, tuple(request))
        if how == "unknown":
            self.history.append(operation)
        elif how == "done":
            self.history.append(operation._replace(return_us=self._now_us(), answer=tuple(answer)))

    def _read(self) -> Program:
        keys = self._keys(self.keys.all, 4)
        request = [("get", key) for key in keys]
        if self.rng.random() < 0.6:
            return (yield from self._one(request, [("MGET", *keys)], texts))
        commands = [("MULTI",), *(("GET", key) for key in keys), ("EXEC",)]
        return (yield from self._one(request, commands, texts))

    def _single(self) -> Program:
        key, mark = self.rng.choice(self.keys.lists), self._mark()
        return (yield from self._one([("append", key, mark)], [("APPEND", key, mark)], lambda reply: [reply]))

    def _mset(self) -> Program:
        keys, mark = self._keys(self.keys.registers, 3), self._mark()
        words = [word for key in keys for word in (key, mark)]
        return (
            yield from self._one([("set", key, mark) for key in keys], [("MSET", *words)], lambda _: ["OK"] * len(keys))
        )

    def _writes(self, mark: str) -> tuple[list[Any], list[Words]]:
        """Some steps of a transaction, and their commands."""
        steps: list[Any] = [("append", key, mark) for key in self._keys(self.keys.lists, 2)]
        steps += [("get", key) for key in self._keys(self.keys.lists, 1)]
        steps += [("set", key, mark) for key in self._keys(self.keys.registers, 2) if self.rng.random() < 0.5]
        return steps, [(verb.upper(), *rest) for verb, *rest in steps]

    def _exec(self) -> Program:
        steps, commands = self._writes(self._mark())
        return (yield from self._one(steps, [("MULTI",), *commands, ("EXEC",)], texts))

    def _copy(self) -> Program:
        """A command that needs two vShards at once."""
        key, target, mark = self.rng.choice(self.keys.lists), self.rng.choice(self.keys.registers), self._mark()
        commands: list[Words] = [("MULTI",), ("APPEND", key, mark), ("COPY", key, target, "REPLACE"), ("EXEC",)]
        return (yield from self._one([("append", key, mark), ("copy", key, target)], commands, texts))

    def _appending(self, key: str, mark: str) -> tuple[list[Any], list[Words]]:
        """The steps and commands of a command, transaction or script that appends to this key, and maybe another."""
        keys, way = list(dict.fromkeys((key, self.rng.choice(self.keys.lists)))), self.rng.random()
        if way < 0.3:
            return [("append", key, mark)], [("APPEND", key, mark)]
        if way < 0.6:
            appends: list[Words] = [("APPEND", one, mark) for one in keys]
            return [("append", one, mark) for one in keys], [("MULTI",), *appends, ("EXEC",)]
        steps = [step for one in keys for step in (("get", one), ("append", one, mark))]
        return steps, [("EVAL", SCRIPT, len(keys), *keys, mark)]

    def _pipeline(self) -> Program:
        """Several operations share a connection without waiting for each other. They must run in order."""
        key, marks = self.rng.choice(self.keys.lists), [self._mark() for _ in range(self.rng.randint(1, 4))]
        operations = [*(self._appending(key, mark) for mark in marks), ([("get", key)], [("GET", key)])]
        called, sent = self._now_us(), [command for _, commands in operations for command in commands]
        try:
            replies = yield sent
        except ConnectionResetError:
            replies = [ErrorReply("UNKNOWN the connection ended")] * len(sent)
        at, outcomes = -1, set[str]()
        for request, commands in operations:
            at += len(commands)
            outcomes.add(how := classified(commands, last := replies[at]))
            self._record(called, request, how, texts(last if isinstance(last, list) else [last]))
        if outcomes != {"done"}:
            return "unknown" if "unknown" in outcomes else "refused"
        (value,) = texts(replies[-1:])
        found = (value[start : start + transactions.MARK] for start in range(0, len(value), transactions.MARK))
        if [mark for mark in found if mark in marks] != marks:
            raise Violation(f"pipeline order: {sent} read {value[-120:]}")
        return "done"

    def _job(self) -> Program:
        """A pipeline stores a job's data and then pushes the job. Whoever sees the job must find its data."""
        queue = beside(self.keys.lists[0], "jobs")
        if self.rng.random() < 0.3:
            job = beside(self.rng.choice(self.keys.lists[1:]), f"job-{self._mark()}")
            self._jobs.sent_us[job.encode()] = self._now_us()
            try:
                stored, pushed = yield (commands := [("SET", job, "data"), ("LPUSH", queue, job)])
            except ConnectionResetError:
                return "unknown"
            if not isinstance(stored, ErrorReply) or stored.kind != "NOSPACE":
                del self._jobs.sent_us[job.encode()]
            return classified(commands, pushed)
        how, newest = yield from outcome([("LINDEX", queue, 0)])
        if how == "done" and newest is not None:
            how, found = yield from outcome([("EXISTS", newest)])
            if how == "done" and not found and not self._jobs.may_lack_data(newest):
                raise Violation(f"pipeline order: {newest} was pushed before its data was stored")
        return how

    def _watch(self) -> Program:
        """What was read under WATCH is still there when the writes are done."""
        keys = self._keys(self.keys.all, 2)
        try:
            replies = yield [("WATCH", *keys), *(("GET", key) for key in keys)]
        except ConnectionResetError:
            return "nowhere"
        if any(isinstance(reply, ErrorReply) for reply in replies):
            return "refused"
        steps, commands = self._writes(self._mark())
        if self.rng.random() < 0.5:  # with one write, the transaction may stay within a group
            steps, commands = steps[:1], commands[:1]
        known = [("is", key, value) for key, value in zip(keys, texts(replies[1:]), strict=True)]
        commands = [("MULTI",), *commands, ("EXEC",)]
        return (yield from self._one([*known, *steps], commands, lambda reply: [None] * len(known) + texts(reply)))

    def _script(self) -> Program:
        keys, mark = self._keys(self.keys.lists, 3), self._mark()
        request = [step for key in keys for step in (("get", key), ("append", key, mark))]
        return (yield from self._one(request, [("EVAL", SCRIPT, len(keys), *keys, mark)], texts))

    def _follow(self) -> Program:
        """A script that finds a key of which nobody was told."""
        key, mark, keys = self.rng.choice(self.keys.lists), self._mark(), tuple(self.keys.lists)
        request = [("follow", key, keys, mark)]
        commands: list[Words] = [("EVAL", FOLLOW, 1, key, mark, *keys)]
        return (yield from self._one(request, commands, lambda reply: [tuple(texts(reply))]))

    def _renew(self) -> Program:
        """A transaction has one time: keys that it gives the same lifetime expire together for the next one."""
        mark, lifetime_ms = self._mark(), self.rng.randint(1, LIFETIME_MS_MAX)
        keys = [beside(key, f"session-{mark}") for key in self.rng.sample(self.keys.lists, 3)]
        create: list[Words] = [("SET", key, 1, "PX", lifetime_ms) for key in keys]
        for commands in ([*create, *(("PEXPIRETIME", key) for key in keys)], [("PEXPIRE", key, 1) for key in keys]):
            how, replies = yield from outcome([("MULTI",), *commands, ("EXEC",)])
            if how != "done":
                return how
            if len(set(replies[-len(keys) :])) > 1:
                raise Violation(f"one time: {commands}: {replies}")
        return "done"

    def _expire(self) -> Program:
        """A transaction also has one time if its outcome is unknown, so that another coordinator may complete it."""
        mark = self._mark()
        keys = [beside(key, f"lease-{mark}") for key in self.rng.sample(self.keys.lists, 3)]
        create: list[Words] = [("SET", key, 1, "PX", LONG_LIFETIME_MS) for key in keys]
        self._leases.append(keys)
        how, _ = yield from outcome([("MULTI",), *create, ("EXEC",)])
        while how == "done" and self._leases:
            how, times = yield from outcome([("MULTI",), *(("PEXPIRETIME", key) for key in self._leases[0]), ("EXEC",)])
            if how == "done" and len(set(times)) > 1:
                raise Violation(f"one time: {self._leases[0]} expire at {times}")
            if how == "done":
                del self._leases[0]
        return how

    def _move(self) -> Program:
        """Every client pushes before it takes, so a move always gets an element, and one that nobody else got."""
        mark = self._mark()
        queue, own = beside(self.keys.lists[0], "queue"), beside(self.rng.choice(self.keys.lists[1:]), f"taken-{mark}")
        how, _ = yield from outcome([("RPUSH", queue, mark)])
        if how == "done":
            how, element = yield from outcome([("LMOVE", queue, own, "LEFT", "RIGHT")])
        if how != "done":
            return how
        if element is None or element in self._moved:
            raise Violation(f"moves: {queue} gave {element}" + " twice" * (element is not None))
        self._moved.add(element)
        how, arrived = yield from outcome([("RPOP", own)])
        if how == "done" and arrived != element:
            raise Violation(f"moves: {own} has {arrived}, not {element}")
        return how


def outcome(commands: list[Words]) -> Generator[list[Words], list[Reply], tuple[str, Any]]:
    """Sends one pipeline. Returns what became of it, and its last reply."""
    try:
        last = (yield commands)[-1]
    except ConnectionResetError:
        return "unknown", None
    return classified(commands, last), last


def classified(commands: list[Words], last: Reply) -> str:
    """What became of a command or transaction with this last reply."""
    if not isinstance(last, ErrorReply):
        return "changed" if last is None and len(commands) > 1 else "done"
    if last.kind != "UNKNOWN" and last.kind not in REFUSED:
        raise Violation(f"answer: {commands}: {last}")
    return "unknown" if last.kind == "UNKNOWN" else "refused"


def texts(reply: Any) -> list[Any]:
    """The items of an array, as transactions.py has them."""
    return ["" if item is None else item.decode() if isinstance(item, bytes) else item for item in reply]
