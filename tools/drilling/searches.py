"""Clients that check that searches and SQL queries find what they have just written.

Invariant: under any fault, a query returns exactly its client's current documents, or an error. Each client writes its
own documents sequentially. After a write with an unknown outcome, the document is never written again, and may have
either value. All clients also rewrite a few shared documents, which must match their query as they are returned. While
keys can be read and some node has the index and the table, queries may fail only briefly.
"""

from __future__ import annotations

import itertools
import random
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

from tools.drilling.histories import RECONNECT_S, REPLY_S_MAX, call_with_retries
from tools.drilling.threads import ClientThreads
from tools.support.wire import Connection, ErrorReply, Reply

INDEX = "drill"
DOCUMENTS = 20  # the number of documents that each client keeps changing
FIRST_S_MAX = 60.0
THINK_S_MAX = 0.05
SQL_SHARE = 0.2
GONE = b""  # the value of a document that was deleted
SHARED, STEADY = 8, 3  # the number of shared documents, and of those that always match
SHARED_SEARCH = ("FT.SEARCH", INDEX, "@owner:{north}", "SORTBY", "value", "RETURN", 2, "owner", "value")
SHARED_AGGREGATE = ("FT.AGGREGATE", INDEX, "@owner:{north}", "LOAD", 2, "word", "value", "SORTBY", 1, "@value")
PROBE_S = 0.5
DOWN_S_MAX = 15.0


class SearchClients(ClientThreads):
    """The clients that search."""

    def __init__(
        self, ports: Sequence[int], count: int, seed: int, sql: bool, has_warm_copy: Callable[[], bool]
    ) -> None:
        """With `sql`, the clients also query a table over the same documents."""
        self.done = Counter[str]()  # answers that were checked, by command
        self._ports, self._seed, self._sql = ports, seed, sql
        self._has_warm_copy = has_warm_copy
        self._steady = set[int]()  # the shared documents that exist and always match
        self._probes = [("FT.SEARCH", INDEX, "*"), *[("SQL", f"SELECT count(*) FROM {INDEX}")] * sql]
        watchers = [partial(self._watch_availability, port, probe) for port in ports for probe in self._probes]
        super().__init__([*(partial(self._run_client, number) for number in range(count)), *watchers])

    def start(self) -> None:
        fields = ("owner", "TAG", "word", "TEXT", "value", "NUMERIC")
        table = f"CREATE TABLE IF NOT EXISTS {INDEX} (owner text, value text) WITH (prefix = '{INDEX}:')"
        has_index = self._create_index_or_table("FT.CREATE", INDEX, "PREFIX", 1, f"{INDEX}:", "SCHEMA", *fields)
        if has_index and (not self._sql or self._create_index_or_table("SQL", table)):
            self._wait_for_first_answers()
            super().start()

    def _wait_for_first_answers(self) -> None:
        """The first index and table start processes in all workers at once. An outage can begin only after that."""
        began_s = time.monotonic()
        for port, probe in itertools.product(self._ports, self._probes):
            if isinstance(answer := call_with_retries([port], probe, FIRST_S_MAX), ErrorReply):
                self.strange.append(f"{probe[0]} never succeeds at port {port}: {answer!r}")
        print(f"all nodes answer queries {time.monotonic() - began_s:.1f} s after the index was created", flush=True)

    def _create_index_or_table(self, *words: str | int) -> bool:
        made = call_with_retries(self._ports[:1], words, FIRST_S_MAX, done="already exists")
        if isinstance(made, ErrorReply):
            self.strange.append(f"{words[0]} fails: {made}")
        return not isinstance(made, ErrorReply)

    def _run_client(self, number: int) -> None:
        writer = DocumentWriter(number, random.Random(self._seed * 1000 + number))
        while not self._stopping.is_set():
            try:
                with Connection(writer.rng.choice(self._ports), REPLY_S_MAX) as link:
                    while not self._stopping.is_set():
                        writer.write(link)
                        asks_sql = self._sql and writer.rng.random() < SQL_SHARE
                        answer = link.call(*(writer.sql_command() if asks_sql else writer.search_command()))
                        if not isinstance(answer, ErrorReply):
                            self.done["SQL statements" if asks_sql else "searches"] += 1
                            self.strange += writer.find_violations(to_search_reply(answer) if asks_sql else answer)
                        self._check_shared_documents(link, writer.rng)
                        self._stopping.wait(writer.rng.uniform(0, THINK_S_MAX))
            except OSError:
                self._stopping.wait(RECONNECT_S)

    def _check_shared_documents(self, link: Connection, rng: random.Random) -> None:
        number, command = rng.randrange(SHARED), rng.choice((SHARED_SEARCH, SHARED_AGGREGATE))
        owner = "north" if number < STEADY else rng.choice(("north", "south"))
        fields = "owner", owner, "word", owner, "value", rng.randrange(1000) * SHARED + number
        if not isinstance(link.call("HSET", f"{INDEX}:shared:{number}", *fields), ErrorReply) and number < STEADY:
            self._steady.add(number)
        expected = self._steady.copy()
        if isinstance(answer := link.call(*command), list):
            rows = [row for row in answer if isinstance(row, list)]
            values = [int(row[3]) for row in rows if row[1] == b"north" and isinstance(row[3], bytes)]
            if len(values) < len(rows) or values != sorted(values) or expected - {value % SHARED for value in values}:
                self.strange.append(f"{command} returns {answer}")

    def _watch_availability(self, port: int, probe: Sequence[str]) -> None:
        down_since = None  # counts from a read of keys, since they may have been away while the first query waited
        errors = Counter[str]()  # since then
        while not self._stopping.wait(PROBE_S):
            try:
                with Connection(port, REPLY_S_MAX) as link:
                    answer, asked_at = link.call(*probe), time.monotonic()
                    is_down = isinstance(answer, ErrorReply) and not isinstance(link.call("DBSIZE"), ErrorReply)
                    is_down &= time.monotonic() < asked_at + PROBE_S  # otherwise the keys were away too
            except OSError:
                is_down = False
            if not (is_down and self._has_warm_copy()):
                down_since = None
                errors.clear()
                continue
            errors[str(answer)] += 1
            if down_since is None:
                down_since = time.monotonic()
            elif time.monotonic() > down_since + DOWN_S_MAX:
                when = f"for {DOWN_S_MAX} s until {time.strftime('%T', time.gmtime())} UTC"
                self.strange.append(f"{probe[0]} fails at port {port} {when}, while keys are read: {dict(errors)}")
                return


