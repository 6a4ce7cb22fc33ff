"""A node without a replica of vShard 0 fetches the shared documents, keeps them on disk, and checks versions."""

# Proves: M26

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import msgspec
import pytest
from msgspec.structs import replace

from nodedb_node.membership import documents, levels
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.native.timeouts import derive_timeouts
from workers import resp
from workers.engines.registry import EngineCatalog
from workers.engines.search.wire import GetIndexProgress
from workers.frontend.requests import DECODER
from workers.frontend.shared_documents import SharedDocument
from workers.frontend.versioned_requests import VersionedCalls, serve_versioned
from workers.shard.cluster_documents import SharedDocumentSync
from workers.shard.document_copies import Copy, DocumentCopies, read_copies, write_copy
from workers.sidecar.wire import Share

NODES = tuple(Node(number, f"{number:040x}", "h", 1, 2, 3, 4) for number in range(1, 7))
CLUSTER = Cluster("c" * 32, 8, 1, NODES, level=levels.OWN)
NO_ROWS = SimpleNamespace(document_version=lambda _: 0, document=lambda _: (0, b""))
NO_LEADER = b"-CLUSTERDOWN no leader\r\n"


def at_leader(version: int, data: bytes) -> bytes:
    return b"*2\r\n:%d\r\n" % version + resp.bulk(data)


def test_an_announced_document_is_fetched_from_a_node_that_answers_and_outlives_a_restart(tmp_path):
    async def run():
        told = asyncio.Queue()

        async def ask(node, body):
            if node == 2:
                raise resp.ReplyError("TRYAGAIN node 2 did not answer")
            rows = Mock(document=lambda number: (4, b"users\r\n") if number == documents.USERS else None)
            return SharedDocumentSync(rows, Mock(), Mock(), Mock(), Mock()).handle_fetch_request(body)

        copies = DocumentCopies(NO_ROWS, str(tmp_path), CLUSTER)
        shared = SharedDocumentSync(
            copies, lambda: CLUSTER, lambda *row: told.put_nowait(row[2]) is None, Mock(), Mock()
        )
        shared.ask = ask
        for node in (2, 3):
            shared.record_versions(node, [0, 4, 0, 0, 0, 0])
        assert not shared.is_current([2])
        while msgspec.msgpack.decode(await told.get()) != [documents.USERS, 4, b"users\r\n"]:
            pass
        assert shared.is_current([2]) and not shared.is_current([1])
        copies.store_if_newer(CLUSTER, documents.USERS, 3, b"older")
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    asyncio.run(run())
    assert DocumentCopies(NO_ROWS, str(tmp_path), CLUSTER).document(documents.USERS) == (4, b"users\r\n")


def test_copies_that_are_damaged_or_from_before_a_recovery_do_not_count(tmp_path):
    for number in (3, 4):
        write_copy(str(tmp_path), number, Copy(CLUSTER.cluster_id, 0, 1, b"data"))
    damaged = tmp_path / "documents" / "3"
    damaged.write_bytes(damaged.read_bytes().replace(b"data", b"date"))
    assert read_copies(str(tmp_path), CLUSTER).keys() == {4}
    assert read_copies(str(tmp_path), replace(CLUSTER, recoveries=1)) == {}


class Worker:
    """It has this version of the catalog, and the leader of group 0 has version 5. Index 1 came with that version."""

    def __init__(self, version: int, leader: bytes = at_leader(5, b"")) -> None:
        self.version, self.leader, self.other = version, leader, self
        engine = Mock(timeouts=derive_timeouts(50))
        self.boot = SimpleNamespace(cluster=CLUSTER, others=NODES[1:])
        self.indexes = SharedDocument(documents.SCHEMAS, EngineCatalog, self, Mock(boot=self.boot, engine=engine), self)

    def adopt(self, version, data):
        self.version = max(version, self.version)

    async def call(self, worker, vshard, argv):
        return self.leader

    async def answer(self, request):
        if (request.index == 1) != (self.version == 5):
            raise resp.ReplyError("Unknown index name")
        return "found"

    async def ask(self, workers, question, kind):
        reply = await serve_versioned(
            DECODER.decode(msgspec.msgpack.encode(question)), self.other.indexes, self.other.answer
        )
        return [msgspec.msgpack.decode(msgspec.msgpack.encode(reply), type=kind)]

    def query(self, other, index):
        self.other = other
        return asyncio.run(VersionedCalls(self, self).ask([0], GetIndexProgress(index, Share(2, 0, b"")), str))


def test_a_worker_that_is_behind_a_request_fetches_the_catalog_first():
    assert Worker(5).query(Worker(4), 1) == ["found"]
    with pytest.raises(resp.ReplyError, match="TRYAGAIN this node is still receiving"):
        Worker(5).query(Worker(4, NO_LEADER), 1)


def test_a_sender_that_is_behind_fetches_the_catalog_and_asks_again():
    sender = Worker(4)
    with pytest.raises(resp.ReplyError, match=r"TRYAGAIN .* have changed"):
        sender.query(Worker(5), 0)
    assert sender.version == 5
    with pytest.raises(resp.ReplyError, match="Unknown index"):
        sender.query(Worker(5), 0)
