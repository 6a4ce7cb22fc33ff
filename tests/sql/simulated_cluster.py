"""SQL sessions and the lock table on a simulated clock. Only the network and the store are stand-ins."""

import asyncio
import itertools
import random
import selectors
from collections import Counter, defaultdict
from functools import partial

import pyarrow as pa
from msgspec import structs

from nodedb_node.membership import levels
from nodedb_node.native.clients import PAUSE_NONE
from workers.engines.sql.ddl.definitions import SchemaDraft
from workers.engines.sql.deadlines import Watchdog
from workers.engines.sql.errors import SqlError
from workers.engines.sql.locks.client import LockClient
from workers.engines.sql.locks.leases import LEASE_S, LOSS_KEY, Leadership
from workers.engines.sql.locks.server import LockServer
from workers.engines.sql.parse import owned_ddl
from workers.engines.sql.plan.plans import PlanCache
from workers.engines.sql.schema.namespaces import NameDirectory
from workers.engines.sql.session.session import Session
from workers.engines.sql.txn.fences import SchemaFenceCache
from workers.engines.sql.txn.marks import MARK, ConnectionPool
from workers.engines.sql.wire import Dialect, Visible
from workers.sidecar.link import Refused


def with_unordered_indexes(table):
    """The table as releases before 0.9.0 stored it, whose indexes need no sorted sets."""
    indexes = [structs.replace(index, buckets=0, directions=[]) for index in table.indexes]
    return structs.replace(table, indexes=indexes)


class SimulatedTime(selectors.SelectSelector):
    now = 1_000.0

    def select(self, timeout=None):
        self.now += timeout + 1e-7
        assert self.now < 10_000, "no progress"
        return []

    def loop(self):
        loop = asyncio.SelectorEventLoop(self)
        loop.time = lambda: self.now
        return loop


def simulate(work):
    with asyncio.Runner(loop_factory=SimulatedTime().loop) as runner:
        return runner.run(work)


class Store:
    """Hashes with marks."""

    def __init__(self):
        self.rows = {}
        self.marks = defaultdict(itertools.count(1).__next__)
        self.history = defaultdict(list)  # each row's versions

    def mark(self, key):
        return self.marks[key].to_bytes(10) + (b"\1\0" if key in self.rows else b"\0\0")

    def run(self, name, key, *words):
        row = self.rows.get(key, {})
        match name.upper():
            case b"HMGET":
                return [row.get(field) for field in words]
            case b"EXISTS":
                return int(bool(row))
            case b"DUMP":
                return repr(sorted(row.items())).encode() if row else None
            case b"HSET":
                self.rows[key] = row | dict(zip(words[::2], words[1::2], strict=True))
                self.history[key].append(self.rows[key])
            case b"ND.SQL.SET":
                self.rows[key] = {b"": words[0]}
            case b"DEL":
                self.rows.pop(key, None)
            case _:
                raise NotImplementedError(name)
        self.marks.pop(key, None)
        return 1


class Connection:
    """Its commands arrive one by one, even after it has broken."""

    def __init__(self, process):
        self._process = process
        self._store = process.cluster.store
        self._watched = []

    async def run_pipeline(self, commands):
        cluster = self._process.cluster
        cluster.calls["store"] += 1
        if cluster.is_stormy and cluster.rng.random() < (0.1 if commands[0] == (b"MULTI",) else 0.01):
            cluster.start(self._deliver(commands, cluster.rng.choice([0, 0.5, 3])))
            raise ConnectionResetError
        return await asyncio.shield(cluster.start(self._deliver(commands, 0)))

    async def _deliver(self, commands, delay_s):
        await asyncio.sleep(delay_s)
        if commands[0] == (b"MULTI",):
            await self._process.hop()
            replies = [*[b"OK"] * (len(commands) - 1), self._execute(commands[1:-1])]
        else:
            replies = []
            for command in commands:
                await self._process.hop()
                replies.append(self._run(*command))
        await self._process.hop()
        return replies

    def _execute(self, commands):
        watched, self._watched = self._watched, []
        if all(self._store.mark(key) == mark for key, mark in watched):
            return [self._store.run(*command) for command in commands]
        return None

    def _run(self, name, *words):
        if name == b"UNWATCH":
            self._watched = []
            return b"OK"
        if name == b"WATCH":
            marked = [(key, self._store.mark(key)) for key in words]
            self._watched += marked
            return b"".join(MARK.pack(mark, len(key)) + key for key, mark in marked)
        return self._store.run(name, *words)

    def close(self):
        """The pool drops it."""


