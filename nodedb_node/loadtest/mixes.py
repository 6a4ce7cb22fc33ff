"""Mixes: which commands are sent how often, which keys they take, and what must be there first. Pure.

Invariant: every key of a mix begins with the test's own prefix and a letter for the type of its value, so that commands
of several types never meet on one key, and all of them can be removed.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from nodedb_node.native.load import DATA, INT, KEY, OPS_MAX, TEXT, RequestPart, WeightedCommand

KEY_DIGITS = 12
OVERHEAD_BYTES = 64  # roughly what a key or an element takes besides its value
END = RequestPart(TEXT, b"\r\n")
MARKS = re.compile(r"__(?:key|data|int|rand_int)__")


class MixError(ValueError):
    """A mix or command that cannot be sent; the text says why."""


class CommandTemplate(Struct, frozen=True):
    """A command as text: `family` is the letter of its keys' type."""

    text: str
    family: str = "s"
    reads: bool = False
    inserts: bool = False


class WorkloadMix(Struct, frozen=True):
    """A workload, as weights by the names in COMMANDS. `keys` and `data` are defaults; `each`: initial elements per
    key."""

    shares: Mapping[str, int]
    order: str = "uniform"
    keys: int = 100_000
    data: str = "3"
    each: int = 1
    about: str = ""


COMMANDS = {
    "get": CommandTemplate("GET __key__", reads=True),
    "set": CommandTemplate("SET __key__ __data__"),
    "insert": CommandTemplate("SET __key__ __data__", inserts=True),
    "swap": CommandTemplate("SET __key__ __data__ GET"),
    "setex": CommandTemplate("SET __key__ __data__ EX 1800"),
    "expire": CommandTemplate("EXPIRE __key__ 1800"),
    "append": CommandTemplate("APPEND __key__ __data__"),
    "del": CommandTemplate("DEL __key__"),
    "exists": CommandTemplate("EXISTS __key__"),
    "incr": CommandTemplate("INCR __key__", "n"),
    "hset": CommandTemplate("HSET __key__ field:__int__ __data__", "h"),
    "hget": CommandTemplate("HGET __key__ field:__int__", "h", reads=True),
    "sadd": CommandTemplate("SADD __key__ member:__int__", "u"),
    "zadd": CommandTemplate("ZADD __key__ __int__ member:__int__", "z"),
    "zincrby": CommandTemplate("ZINCRBY __key__ 1 member:__int__", "z"),
    "top": CommandTemplate("ZREVRANGE __key__ 0 9 WITHSCORES", "z"),
    "rank": CommandTemplate("ZREVRANK __key__ member:__int__", "z", reads=True),
    "scan": CommandTemplate("ZRANGEBYSCORE __key__ __int__ +inf LIMIT 0 50", "z"),
    "lpush": CommandTemplate("LPUSH __key__ __data__", "l"),
    "rpop": CommandTemplate("RPOP __key__", "l", reads=True),
    "ping": CommandTemplate("PING"),
}
VERIFIABLE = frozenset({"get", "set", "exists", "ping"})
FILLS = {"s": "set", "h": "hset", "z": "zadd", "l": "lpush"}
"""The command that fills the keys of each family, where reads would find nothing."""

YCSB = "1000"
MIXES = {
    "cache": WorkloadMix({"get": 90, "set": 10}, "zipf", data="64-1024", about="mostly reads, few keys often"),
    "write-heavy": WorkloadMix({"get": 20, "set": 80}, data="256", about="mostly writes"),
    "session": WorkloadMix({"get": 75, "setex": 15, "expire": 10}, "zipf", data="200-2000", about="values that expire"),
    "leaderboard": WorkloadMix({"zincrby": 60, "top": 25, "rank": 15}, keys=1000, each=100, about="sorted sets"),
    "queue": WorkloadMix(
        {"lpush": 50, "rpop": 50}, keys=100, each=100, data="100", about="lists, written at one end, read at the other"
    ),
    "ycsb-a": WorkloadMix({"get": 50, "set": 50}, "zipf", data=YCSB, about="half reads, half updates"),
    "ycsb-b": WorkloadMix({"get": 95, "set": 5}, "zipf", data=YCSB, about="mostly reads"),
    "ycsb-c": WorkloadMix({"get": 100}, "zipf", data=YCSB, about="only reads"),
    "ycsb-d": WorkloadMix({"get": 95, "insert": 5}, "latest", data=YCSB, about="reads of what was inserted last"),
    "ycsb-e": WorkloadMix(
        {"scan": 95, "zadd": 5}, "zipf", keys=1000, each=100, data=YCSB, about="short scans, of sorted sets"
    ),
    "ycsb-f": WorkloadMix({"get": 50, "swap": 50}, "zipf", data=YCSB, about="reads, and reads that write"),
}


