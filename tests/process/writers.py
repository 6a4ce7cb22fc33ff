"""Clients that write numbered items until their connection ends, repeat nothing, and note which were answered."""

import contextlib
import itertools
import random
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from tests.process.node import REPLY_S, retried, wait_for
from tools.support.wire import Connection, ErrorReply

KEYS = 4  # of each writer, so that its commands go to several workers
ADD_TO_BOTH = "redis.call('INCR', KEYS[2]) return redis.call('RPUSH', KEYS[1], ARGV[1])"


def read(link, *command):
    return retried(lambda: link.call(*command), "^(TRYAGAIN|DEADLINE|CLUSTERDOWN)")


def list_items(link, key):
    return read(link, "LRANGE", key, 0, -1)


def table_items(link, key):
    return [row[0] for row in read(link, "SQL", f"SELECT item FROM items WHERE key = '{key}'")[1:]]


def graph_items(link, key):
    return [row[0] for row in read(link, "GRAPH.QUERY", key, "MATCH (n) RETURN n.item")[1]]


def delivered_items(link, key):
    pending = read(link, "XPENDING", key, "group", "-", "+", 1 << 30)
    return [] if str(pending).startswith("NOGROUP") else [row[0].partition(b"-")[2] for row in pending]


def consume(key, item):
    return [
        ("XGROUP", "CREATE", key, "group", 0, "MKSTREAM"),
        ("XGROUP", "CREATE", f"{key}:empty", "group", 0, "MKSTREAM"),
        ("XADD", key, f"1-{item}", "field", "value"),
        ("XREADGROUP", "GROUP", "group", item, "BLOCK", 0, "STREAMS", key, f"{key}:empty", ">", ">"),
    ]


class Kind(NamedTuple):
    commands: Callable  # of a key and an item; the last command stores the item
    depths: tuple[int, ...] = (1, 3, 40)  # items in a pipeline
    stored_items: Callable = list_items


KINDS = {
    "plain": Kind(lambda key, item: [("RPUSH", key, item)]),
    "deep": Kind(lambda key, item: [("RPUSH", key, item)], (3000, 10_000)),
    "python": Kind(lambda key, item: [("CLIENT", "ID"), ("RPUSH", key, item)]),
    "pop": Kind(lambda key, item: [("RPUSH", f"{key}:in", item), ("BLMOVE", f"{key}:in", key, "LEFT", "RIGHT", 0)]),
    "consumer": Kind(consume, stored_items=delivered_items),
    "transaction": Kind(lambda key, item: [("MULTI",), ("RPUSH", key, item), ("INCR", f"{key}:count"), ("EXEC",)]),
    "script": Kind(lambda key, item: [("EVAL", ADD_TO_BOTH, 2, key, f"{key}:count", item)]),
    "sql": Kind(lambda key, item: [("SQL", f"INSERT INTO items VALUES ('{key}', {item})")], (1, 3), table_items),
    "graph": Kind(lambda key, item: [("GRAPH.QUERY", key, f"CREATE ({{item: {item}}})")], (1, 3), graph_items),
}


class Writer:
    def __init__(self, kind: str, link: Connection, rng: random.Random) -> None:
        self.kind = KINDS[kind]
        self.link = link
        self.depth = rng.choice(self.kind.depths)
        self.keys = [f"{kind}:{rng.getrandbits(48)}" for _ in range(KEYS)]
        self.answered: list[int] = []
        self.errors: dict[int, ErrorReply] = {}
        self.is_wanted = True

    def run(self) -> None:
        items = itertools.count()
        with self.link, contextlib.suppress(OSError):
            while self.is_wanted and not self.errors:
                self._write(list(itertools.islice(items, self.depth)))

    def _write(self, items: list[int]) -> None:
        requests = {item: self.kind.commands(self.keys[item % KEYS], item) for item in items}
        self.link.send(*itertools.chain(*requests.values()))
        for item, commands in requests.items():
            *_, reply = (self.link.read() for _ in commands)
            if isinstance(reply, ErrorReply):
                self.errors[item] = reply
            else:
                self.answered.append(item)

    def differences(self, link: Connection) -> list[str]:
        """Describes how the stored items contradict the replies."""
        stored = [int(item) for key in self.keys for item in self.kind.stored_items(link, key)]
        unknown = {item for item, error in self.errors.items() if error.kind == "UNKNOWN"}
        if sorted(item for item in stored if item not in unknown) == self.answered:
            return []
        return [f"{self.keys[0]}: {len(stored)} stored, {len(self.answered)} answered, errors {self.errors}"]


def create_table(link: Connection) -> None:
    reply = read(link, "SQL", "CREATE TABLE IF NOT EXISTS items (key text, item int, PRIMARY KEY (key, item))")
    assert not isinstance(reply, ErrorReply), reply


@contextlib.contextmanager
def writing(writers: list[Writer]) -> Iterator[None]:
    """Runs the block while all write. Deep pipelines begin last, or they would slow the start of the sidecars."""
    with ThreadPoolExecutor(len(writers)) as pool:
        runs = []
        try:
            for writer in sorted(writers, key=lambda one: one.kind.depths):
                runs.append(pool.submit(writer.run))
                wait_for(lambda one=writer: len(one.answered) >= KEYS or one.errors, writer.keys[0], REPLY_S)
            yield
        finally:
            for writer in writers:
                writer.is_wanted = False
        for run in runs:
            run.result()