class Process:
    """What sessions need of an SQL process."""

    timeout_ms = 30_000

    def __init__(self, cluster, node):
        self.cluster = cluster
        self.paused_until_s = 0.0
        self.locks = LockClient((node, 0), self._call_lock_table)
        self.connections = ConnectionPool(self._connect)
        self.fences = SchemaFenceCache(self.latest_definitions, self.connections)
        self.plans = PlanCache()
        self.watchdog = Watchdog()
        self.statement_counts = [0] * 4

    async def hop(self):
        rng = self.cluster.rng
        await asyncio.sleep(rng.choices([0.0005, 0.005, 0.05], [80, 18, 2])[0] * rng.random())
        if self.cluster.is_stormy and rng.random() < 0.002 and not self._paused_s:
            self.paused_until_s = asyncio.get_running_loop().time() + rng.choice([0.5, 1.2, 2]) * LEASE_S
        await asyncio.sleep(self._paused_s)

    @property
    def _paused_s(self):
        return max(0, self.paused_until_s - asyncio.get_running_loop().time())

    async def _connect(self):
        return Connection(self)

    async def _call_lock_table(self, call):
        """A call arrives even if its sender has given up."""
        self.cluster.calls["lock table"] += bool(call.operations)
        if (reply := await asyncio.shield(self.cluster.start(self._deliver(call)))) is None:
            raise Refused("TRYAGAIN")
        return reply

    async def _deliver(self, call):
        if self._paused_s:
            return None
        await self.hop()
        try:
            reply = await self.cluster.lock_server.handle_request(call)
        except Refused:
            return None
        await self.hop()
        if self.cluster.lock_reply_delay_s:
            await asyncio.sleep(self.cluster.lock_reply_delay_s)
        return None if self.cluster.is_stormy and self.cluster.rng.random() < 0.03 else reply

    async def reclaim(self, term):
        await self.hop()
        await self.locks.reclaim_locks(term)

    @property
    def home(self):
        """A query turns to DuckDB when its plan has failed."""
        raise SqlError("58000", "the simulation has no DuckDB")

    def pause_mode(self):
        return PAUSE_NONE

    async def latest_definitions(self, names, block=None):
        return [table for table in self.cluster.tables if names is None or table.name in names]

    async def list_names(self, asked):
        return NameDirectory()

    async def apply_level(self):
        return levels.OWN

    async def visible_tables(self, user, names, block):
        return Visible(await self.latest_definitions(names), [])

    async def may_write(self, asked):
        return await self.visible_tables(asked.user, {asked.table}, 0)

    def session(self):
        session = Session(self, b"default")
        session.dialect = Dialect(True)
        session._queries.describe_query = _describe_query
        return session


async def _describe_query(*_):
    """DuckDB would need a thread. All queries select the column n."""
    return pa.schema({"n": pa.int32()})


class Cluster:
    """While it is stormy, processes pause beyond their leases, replies are lost, and leaders change."""

    def __init__(self, seed, schema):
        self.rng = random.Random(seed)
        self.store = Store()
        self.is_stormy = False
        self.lock_reply_delay_s = 0
        self.calls = Counter()
        draft = SchemaDraft([])
        for text in schema:
            draft.create(owned_ddl.parse(text))
        self.tables = [
            structs.replace(with_unordered_indexes(table), number=number)
            for number, table in enumerate(draft.tables, 1)
        ]
        self.processes = [Process(self, node) for node in range(3)]
        self._term = 1
        self._tasks = []
        self.lock_server = LockServer(
            lambda: Leadership(self._term, self._term - 1), self._reclaims, self._run_at_leader, 1.0, 2.0
        )

    def start(self, work):
        self._tasks.append(task := asyncio.create_task(work))
        return task

    def _reclaims(self, term):
        return [partial(process.reclaim, term) for process in self.processes]

    async def _run_at_leader(self, command):
        self.store.run(*command)
        return b"+OK"

    async def change_leaders(self):
        while True:
            await asyncio.sleep(self.rng.expovariate(1 / 5))
            if self.rng.random() < 0.5:
                self._term += 1
                self.store.marks.pop(LOSS_KEY, None)
            else:
                self.store.marks.clear()
