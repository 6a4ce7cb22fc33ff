"""The mirror process's own node: its workers and its shared documents, reached by way of control. Does I/O: it waits.

Invariant: the document `state` never goes back to an older version, and a change of it is decided on the newest one.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from nodedb_node.host.boot import BootParams
from nodedb_node.membership import documents
from nodedb_node.membership.mirrors import Address, MirroringState
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import wire
from nodedb_node.mirror.link import RpcConnection
from nodedb_node.mirror.wire import ClusterView, LogPosition
from nodedb_node.storage.audit import StoreAuditRunner

TRIES = 50
AGAIN_S = 0.05
SPREAD = struct.Struct("<IB")  # a transaction's command count and mode (csrc/groups/local/txn.h)
WRITES = 2


class LocalNodeClient:
    """The mirror process's client for its own node. `view` and `state` are cached until the next refresh."""

    def __init__(self, boot: BootParams, control: RpcConnection) -> None:
        self.boot, self._control = boot, control
        self.view, self.state, self._version = ClusterView(), MirroringState(), -1
        self.owner = boot.folders[-1]
        self.audits = StoreAuditRunner(boot.layout_dir, boot.workers)

    @property
    def has_state(self) -> bool:
        return self._version >= 0

    @property
    def history(self) -> str:
        """An id of the cluster's log history. It changes after a restore, a recovery or a promotion."""
        return f"{self.owner}-{self.view.recoveries}-{self.state.history}"

    def addresses(self) -> dict[str, Address]:
        """Returns the address of each node that has opened its mirror port, by node id."""
        hosts, ports = self.view.hosts or {self.boot.node_id: self.boot.host}, self.state.ports
        return {node: (host, ports[node]) for node, host in hosts.items() if node in ports}

    async def set_users(self, users: dict[bytes, bytes]) -> None:
        await self._control.call(wire.SetUsers(users), None)

    async def refresh(self) -> None:
        self.view = await self._control.call(wire.GetClusterView(), ClusterView)
        self._cache_if_newer(self.view.version, self.view.state)

    def _cache_if_newer(self, version: int, state: MirroringState) -> None:
        if version > self._version:
            self._version, self.state = version, state

    async def call_worker(self, worker: int, request: wire.ToWorker, kind: Any) -> Any:
        asked = wire.ForwardToWorker(worker, msgspec.msgpack.encode(request))
        reply: wire.WorkerReply = await self._control.call(asked, wire.WorkerReply)
        if reply.why:
            raise Refused(reply.why)
        return msgspec.msgpack.decode(reply.data, type=kind)

    async def positions(self, worker: int) -> list[LogPosition]:
        """Returns the log position of each of the worker's groups, or an empty list if the worker is down."""
        with suppress(Refused):
            return list(await self.call_worker(worker, wire.GetLogPositions(), list[LogPosition]))
        return []

    async def leads_group_zero(self) -> bool:
        """Whether this node leads group 0."""
        return any(at.group == 0 and at.closed_ms for at in await self.positions(0))

    async def call(self, *argv: bytes) -> bytes:
        reply: bytes = await self.call_worker(0, wire.RunInternalCommand(list(argv)), bytes)
        if reply.startswith(b"-"):
            raise Refused(reply[1:].decode(errors="replace").strip())
        return reply

    async def run_transaction(self, commands: Sequence[bytes]) -> bool:
        """Runs commands that reply 1 or 0 as one transaction. Returns whether all replied 1."""
        lines = (await self.call(b"nd.spread", SPREAD.pack(len(commands), WRITES), b"", b"".join(commands))).split(
            b"\r\n"
        )
        if error := next((line for line in lines if line.startswith(b"-")), None):
            raise Refused(error[1:].decode(errors="replace"))
        return lines.count(b":1") == len(commands)

    async def read_cluster_metadata(self, number: int) -> tuple[int, bytes]:
        version, data = await self.call_worker(0, wire.ReadDocument(number), tuple[int, bytes])
        return version, data

    async def update_state(
        self, decide: Callable[[MirroringState], MirroringState] = lambda state: state
    ) -> MirroringState:
        """Replaces the shared mirror document by decide(newest version), retrying on conflicts. Without `decide`, it
        only rereads the document. Raises Refused, and any exception of `decide`."""
        for _ in range(TRIES):
            version, data = await self.read_cluster_metadata(documents.MIRRORS)
            before = documents.decode_if_same_cluster(data, self.boot.cluster_id, MirroringState) or MirroringState()
            self._cache_if_newer(version, before)
            wanted = decide(before)
            if wanted == before:
                return wanted
            packed = documents.encode_with_cluster_id(self.boot.cluster_id, wanted)
            if await self.call(b"nd.state.set", b"%d" % documents.MIRRORS, b"%d" % version, packed) == b":1\r\n":
                self._cache_if_newer(version + 1, wanted)
                return wanted
            await asyncio.sleep(AGAIN_S)
        raise Refused("others keep changing the mirrors and the archive: try again")
