"""Clients that run transactions on keys of all groups, and the check that they are strictly serializable.

Some move money between accounts in several ways, and read all accounts at once. Others use lists and registers
(tests/sim/programs.py). Invariants, under any fault: each read of all accounts finds the same sum, and one serial order
explains all replies for each set of lists and registers, including transactions with unknown outcomes. A set is
replaced before its history is too long to check.
"""

from __future__ import annotations

import itertools
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

from tests.sim import transactions
from tests.sim.linearizability import Operation
from tests.sim.programs import REFUSED, Keys, Programs, Shares, beside, names, texts
from tests.sim.world import Violation
from tools.drilling.histories import RECONNECT_S, REPLY_S_MAX, call_with_retries, now_us
from tools.drilling.threads import ClientThreads
from tools.support.wire import Connection, ErrorReply, Reply

OPENING = 1000
ANSWER_S_MAX = 60.0
THINK_S_MAX, HOT_THINK_S_MAX = 0.05, 0.002
HISTORY = 400  # the transactions after which a set of keys is replaced
ACCOUNTS, LISTS, REGISTERS = 12, 5, 3
SHARES = Shares(scripts=0.25, renewals=0.1, moves=0.1, pipelines=0.15)
STARVED_S = 2.5  # an error that takes longer than this means that a deadline has passed
RUSHING, RUSH_S = 8, 5.0  # the starvation check's competing clients, and its duration, which exceeds the deadline

MOVE = """
local left = redis.call('get', KEYS[1]) - ARGV[1]
redis.call('set', KEYS[1], left)
return {left, redis.call('incrby', KEYS[2], ARGV[1])}
"""
# Passes an amount along accounts, each of which is chosen by the balance of the one before.
PASS_ON = """
local from, amount = KEYS[1], ARGV[1]
for hop = 1, 5 do
    local left = redis.call('get', from) - amount
    redis.call('set', from, left)
    from = ARGV[2 + (left + hop) % (#ARGV - 1)]
    redis.call('set', from, redis.call('get', from) + amount)
end
"""
SUM = "local out = {} for i, key in ipairs(KEYS) do out[i] = redis.call('get', key) end return out"
# Declares no key, and fails on a wrong sum. An error that comes from an inconsistent view must not reach the client.
AUDIT = """
local out, total = {}, 0
for i = 2, #ARGV do
    out[i - 1] = redis.call('get', ARGV[i])
    total = total + out[i - 1]
end
assert(total == tonumber(ARGV[1]), 'a wrong sum: ' .. total)
return out
"""

Words = tuple[bytes | str | int, ...]


class KeySetHistory(NamedTuple):
    """A set of keys and the history of the transactions on them."""

    keys: Keys
    history: list[Operation]