def parse_mix(text: str) -> WorkloadMix:
    """Parses a mix's name (for YCSB, the letter is enough), or weights such as get=90,set=10."""
    name = f"ycsb-{text.lower()}" if re.fullmatch("[a-fA-F]", text) else text.lower()
    if name in MIXES:
        return MIXES[name]
    shares = {}
    for part in name.split(","):
        command, _, share = part.strip().partition("=")
        if command not in COMMANDS:
            known = f"mixes are {', '.join(MIXES)}; or shares of {', '.join(COMMANDS)}, as in get=90,set=10"
            raise MixError(f"{text}: no mix and no command called {command or 'nothing'}; {known}")
        if not share.isdecimal() or not 0 < int(share) <= 1_000_000:
            raise MixError(f"{text}: a share is a whole number above 0, as in get=90,set=10")
        shares[command] = int(share)
    return WorkloadMix(shares)


def compile_mix(mix: WorkloadMix, prefix: str) -> tuple[WeightedCommand, ...]:
    """The mix's commands as the generator sends them."""
    return tuple(compile_template(name, COMMANDS[name], share, prefix) for name, share in mix.shares.items())


def prefill_ops(mix: WorkloadMix, prefix: str) -> tuple[WeightedCommand, ...]:
    """The ops that fill each key before the test: one for each type of which the mix reads."""
    families = {COMMANDS[name].family for name in mix.shares if COMMANDS[name].text != "PING"}
    names = [FILLS[family] for family in sorted(families) if family in FILLS]
    return tuple(compile_template(f"fill {name}", COMMANDS[name], 1, prefix) for name in names)


def estimate_stored_bytes(ops: tuple[WeightedCommand, ...], sizes: tuple[int, ...]) -> int:
    """Estimates how much the server stores for one request of each op, with values of these sizes."""
    values = sum(piece.kind == DATA for op in ops for piece in op.pieces)
    return len(ops) * OVERHEAD_BYTES + values * sum(sizes) // len(sizes)


def mark_for_verification(ops: tuple[WeightedCommand, ...]) -> tuple[WeightedCommand, ...]:
    """Returns the ops with their SETs marked for later verification."""
    for op in ops:
        if op.name.removeprefix("fill ") not in VERIFIABLE:
            raise MixError(f"what {op.name} writes cannot be verified: only {', '.join(sorted(VERIFIABLE))}")
    return tuple(replace(op, writes=op.name.endswith("set")) for op in ops)


def read_back_operation(prefix: str) -> WeightedCommand:
    """Returns the op that reads a key and compares it with the last acknowledged write."""
    return replace(compile_template("verify", COMMANDS["get"], 1, prefix), checks=True)


def cleanup_ops(ops: tuple[WeightedCommand, ...]) -> tuple[WeightedCommand, ...]:
    """The ops that remove the keys of these ops again."""
    prefixes = {piece.text for op in ops for piece in op.pieces if piece.kind == KEY}
    return tuple(
        WeightedCommand(
            "remove",
            1,
            (RequestPart(TEXT, b"*2\r\n$3\r\nDEL\r\n$%d\r\n" % (len(text) + KEY_DIGITS)), RequestPart(KEY, text), END),
        )
        for text in sorted(prefixes)
    )


def compile_commands(texts: tuple[str, ...], prefix: str) -> tuple[WeightedCommand, ...]:
    """Compiles the user's own commands, with equal weights."""
    if len(texts) > OPS_MAX:
        raise MixError(f"at most {OPS_MAX} commands")
    return tuple(
        compile_template(shlex.split(text)[0].lower(), CommandTemplate(text, "k"), 1, prefix)
        for text in texts
        if text.strip()
    )


def compile_template(name: str, template: CommandTemplate, weight: int, prefix: str) -> WeightedCommand:
    """Compiles a command template. All lengths except that of the data are fixed in advance."""
    try:
        words = shlex.split(template.text)
    except ValueError as error:
        raise MixError(f"{template.text}: {error}") from error
    pieces = [RequestPart(TEXT, b"*%d\r\n" % len(words))]
    for word in words:
        pieces += _compile_argument(word, f"{prefix}{template.family}:".encode())
    return WeightedCommand(name, weight, _merge_adjacent_request_parts(pieces), template.reads, template.inserts)


def _compile_argument(word: str, prefix: bytes) -> list[RequestPart]:
    marks = MARKS.findall(word)
    if word == "__data__":
        return [RequestPart(DATA)]
    if word == "__key__":
        return [RequestPart(TEXT, b"$%d\r\n" % (len(prefix) + KEY_DIGITS)), RequestPart(KEY, prefix), END]
    if "__key__" in marks or "__data__" in marks:
        raise MixError(f"{word}: __key__ and __data__ are whole arguments; __int__ may have text around it")
    texts = [text.encode() for text in MARKS.split(word)]
    length = sum(map(len, texts)) + KEY_DIGITS * len(marks)
    pieces = [RequestPart(TEXT, b"$%d\r\n" % length)]
    pieces += [RequestPart(INT, text) for text in texts[:-1]]
    return [*pieces, RequestPart(TEXT, texts[-1] + b"\r\n")]


def _merge_adjacent_request_parts(pieces: list[RequestPart]) -> tuple[RequestPart, ...]:
    """Merges adjacent text pieces, and attaches text to a following number."""
    made: list[RequestPart] = []
    for piece in pieces:
        if made and made[-1].kind == TEXT and piece.kind in (TEXT, INT):
            made[-1] = RequestPart(piece.kind, made[-1].text + piece.text)
        else:
            made.append(piece)
    return tuple(made)
