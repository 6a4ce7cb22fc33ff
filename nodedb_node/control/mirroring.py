"""Runs the mirror process while the cluster has an archive or mirrors, and connects it to the workers.

Invariant: a cluster that uses neither has no such process and keeps no log segments. Control itself bounds the kept
segments, so a mirror process that hangs cannot fill the disk. Does I/O: it starts a process.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.admin.loops import LoopMetrics
from nodedb_node.control.membership import resolve_future
from nodedb_node.control.usersync import UserSync
from nodedb_node.errors import StartError
from nodedb_node.host.boot import BootParams
from nodedb_node.membership import documents, levels
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.mirrors import (
    MirroringState,
    MirroringStatus,
    estimate_mirror_status,
    source_link_for_role_reply,
)
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import wire
from nodedb_node.mirror.link import READ_BYTES, RpcConnection
from nodedb_node.mirror.stream import retention
from nodedb_node.rpc import orders
from nodedb_node.supervisor.run import spawn

LOOK_S = 1.0
STATUS_S = 3.0
ROLE_S = 20.0  # how long a status request waits for worker 0 to report whether the cluster is a mirror
IDLE_S = 5.0  # an otherwise unused mirror process is stopped this long after the last operator request


class MirrorProcessManager:
    """Manages the process that feeds mirror clusters and the archive. The cached `status` is at most a second old, as
    long as the leader of Raft group 0 responds."""

    def __init__(
        self, boot: BootParams, users: UserSync, cluster: Callable[[], Cluster | None], loop: LoopMetrics
    ) -> None:
        self._boot, self._users, self._cluster, self.loop = boot, users, cluster, loop
        self._logs, self._owner = retention.log_directories(boot), boot.folders[-1]
        self._link: RpcConnection | None = None
        self._pid = 0
        self._starting = asyncio.Lock()
        self._orders, self._ordered_s = 0, -IDLE_S
        self._keeps: bool | None = None
        self._state = MirroringState()
        self._status, self._status_s = MirroringStatus(), time.monotonic()
        self._changed, self._told = asyncio.Event(), asyncio.Event()
        self._kept_bytes = 0
        users.documents.watch(documents.MIRRORS, self._on_document)
        self._on_document()

    def _on_document(self) -> None:
        """Adopts a changed list of mirror clusters. If a mirror or the archive needs the log, starts retaining log
        segments now, before that consumer can learn of the change."""
        # Restart the mirror process's idle timer: if this change ends mirroring, the operator's request that made it
        # may still be waiting for that process's reply.
        if self._state.is_active(self._owner):
            self._ordered_s = time.monotonic()
        self._state = self._users.documents.read(documents.MIRRORS, MirroringState) or MirroringState()
        if self._state.receivers(self._owner):
            with suppress(OSError):  # the disk is full; the next periodic check tries again
                retention.start_keeping_segments(self._logs)
        self._users.shared.are_mirrored = self._state.upstream is not None
        self._changed.set()
        if self._users.documents.known(documents.MIRRORS):
            self._told.set()
        self._send_source_link()

    def _send_source_link(self) -> None:
        if self._told.is_set():
            self._users.broadcast_mirror_source(source_link_for_role_reply(self._state, self.status.mirror))

    @property
    def _is_needed(self) -> bool:
        is_asked = self._orders or time.monotonic() < self._ordered_s + IDLE_S
        return bool(is_asked or self._state.is_active(self._owner))

    async def run(self) -> None:
        while True:
            self._changed.clear()
            began = time.perf_counter()
            try:
                await self._update_retention_and_process()
            except (OSError, StartError) as error:
                self.loop.record_error(error)
                log.error("the mirror process or its log segments cannot be seen to; will retry", why=error)
            self.loop.record_run(time.perf_counter() - began)
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_S if self._link or self._is_needed else None):
                    await self._changed.wait()

    async def _update_retention_and_process(self) -> None:
        config, keeps = self._boot.config, bool(self._state.receivers(self._owner))
        if keeps:
            retention.start_keeping_segments(self._logs)
            limits = config.mirror.log_bytes_max, config.wal.floor_bytes
            self._kept_bytes = await asyncio.to_thread(retention.enforce_size_limit, self._logs, *limits)
        elif self._keeps is not False and self._users.documents.known(documents.MIRRORS):
            await asyncio.to_thread(retention.stop_keeping_segments, self._logs)
            self._kept_bytes = 0
        self._keeps = keeps if self._users.documents.known(documents.MIRRORS) else None
        if self._is_needed:
            await self._ensure_process()
            await self._refresh_status()
        else:
            await self.stop()

    # ---- the process ----

    async def _ensure_process(self) -> RpcConnection:
        async with self._starting:
            if self._link is not None and self._link.ended.done():
                log.error("the mirror process has ended, and is started again", pid=self._pid)
                await self.stop()
            if self._link is None:
                own, other = socket.socketpair()
                with other:
                    self._pid = spawn("nodedb_node.mirror", self._child_boot_params(other.fileno()), "boot-mirror")
                reader, writer = await asyncio.open_unix_connection(sock=own, limit=READ_BYTES)
                self._link = RpcConnection(reader, writer, self._handle_child_request)
                self._status_s = self._status_s if self._status != MirroringStatus() else time.monotonic()
            return self._link

    def _child_boot_params(self, link_fd: int) -> BootParams:
        """Returns the mirror process's start-up settings: none of control's descriptors, and no pinning to a core."""
        boot = self._boot
        cores = sorted({core for some in (boot.pins[0], *boot.background) for core in some})
        nothing: dict[str, Any] = {"shm_fd": -1, "status_fd": -1, "lane_fd": -1, "bell_fds": [], "board_fds": []}
        nothing |= {"door_fds": [], "journal_fds": [], "background_fd": -1, "ledger_fd": -1}
        nothing |= {"inboxes": {}, "sql_counts_fd": -1, "settings_fd": -1}
        return replace(boot, **nothing, link_fd=link_fd, supervisor_pid=os.getpid(), pins=[cores], memory_nodes=[-1])

    async def stop(self) -> None:
        """Kills the mirror process, which holds no state that could be lost."""
        if self._link is not None:
            link, pid, self._link = self._link, self._pid, None
            link.close()
            os.kill(pid, signal.SIGKILL)
            await asyncio.to_thread(os.waitpid, pid, 0)

    async def _handle_child_request(self, body: bytes) -> msgspec.Raw | wire.ClusterView | None:
        request = msgspec.msgpack.decode(body, type=wire.ToControl)
        if isinstance(request, wire.ForwardToWorker):
            ended: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()
            self._users.forward_mirror_request(request.worker, request.request, partial(resolve_future, ended))
            if (reply := await ended) is None:
                raise Refused(f"worker {request.worker} of this node is not running: try again in a moment")
            return msgspec.Raw(reply)
        if isinstance(request, wire.SetUsers):
            stored: asyncio.Future[str] = asyncio.get_running_loop().create_future()
            self._users.adopt_source_users(request.users, partial(resolve_future, stored))
            if why := await stored:
                raise Refused(f"the source's users cannot be stored: {why}")
            return None
        cluster, shared = self._cluster(), self._users.documents
        return wire.ClusterView(
            version=shared.version(documents.MIRRORS),
            state=self._state,
            hosts={node.node_id: node.host for node in cluster.nodes} if cluster else {},
            level=cluster.level_in_use if cluster else levels.OWN,
            recoveries=cluster.recoveries if cluster else 0,
            users=self._users.shared.workers.users,
        )

    # ---- operators ----

    @property
    def status(self) -> MirroringStatus:
        return estimate_mirror_status(
            self._state, self._owner, self._status, time.monotonic() - self._status_s, time.time_ns() // 1_000_000
        )

    def facts(self) -> tuple[MirroringStatus, int]:
        """Returns the mirroring status, and the bytes of log that this node keeps for mirrors and the archive."""
        return self.status, self._kept_bytes

    async def _refresh_status(self) -> None:
        if self._link is not None:
            with suppress(Refused, TimeoutError):  # keep the last status, which is reported with its age
                async with asyncio.timeout(STATUS_S):
                    self._status = await self._link.call(orders.GetMirroringStatus(), MirroringStatus)
                    self._status_s = time.monotonic()
        self._send_source_link()

    async def _wait_for_role(self) -> None:
        try:
            async with asyncio.timeout(ROLE_S):
                await self._told.wait()
        except TimeoutError:
            raise Refused("this node has not read the cluster's role yet: try again when it has started") from None

    async def handle_admin_request(self, order: orders.MirrorOrder) -> Struct:
        """Executes an operator's archive or mirror request, and returns the reply. Raises Refused."""
        if isinstance(order, orders.GetMirroringStatus):
            await self._wait_for_role()
            await self._refresh_status()
            return self.status
        self._orders += 1
        try:
            answer: Struct = await (await self._ensure_process()).call(
                order, orders.ANSWERS.get(type(order), orders.SuccessReply)
            )
            return answer
        except StartError as error:
            raise Refused(str(error)) from error
        finally:
            self._orders, self._ordered_s = self._orders - 1, time.monotonic()
            self._changed.set()
