"""Graphs without a node: a store in memory with the commands that the storage sends, and a way to run work on it."""

import copy
import random
import threading
from contextlib import closing

import numpy as np

from workers.engines.graph.model import GraphError
from workers.engines.graph.storage.cache import CacheManager
from workers.engines.graph.storage.changes import UncommittedChanges
from workers.engines.graph.storage.graph import StoredGraph
from workers.engines.graph.storage.store import CommitOutcome, StoreError, read_anchor
from workers.engines.graph.storage.view import GraphSnapshot
from workers.engines.graph.storage.writer import Writer


class Rows:
    """The keys that a node would store, with the commands that the graph engine uses."""

    def __init__(self):
        self.anchors, self.hashes, self.streams, self.searches = {}, {}, {}, {}

    def copy(self):
        return copy.deepcopy(self)

    def run(self, name, *arguments):
        words = [word if isinstance(word, bytes) else b"%d" % word for word in arguments]
        return getattr(self, "do_" + name.decode().lower().replace(".", "_"))(*words)

    def do_nd_graph_get(self, key):
        return self.anchors.get(key)

    def do_nd_graph_set(self, key, value):
        self.anchors[key] = value

    def do_hset(self, key, *words):
        self.hashes.setdefault(key, {}).update(zip(words[::2], words[1::2], strict=True))

    def do_hdel(self, key, *fields):
        for field in fields:
            self.hashes.get(key, {}).pop(field, None)
        if not self.hashes.get(key):
            self.hashes.pop(key, None)

    def do_hget(self, key, field):
        return self.hashes.get(key, {}).get(field)

    def do_hmget(self, key, *fields):
        return list(map(self.hashes.get(key, {}).get, fields))

    def do_pexpire(self, key, _milliseconds):
        assert key in self.hashes

    def do_get(self, key):
        return None  # Only RENAME writes a string.

    def do_hscan(self, key, cursor, _match, pattern, *rest):
        if b"NOVALUES" in rest:
            return [b"0", list(self.hashes.get(key, {}))]
        pairs = [pair for pair in self.hashes.get(key, {}).items() if pair[0].startswith(pattern[:-1])]
        return [b"0", [word for pair in pairs for word in pair]]

    def do_del(self, *keys):
        for key in keys:
            for rows in (self.anchors, self.hashes, self.streams):
                rows.pop(key, None)

    def do_xadd(self, key, version, token, body):
        stream = self.streams.setdefault(key, {})
        assert int(version) not in stream
        stream[int(version)] = [token, body]

    do_nd_graph_hset, do_nd_graph_xadd = do_hset, do_xadd

    def do_xtrim(self, key, _minid, first):
        self.streams[key] = {version: entry for version, entry in self.streams[key].items() if version >= int(first)}

    def do_xrange(self, key, first, last, _count, count):
        stream = self.streams.get(key, {})
        versions = [version for version in range(int(first), int(last) + 1) if version in stream]
        return [[b"%d-0" % version, stream[version]] for version in versions[: int(count)]]

    def do_ft__list(self):
        return list(self.searches)

    def do_ft_create(self, name, *words):
        self.searches[name] = words

    def do_ft_dropindex(self, name):
        del self.searches[name]

    def do_ft_search(self, name, query, *words):
        """Texts match if they have all words of the query. Vectors are compared exactly."""
        if name not in self.searches:
            raise StoreError("no such index")
        declared = self.searches[name]
        documents = {key: fields for key, fields in self.hashes.items() if key.startswith(declared[2])}
        if b"VECTOR" not in declared:
            texts = {key: b" ".join(fields.values()).lower().split() for key, fields in documents.items()}
            hits = [key for key, text in texts.items() if set(query.lower().split()) <= set(text)]
            return [len(hits), *(word for key in hits for word in (key, b"1"))]
        wanted, distances = np.frombuffer(words[3], "<f4"), []
        for key, fields in documents.items():
            vector = np.frombuffer(*fields.values(), "<f4")
            cosine = 1 - vector @ wanted / (np.linalg.norm(vector) * np.linalg.norm(wanted) or 1)
            distances.append((float(cosine if b"COSINE" in declared else ((vector - wanted) ** 2).sum()), key))
        nearest = sorted(distances)[: int(query.split()[1])]
        return [len(nearest), *(word for distance, key in nearest for word in (key, [b"", b"%r" % distance]))]


class MemoryStore:
    """A connection to in-memory rows. `before_commit` may disturb a commit, and may override its outcome."""

    def __init__(self, rows):
        self.rows, self.watched, self.round_trips = rows, {}, 0
        self.before_commit = lambda commit: None
        self.is_full = lambda: False  # Whether the node is above maxmemory.
        self.cells_read = 0

    def pause(self):
        raise AssertionError("no other process runs meanwhile")

    def execute(self, commands):
        self.round_trips += 1
        self.cells_read += sum(len(command) - 3 for command in commands if command[0] == b"HMGET")
        return [self._run(*command) for command in commands]

    def _run(self, name, *arguments):
        if name == b"WATCH":
            self.watched |= self._copy_values(arguments)
        elif name == b"UNWATCH":
            self.watched = {}
        return None if name in (b"WATCH", b"UNWATCH") else self.rows.run(name, *arguments)

    def _copy_values(self, keys):
        return {key: self.rows.anchors.get(key) or dict(self.rows.hashes.get(key, {})) for key in keys}

    def transact(self, commands):
        seen, self.watched = self.watched, {}
        assert seen
        if self.is_full() and any(command[0] in (b"HSET", b"XADD") for command in commands):
            raise StoreError("OOM command not allowed")

        def commit():
            if self._copy_values(seen) != seen:
                return CommitOutcome.CONFLICT
            self.execute(commands)
            return CommitOutcome.COMMITTED

        return self.before_commit(commit) or commit()


class Work:
    """A job that calls a function of the graph, and keeps its result."""

    creates, receipt, may_move = True, None, False

    def __init__(self, function):
        self.function = function

    def check_deadline(self):
        pass

    def run(self, graph):
        self.result = self.function(graph)
        graph.finish_query()
        return b""


class Process:
    """A stand-in for a graph process: a connection, caches and a writer. Several may share the same rows."""

    def __init__(self, rows=None, cache_bytes=64 << 20, name=b"g"):
        self.rows, self.name, self.time_ms = rows or Rows(), name, 0
        self.journal_bytes_max = 128 << 20
        self.store, self.caches = MemoryStore(self.rows), CacheManager(cache_bytes, threading.Lock())
        self.writer = Writer(self.store, self.caches, self)

    def now_ms(self):
        return self.time_ms

    def random_token(self):
        return b"%016x" % random.SystemRandom().getrandbits(64)

    def write(self, function):
        """Commits what function(graph) changes and returns its result, or raises its GraphError."""
        work = Work(function)
        (outcome,) = self.writer.run(self.name, [work])
        if isinstance(outcome, GraphError):
            raise outcome
        return work.result

    def finish_deferred_work(self):
        while self.read(lambda graph: graph.has_unfilled_indexes() or graph.has_ghosts()):
            self.write(StoredGraph.run_deferred_step)

    def view(self):
        """Opens a view of the graph's newest version. The caller must close it."""
        return GraphSnapshot.open(self.store, self.caches, self.name, read_anchor(self.store, self.name))

    def read(self, function):
        """Returns function(graph) for the newest version of a graph that has been written."""
        with closing(self.view()) as view:
            return function(graph_of(view))


def graph_of(view):
    return StoredGraph(UncommittedChanges(view), lambda: None)
