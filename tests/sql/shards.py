"""SQL processes without processes: some shelves with rows, whose queries and fragments ask each other by calls."""

import asyncio
import atexit
import struct
from collections import Counter
from collections.abc import Awaitable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import msgspec
import pyarrow as pa

from nodedb_node.partition import VSHARDS
from tests.clients.command_harness import Harness
from workers.engines.sql.memory.tables import TableCache
from workers.engines.sql.plan.statements import TableRead
from workers.engines.sql.run import fragments
from workers.engines.sql.run.exchange import SCANS_MAX
from workers.engines.sql.run.execute import Query, QueryInputs, QueryRows, open_database
from workers.engines.sql.run.peers import LocalProcess
from workers.engines.sql.schema.table import Column, Table
from workers.engines.sql.wire import DUCKDB, Fragment, Gather, PeerReply, Question, Scan, Series, Visible

KINDS = {"string": "VARCHAR", "int64": "BIGINT", "int32": "INTEGER", "double": "DOUBLE", "date32[day]": "DATE"}
DB = open_database(256 << 20)
LOOP = asyncio.Runner()
atexit.register(LOOP.close)


def record(key: str, fields: dict[int, str], vshard: int = 0, expire_ms: int = 0, place: int = 0) -> bytes:
    """As csrc/search/record.h has it; without fields the row is gone."""
    values = ((number, value.encode()) for number, value in fields.items())
    body = b"".join(struct.pack("<BBHI", number, 1, 0, len(value)) + value for number, value in values)
    raw = key.encode()
    size = 20 + len(raw) + len(body)
    return struct.pack("<IHHqI", size, place, vshard, expire_ms, len(raw)) + raw + body


def emptied(vshard: int) -> bytes:
    """All rows of the vShard are gone."""
    return struct.pack("<IHHqI", 20, 0xFFFF, vshard, 0, 0)


class Shards:
    """Some shelves with the same tables, and their workers. The first one takes the statements."""

    def __init__(self, tables: list[Table], count: int, bytes_max: int = 1 << 30) -> None:
        self.now_ms = 1000
        self.tables = tables
        self.shelves = [TableCache(lambda _: bytes_max, bytes(16), lambda: self.now_ms) for _ in range(count)]
        self.homes = [LocalProcess((node, 0), DB, shelf, self) for node, shelf in enumerate(self.shelves)]
        self.stores: Sequence[Harness] = ()  # with time series: each has an equal run of the vShards
        self.serving = self.homes  # those that answer for vShards
        self.asked = list[Any]()  # what processes have asked each other, and the stores, for the last statement
        self.ways = Counter[str]()  # of all statements
        for shelf in self.shelves:
            shelf.open(dict(enumerate(table for table in tables if table.is_kept_in_memory)))

    def ask(self, text: str, hidden: list[str] | None = None, parameters=(), dialect=DUCKDB, overlays=None) -> Any:
        """The answer as a table of Arrow; raises SqlError."""

        async def run() -> Any:
            query = Query(
                self.homes[0], Visible(self.tables, hidden or []), text, 1000, QueryInputs(parameters, dialect)
            )
            rows = QueryRows([*map(TableRead, query.tables())], overlays or {})
            try:
                return await asyncio.to_thread(query.run, rows)
            finally:
                await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()}, return_exceptions=True)

        self.asked = []
        found = LOOP.run(run())
        self.ways[self.way] += 1
        return found

    @property
    def way(self) -> str:
        """How the last statement was answered; "again" if it ran as it was typed after its fragments had failed."""
        inputs = next((one.inputs for one in self.asked if isinstance(one, Fragment)), None)
        if inputs is None:
            return "pulled"
        if any(isinstance(one, Scan) and one.table and one.scan < SCANS_MAX for one in self.asked):
            return "again"
        return "shuffled" if any(one.key for one in inputs) else "broadcast" if len(inputs) > 1 else "split"

    @contextmanager
    def with_series(self, directory: Path, *labels: str) -> Iterator[None]:
        """Meanwhile there are stores, and a table `cpu` of their series."""
        self.tables.append(Table("cpu", 99, "series", "cpu:", [Column(name, "VARCHAR", name) for name in labels]))
        with ExitStack() as stack:
            self.stores = [stack.enter_context(Harness(Path(mkdtemp(dir=directory)))) for _ in self.shelves]
            yield

    def vshards(self, place: int) -> range:
        """Those that a process answers for while there are stores; without them each answers for all that it has."""
        return range(VSHARDS * place // len(self.homes), VSHARDS * (place + 1) // len(self.homes))

    def store_of(self, key: bytes) -> Harness:
        vshard = self.stores[0].slot_of(key) // 16
        return next(store for place, store in enumerate(self.stores) if vshard in self.vshards(place))

    async def call(self, question: Gather | Series, _: Any) -> Any:
        """As a worker answers its process."""
        if isinstance(question, Series):
            return self._series(question)
        self.asked.append(msgspec.msgpack.decode(question.question, type=Question))
        homes = [self.homes[share.node] for share in question.shares] or self.serving
        return [
            PeerReply(*home.place, msgspec.msgpack.encode(await self.said(home, question.question))) for home in homes
        ]

    async def said(self, home: LocalProcess, question: bytes) -> Any:
        vshards = self.vshards(home.place[0]) if self.stores else range(VSHARDS)
        bits = (1 << vshards.stop) - (1 << vshards.start)
        found = fragments.handle_peer_request(home, question, bits.to_bytes(VSHARDS // 8, "little"))
        return await found if isinstance(found, Awaitable) else found

    def _series(self, asked: Series) -> bytes:
        self.asked.append(asked)
        place = next(place for place in range(len(self.stores)) if asked.vshard in self.vshards(place))
        reply = self.stores[place].run(b"nd.series", b"0", b"2", *asked.words)
        if asked.words[0] != b"list":
            return reply
        head, _, behind = reply.rpartition(b":")  # a store takes all vShards for those of its group
        return b"%s:%d\r\n" % (head, min(int(behind), self.vshards(place).stop))


def columns_of(table: pa.Table) -> list[Column]:
    """All but the first one, which is `key`."""
    return [Column(field.name, KINDS[str(field.type)], field.name) for field in [*table.schema][1:]]


def holding(whole: dict[str, pa.Table], count: int, choose: Any) -> Shards:
    """Shelves that have these rows, each row on the one that `choose` picks of their numbers."""
    declared = [
        Table(name, number, "hash", f"{name}:", columns_of(table))
        for number, (name, table) in enumerate(whole.items(), 1)
    ]
    shards = Shards(declared, count)
    for place, table in enumerate(whole.values()):
        for key, *values in zip(*(column.to_pylist() for column in table.columns), strict=True):
            fields = {number: str(value) for number, value in enumerate(values) if value is not None}
            at = choose(range(count))
            shards.shelves[at].buffer_changes(record(key, fields, shards.vshards(at).start, place=place))
    return shards