class Transfers(ClientThreads):
    """The clients that run transactions."""

    def __init__(self, ports: Sequence[int], groups: int, count: int, seed: int, hot: bool = False) -> None:
        """`count` clients move money, and as many use lists. With `hot`, they hardly pause and share a few accounts,
        whose vShards also hold the lists."""
        self.done: Counter[str] = Counter()  # the number of transactions with each outcome
        self.shares = SHARES  # may be changed before `start`
        self.accounts = names("account", LISTS if hot else ACCOUNTS, groups)
        self._hot, self._think_s_max = hot, HOT_THINK_S_MAX if hot else THINK_S_MAX
        self._ports, self._groups, self._seed = ports, groups, seed
        self._marks = itertools.count(1)
        self._key_sets = [self._new_key_set(0)]
        self._moved = set[bytes]()
        self._turning = threading.Lock()
        work = [(self._transfer_money, i) for i in range(count)] + [
            (self._run_random_transaction, count + i) for i in range(count)
        ]
        super().__init__(partial(self._run_client, *row) for row in work)

    def start(self) -> None:
        """Creates all accounts with one MSET, and starts the clients."""
        words = [word for account in self.accounts for word in (account, OPENING)]
        if isinstance(call_with_retries(self._ports, ("MSET", *words), ANSWER_S_MAX), ErrorReply):
            self.strange.append("no account could be opened")
            return
        super().start()

    def check_starvation(self) -> None:
        """Checks that nobody starves. Call when the faults are over and the clients have stopped. Clients compete for
        two keys without pauses, each in one way, and none may wait until its deadline."""
        hot, far = names("rush", 2, self._groups)
        near = f"{{{hot}}}near"
        ways: list[list[Words]] = [
            [("MULTI",), ("INCR", hot), ("EXEC",)],
            [("EVAL", "return redis.call('incr', KEYS[1])", 1, near)],
            [("INCR", near)],
            [("MGET", hot, far)],
            [("WATCH", f"{near}-watched"), ("MULTI",), ("INCR", f"{near}-watched"), ("EXEC",)],
        ]
        ways += [[("MULTI",), ("INCR", hot), ("INCR", far), ("EXEC",)]] * RUSHING
        if isinstance(call_with_retries(self._ports, ("MSET", hot, 0, far, 0), ANSWER_S_MAX), ErrorReply):
            self.strange.append(f"{hot} and {far} cannot be written after the faults")
            return
        with ThreadPoolExecutor(len(ways)) as pool:
            repeat = partial(self._repeat_until_starved, time.monotonic() + RUSH_S)
            self.strange += filter(None, pool.map(repeat, itertools.cycle(self._ports), ways))

    def _repeat_until_starved(self, end_s: float, port: int, commands: list[Words]) -> str:
        """Returns a finding if a request waits until its deadline, or else an empty string."""
        with Connection(port, REPLY_S_MAX) as link:
            while (began_s := time.monotonic()) < end_s:
                reply = link.pipeline(commands)[-1]
                if isinstance(reply, ErrorReply) and time.monotonic() - began_s > STARVED_S:
                    return f"starvation: without any fault, {commands} got {reply}"
        return ""

    def judge(self) -> int:
        """Checks the histories for strict serializability, and returns how many were too complex to decide. All nodes
        must be serving, and the clients stopped."""
        undecided = 0
        for keys, history in self._key_sets:
            values = call_with_retries(self._ports, ("MGET", *keys.all), ANSWER_S_MAX)
            if isinstance(values, ErrorReply):
                self.strange.append(f"{' '.join(keys.all)} cannot be read at the end")
                continue
            verdict = transactions.judge(history, dict(zip(keys.all, texts(values), strict=True)), keys.lists)
            undecided += verdict.undecided
            if not verdict.ok and not verdict.undecided:
                self.strange.append(format_violation(verdict.linearized, verdict.stuck_at))
        return undecided

    def watch_mirror(self, port: int) -> None:
        """Adds a client that checks the sum of all accounts at a mirror. Call before `start`."""
        self._threads.append(threading.Thread(target=self._read_mirror, args=(port,), daemon=True))

    def _read_mirror(self, port: int) -> None:
        while not self._stopping.wait(THINK_S_MAX):
            balances = call_with_retries([port], ("MGET", *self.accounts), 0)
            if isinstance(balances, list) and any(balances):
                self.done["sum at the mirror"] += 1
                self._check_sum("the mirror", balances)

    # ---- keys ----

    def _new_key_set(self, number: int) -> KeySetHistory:
        lists, registers = (names(f"{kind}-{number}", count, self._groups) for kind, count in KINDS)
        if self._hot:
            lists = list(map(beside, self.accounts, lists))
        keys = Keys(lists, registers)
        return KeySetHistory(keys.crowded() if self._hot or number % 2 else keys, [])

    def _current_key_set(self) -> KeySetHistory:
        with self._turning:
            if len(self._key_sets[-1].history) >= HISTORY:
                self._key_sets.append(self._new_key_set(len(self._key_sets)))
            return self._key_sets[-1]

    def _next_unique_value(self) -> str:
        return transactions.mark_of(next(self._marks))

    # ---- clients ----

    def _run_client(self, work: Callable[[Connection, Programs], None], number: int) -> None:
        """Repeats `work` until the drill stops, and reconnects to a random node after each failure."""
        rng = random.Random(self._seed * 1000 + number)
        programs = Programs(number, rng, self.shares, now_us, self._next_unique_value, self._moved)
        while not self._stopping.is_set():
            try:
                with Connection(rng.choice(self._ports), REPLY_S_MAX) as link:
                    while not self._stopping.is_set():
                        work(link, programs)
                        self._stopping.wait(rng.uniform(0, self._think_s_max))
            except OSError:
                self._stopping.wait(RECONNECT_S)
            except (Violation, TypeError, ValueError) as error:  # a reply of an impossible type or value
                self.strange.append(f"{type(error).__name__}: {error}")

    def _run_random_transaction(self, link: Connection, programs: Programs) -> None:
        """Runs one random transaction on lists and registers."""
        program = programs.draw(*self._current_key_set())
        try:
            commands = next(program)
            while True:
                try:
                    replies = link.pipeline(commands)
                except OSError as error:
                    program.throw(ConnectionResetError(str(error)))
                commands = program.send(replies)
        except StopIteration as end:
            self.done[end.value] += 1
            if end.value in ("unknown", "nowhere"):  # late replies could be taken for those of later commands
                raise ConnectionResetError from end

    # ---- money ----

    def _transfer_money(self, link: Connection, programs: Programs) -> None:
        """Transfers money between two accounts, and then checks the sum of all."""
        rng = programs.rng
        source, target = rng.sample(self.accounts, 2)
        amount = rng.randint(1, 99)
        way = rng.choice((self._transfer_by_exec, self._transfer_by_watch, self._transfer_by_script, self._pass_on))
        reply = way(link, source, target, amount)
        if isinstance(reply, ErrorReply) and reply.kind not in REFUSED | {"UNKNOWN"}:
            self.strange.append(f"{way.__name__[1:]}: {reply}")
        self._read_all_accounts(link, rng)

    def _transfer_by_exec(self, link: Connection, source: str, target: str, amount: int) -> Reply:
        return link.pipeline([("MULTI",), ("DECRBY", source, amount), ("INCRBY", target, amount), ("EXEC",)])[-1]

    def _transfer_by_watch(self, link: Connection, source: str, target: str, amount: int) -> Reply:
        """Transfers money by reading both balances under WATCH, and writing them with one MSET."""
        watched, balances = link.pipeline([("WATCH", source, target), ("MGET", source, target)])
        if isinstance(watched, ErrorReply) or not isinstance(balances, list):
            return watched if isinstance(watched, ErrorReply) else balances
        here, there = (int(text) for text in texts(balances))
        return link.pipeline([("MULTI",), ("MSET", source, here - amount, target, there + amount), ("EXEC",)])[-1]

    def _transfer_by_script(self, link: Connection, source: str, target: str, amount: int) -> Reply:
        return link.call("EVAL", MOVE, 2, source, target, amount)

    def _pass_on(self, link: Connection, source: str, target: str, amount: int) -> Reply:
        """Runs a script whose keys depend on balances that other clients change, half of the time under WATCH."""
        call = ("EVAL", PASS_ON, 1, source, amount, *self.accounts)
        reply = link.pipeline([call] if amount % 2 else [("WATCH", target), ("MULTI",), call, ("EXEC",)])[-1]
        return reply[0] if isinstance(reply, list) else reply

    def _read_all_accounts(self, link: Connection, rng: random.Random) -> None:
        ways: list[list[Words]] = [
            [("MGET", *self.accounts)],
            [("MULTI",), *(("GET", account) for account in self.accounts), ("EXEC",)],
            [("EVAL", SUM, len(self.accounts), *self.accounts)],
            [("EVAL", AUDIT, 0, len(self.accounts) * OPENING, *self.accounts)],
        ]
        way = rng.choice(ways)
        balances = link.pipeline(way)[-1]
        if isinstance(balances, ErrorReply) and "user_script" in str(balances):
            self.strange.append(f"a script that reads all accounts: {balances}")
        if not isinstance(balances, list):
            return  # refused, or a watched key of the transaction before has changed
        self.done["sum"] += 1
        self._check_sum(str(way[0][0]), balances)

    def _check_sum(self, reader: str, balances: list[Reply]) -> None:
        total = sum(int(text or 0) for text in texts(balances))
        if total != len(self.accounts) * OPENING:
            wanted = len(self.accounts) * OPENING
            self.strange.append(f"{reader}: all accounts together have {total}, not {wanted}: {balances}")


KINDS = (("list", LISTS), ("register", REGISTERS))


def format_violation(order: Sequence[Operation], stuck: Sequence[Operation]) -> str:
    """Formats a violation: the end of the longest valid order, and the operations that cannot follow it."""
    lines = ["no order explains what clients saw of transactions; after", *(f"  {op}" for op in order[-6:])]
    return "\n".join([*lines, "none of these fits:", *(f"  {op}" for op in stuck)])
