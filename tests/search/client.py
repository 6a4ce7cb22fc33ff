"""A client of search without a node: several index processes of one index, each with a part of the documents."""

import asyncio
import inspect
import struct
from typing import Any

import msgspec

from nodedb_node._native import lib
from nodedb_node.membership import levels
from nodedb_node.native.index import QueryCondition, ResultOptions
from workers import resp
from workers.engines.search.lexicon import Lexicon
from workers.engines.search.process import Process
from workers.engines.search.schema import Schema, length_prefixed, parse_create
from workers.engines.search.wire import (
    DocumentBatch,
    FetchDocuments,
    FindHits,
    PeerQuery,
    Question,
    RunCommand,
    Scatter,
)
from workers.sidecar.wire import Begin, Share

NOBODY, EVERYBODY = bytes(128), b"\xff" * 128


def vshard_of(key: bytes) -> int:
    return lib.nd_hash_slot(key, len(key)) // 16 if b"{" in key else sum(key) % 1024


class Client:
    """Runs search commands on several index processes, and stands in for their workers."""

    def __init__(
        self,
        declaration: str,
        processes: int = 3,
        lexicon: Lexicon | None = None,
        level: int = levels.OWN,
    ) -> None:
        """`declaration` has the arguments of FT.CREATE after the index's name."""
        self.schema: Schema = msgspec.structs.replace(
            parse_create([b"", b"idx", *declaration.encode().split()]), number=1
        )
        self.level = level
        self.questions, self.answers = list[Any](), list[Any]()  # the first process's requests, and the replies to them
        self.documents = dict[bytes, dict[str, bytes]]()
        self.records = dict[bytes, bytes]()
        self.before_request = lambda: None  # lets a test write between the rounds of a query
        self.processes = [Process(Begin("index", 1, n, 60_000, "info", "text", 1 << 40, [])) for n in range(processes)]
        bitmaps = (sum(1 << vshard for vshard in range(n, 1024, processes)) for n in range(processes))
        self.shares = [Share(1, n, bits.to_bytes(128, "little")) for n, bits in enumerate(bitmaps)]
        for process in self.processes:
            process.indexes.workers = processes
            process.indexes.open({0: self.schema})
            process.lexicon = lexicon or Lexicon()
            process.link = self

    def put(self, key: str, /, **row: str | bytes) -> None:
        """Stores or replaces a hash, and feeds it to its index process."""
        raw = {name: value.encode() if isinstance(value, str) else value for name, value in row.items()}
        self.documents[key.encode()] = raw
        body = b"".join(
            struct.pack("<BBHI", number, 1, 0, len(raw[field.path])) + raw[field.path]
            for number, field in enumerate(self.schema.fields)
            if field.path in raw
        )
        vshard = vshard_of(key.encode())
        head = struct.pack("<IHHqI", 20 + len(key.encode()) + len(body), 0, vshard, 0, len(key.encode()))
        self.records[key.encode()] = head + key.encode() + body
        self.processes[vshard % len(self.processes)].indexes.apply_changes(head + key.encode() + body)

    async def call(self, asked: Any, answer: Any) -> Any:
        self.before_request()
        if isinstance(asked, Scatter):
            self.questions.append(msgspec.msgpack.decode(asked.question, type=Question))
            body = msgspec.msgpack.encode(PeerQuery(asked.question, EVERYBODY))
            parts = [self.processes[share.worker]._handle_request(body) for share in asked.shares]
            parts = [await part if inspect.isawaitable(part) else part for part in parts]
            self.answers += parts
            return [msgspec.msgpack.encode(part) for part in parts]
        assert isinstance(asked, FetchDocuments)
        self.questions.append(asked)
        contents = [
            msgspec.msgpack.encode([self.content(key, names) for key in asked.keys]) for names in asked.selections
        ]
        seen = zip(asked.keys, asked.fingerprints, strict=False)
        changed = b"".join(self.records[key] for key, fingerprint in seen if self.fingerprint(key) != fingerprint)
        return [([*range(len(asked.keys))], DocumentBatch(len(asked.keys), contents, changed))]

    def fingerprint(self, key: bytes) -> float:
        question = FindHits(1, [QueryCondition(lib.ND_NODE_KEYS, text=length_prefixed([key]))], ResultOptions())
        indexes = self.processes[vshard_of(key) % len(self.processes)].indexes
        return indexes.answer(question, 1 << 62, EVERYBODY).hits[0].fingerprint

    def content(self, key: bytes, names: list[bytes] | None) -> list[bytes | None] | None:
        row = self.documents[key]
        if names is None:
            return [part for name, value in row.items() for part in (name.encode(), value)]
        return [row.get(name.decode()) for name in names]

    def ask(self, *words: str | bytes, version: int = 2) -> Any:
        """Runs a search command, given without the index's name, and returns its reply."""
        argv = [word.encode() if isinstance(word, str) else word for word in words]
        own, *others = self.shares
        asked = RunCommand(1, [argv[0], b"idx", *argv[1:]], version, 60_000, self.level, 0, own.vshards, others)
        reply = asyncio.run(self.processes[0]._run_command(asked))
        return resp.decode(reply) if version == 2 else reply

    def keys(self, query: str, *options: str) -> list[str]:
        """The documents that FT.SEARCH finds, in its order."""
        return [key.decode() for key in self.ask("ft.search", query, "NOCONTENT", "LIMIT", "0", "1000", *options)[1:]]