def to_search_reply(table: Reply) -> Reply:
    """Converts an SQL reply to the form of an FT.SEARCH reply."""
    assert isinstance(table, list)
    rows = [row for row in table[1:] if isinstance(row, list)]
    return [len(rows), *(part for key, value in rows for part in (key, [b"value", value]))]


class DocumentWriter:
    """One client's documents, and all values that each may have now."""

    def __init__(self, number: int, rng: random.Random) -> None:
        self.rng, self._owner = rng, f"c{number}"
        self._held = dict[bytes, set[bytes]]()
        self._open = list[bytes]()  # documents that are written again
        self._next = 0

    def write(self, link: Connection) -> None:
        """Changes or deletes one document, or makes a new one."""
        self._next += 1
        if len(self._open) < DOCUMENTS:
            self._open.append(f"{INDEX}:{self._owner}:{self._next}".encode())
        key, value = self.rng.choice(self._open), b"%d" % self._next
        words: tuple[str | bytes | int, ...] = ("HSET", key, "owner", self._owner, "word", "some text", "value", value)
        if self.rng.random() < 0.2:
            words, value = ("DEL", key), GONE
        before = self._held.get(key, {GONE})
        self._held[key] = before | {value}
        self._open.remove(key)  # the key is reused only if this write is acknowledged
        if not isinstance(link.call(*words), ErrorReply):
            self._held[key] = {value}
            self._open.append(key)

    def search_command(self) -> tuple[str | int, ...]:
        """Returns one of several equivalent FT.SEARCH commands for this client's documents."""
        query = self.rng.choice(("@owner:{%s}", "text @owner:{%s}", "@owner:{%s} @value:[0 inf]")) % self._owner
        return ("FT.SEARCH", INDEX, query, "RETURN", 1, "value", "LIMIT", 0, 100_000)

    def sql_command(self) -> tuple[str, ...]:
        return ("SQL", f"SELECT key, value FROM {INDEX} WHERE owner = '{self._owner}'")

    def find_violations(self, answer: Reply) -> list[str]:
        """Returns the differences between a search result and what the client has written."""
        assert isinstance(answer, list)
        total, keys, rows = answer[0], answer[1::2], answer[2::2]
        found = {
            key: row[1] for key, row in zip(keys, rows, strict=True) if isinstance(key, bytes) and isinstance(row, list)
        }
        bad = [
            f"{key.decode()} is {found.get(key, GONE)!r} in a search, and may be {sorted(may)}"
            for key, may in self._held.items()
            if found.get(key, GONE) not in may
        ]
        # Documents that may be deleted during the search.
        going = sum(GONE in may and len(may) > 1 for may in self._held.values())
        counted = isinstance(total, int) and 0 <= total - len(keys) <= going
        if not counted or len(found) != len(keys) or not found.keys() <= self._held.keys():
            bad.append(f"a search tells of {total} documents, and has {len(keys)}, {len(found)} with different names")
        return bad
