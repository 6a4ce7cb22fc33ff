"""Composition root of the mirror process, which control runs on every node while the cluster has a use for it.

Every node serves its logs. The node that leads group 0 also runs the receivers, and carries out operators' orders.
Does I/O: tasks, the listening socket and the clock.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from contextlib import closing, suppress
from functools import partial
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.host.boot import BootParams
from nodedb_node.lograte import LogRateLimiter
from nodedb_node.membership.mirrors import UNREACHED, MirroringState, MirroringStatus, MirrorTlsIdentity
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import secure, transitions, wire
from nodedb_node.mirror.archive.archiving import ArchiveManager
from nodedb_node.mirror.downstream import MirrorServer
from nodedb_node.mirror.link import READ_BYTES, ConnectionFailed, RpcConnection
from nodedb_node.mirror.node import LocalNodeClient
from nodedb_node.mirror.peers import LocalClusterClient
from nodedb_node.mirror.replica.roles import RoleManager
from nodedb_node.mirror.stream.source import CopyServer, LogServer
from nodedb_node.rpc import orders

POLL_S = 0.1
RELEASE_S = 1.0
DEPOSED_S = 2.0  # receivers keep running this long without the leader's lease, which may lapse during a split
LEADER_S = 10.0  # how long an operator's request waits for group 0 to have a leader
PORT_OFFSET = 2


class MirrorProcess:
    """Runs the mirror port, the archive writer and the follower of one node."""

    def __init__(self, boot: BootParams) -> None:
        self._boot = boot
        self._server: asyncio.Server | None = None
        self._opening = asyncio.Lock()
        self._port_problem = ""
        self._led_s = -DEPOSED_S
        self._released_s = 0.0
        self._peers: LocalClusterClient | None = None
        self._lines = LogRateLimiter()

    async def main(self) -> None:
        """Runs until the connection to the control process closes."""
        reader, writer = await asyncio.open_unix_connection(
            sock=socket.socket(fileno=self._boot.link_fd), limit=READ_BYTES
        )
        control = RpcConnection(reader, writer, self._handle_admin_request)
        self._node = LocalNodeClient(self._boot, control)
        self._source = LogServer(self._node)
        self._archiving, self._downstream = ArchiveManager(self._source), MirrorServer(self._source)
        self._roles = RoleManager(self._source, self._downstream)
        while not control.ended.done():
            try:
                await self._run_periodic_work()
            except Refused as error:
                log.debug("the mirror process waits", why=error)
            await asyncio.sleep(POLL_S)

    async def _run_periodic_work(self) -> None:
        node = self._node
        await node.refresh()
        if not node.has_state:
            return
        leads = await self._check_leadership()
        self._archiving.start_or_stop_writer(leads, self._was_leader_recently)
        self._roles.start_or_stop_task(leads, self._was_leader_recently)
        if time.monotonic() > self._released_s + RELEASE_S:
            self._released_s = time.monotonic()
            self._source.delete_consumed_segments(node.state.receivers(node.owner))
        if len(node.view.hosts) > 1 or node.state.mirrors or node.state.upstream:
            await self._listen()
        if leads:
            await self._downstream.revoke_expired_access()

    async def _check_leadership(self) -> bool:
        leads = await self._node.leads_group_zero()
        self._led_s = time.monotonic() if leads else self._led_s
        return leads

    @property
    def _was_leader_recently(self) -> bool:
        return time.monotonic() < self._led_s + DEPOSED_S

    # ---- the port ----

    async def _listen(self) -> int:
        """Opens the port, tells the other nodes its number, and returns it."""
        boot, identity = self._boot, self._node.state.identity
        if identity is None:
            raise Refused("the cluster has no identity for its mirror port yet")
        async with self._opening:
            fixed = boot.config.mirror.port or (boot.config.peers.port and boot.config.peers.port + PORT_OFFSET)
            for wanted in [fixed] if fixed else [self._node.state.ports.get(boot.node_id, 0), 0]:
                self._server = self._server or await self._open_port(wanted, identity)
        if self._server is None:
            raise Refused(self._port_problem)
        port = self._server.sockets[0].getsockname()[1]

        def announce(state: MirroringState) -> MirroringState:
            return replace(state, ports=state.ports | {boot.node_id: port})

        if self._node.state.ports.get(boot.node_id) != port:
            await self._node.update_state(announce)
        return int(port)

    async def _open_port(self, port: int, identity: MirrorTlsIdentity) -> asyncio.Server | None:
        host, context = self._boot.ports.peers_host, secure.server_tls_context(identity)
        try:
            listening = secure.listening_socket(host, port)
            server = await asyncio.start_server(
                self._serve_connection,
                sock=listening,
                ssl=context,
                ssl_handshake_timeout=secure.GREETING_S,
                limit=READ_BYTES,
            )
        except OSError as error:
            why = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror
            problem = f"TCP port {port} on {host} cannot be opened ({why}): set [mirror] port to a free one"
            if problem != self._port_problem:
                log.error("the mirror port is closed", why=problem)
            self._port_problem = problem
            return None
        try:
            if self._boot.config.mirror.quic:
                secure.listen_quic(host, listening.getsockname()[1], identity, self._serve_connection)
        except OSError as error:
            log.warning("the mirror port cannot be opened for UDP, so mirrors use TCP", why=error)
        return server

    async def _serve_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        address = (writer.get_extra_info("peername") or ("",))[0].removeprefix("::ffff:")
        with closing(writer), closing(CopyServer(self._source)) as copies:
            try:
                hello = await secure.authenticate_client(reader, writer, self._downstream.refusal_reason)
            except Refused as error:
                if (suppressed := self._lines.take(0, time.monotonic_ns() // 1000)) is not None:
                    log.warning("a mirror connection was refused", address=address, why=error, suppressed=suppressed)
                return
            link = RpcConnection(reader, writer, partial(self._handle_peer_request, hello, copies, address))
            while not (await asyncio.wait([link.ended], timeout=RELEASE_S))[0]:
                if self._downstream.refusal_reason(hello):  # the client's secret was revoked
                    link.close()

    async def _handle_peer_request(self, hello: wire.Hello, copies: CopyServer, address: str, body: bytes) -> Any:
        match request := msgspec.msgpack.decode(body, type=wire.ToNode):
            case wire.DescribeCluster():
                return self._downstream.greet(hello, request)
            case wire.FetchLog() if hello.receiver:
                return await self._downstream.fetch(hello, request, address)
            case wire.FetchLog():
                return await self._source.fetch(0, request)
            case wire.CopyRows():
                self._downstream.check_copy_allowed(hello)
                return await copies.copy(request)
            case wire.GetVShardHashes():
                if hello.receiver:
                    self._downstream.check_copy_allowed(hello)
                return await self._source.hashes(request)
            case wire.CheckStoredRows(token):
                if hello.receiver:
                    self._downstream.check_copy_allowed(hello)
                return self._node.audits.poll(token)
            case wire.ForwardAdminRequest() if hello.receiver == 0:
                order = msgspec.msgpack.decode(request.order, type=orders.MirrorOrder)
                return (
                    msgspec.msgpack.encode(await self._run_admin_request(order))
                    if await self._check_leadership()
                    else None
                )
        raise Refused("a mirror cannot give orders")

    # ---- orders ----

    async def _handle_admin_request(self, body: bytes) -> Struct | msgspec.Raw:
        """Handles an operator's request. Most are forwarded to the leader of group 0, which runs the receivers."""
        order = msgspec.msgpack.decode(body, type=orders.MirrorOrder)
        await self._node.refresh()
        if isinstance(order, orders.StartArchive | orders.CreateMirrorToken | orders.FollowSource):
            await self._ensure_certificate_and_secret()
            return await self._run_admin_request(order)
        if isinstance(order, orders.RemoveMirror):
            return await self._run_admin_request(order)
        end_s = time.monotonic() + (0 if isinstance(order, orders.GetMirroringStatus) else LEADER_S)
        while not await self._check_leadership():
            if (answer := await self._forward_to_leader(body)) is not None:
                if not isinstance(order, orders.GetMirroringStatus):
                    with suppress(Refused):  # so that this node's status shows the outcome at once
                        await self._node.update_state()
                return msgspec.Raw(answer)
            if time.monotonic() > end_s and isinstance(order, orders.StopArchive):
                break
            if time.monotonic() > end_s:
                raise Refused(f"{UNREACHED}: see nodedb-node status, and [mirror] port")
            await asyncio.sleep(POLL_S)
        return await self._run_admin_request(order)

    async def _forward_to_leader(self, order: bytes) -> bytes | None:
        if self._node.state.identity is None:
            await self._node.update_state()
        if self._node.state.identity is None:
            raise Refused("this cluster has neither an archive nor mirrors")
        peers = self._peers = self._peers or LocalClusterClient(self._source)
        others = [node for node in peers.nodes() if node != self._boot.node_id]
        calls = [
            asyncio.ensure_future(peers.call(node, wire.ForwardAdminRequest(order), bytes | None)) for node in others
        ]
        try:
            for call in asyncio.as_completed(calls):
                with suppress(ConnectionFailed):
                    if (answer := await call) is not None:
                        return bytes(answer)
        finally:
            for task in calls:
                task.cancel()
        return None

    async def _ensure_certificate_and_secret(self) -> None:
        """Creates the certificate and secret of the mirror port, unless the cluster has them."""
        await self._node.update_state(
            lambda state: replace(state, identity=state.identity or secure.new_tls_identity())
        )

    async def _run_admin_request(self, order: orders.MirrorOrder) -> Struct:
        match order:
            case orders.GetMirroringStatus():
                self._archiving.start_or_stop_writer(True, True)
                self._roles.start_or_stop_task(True, True)
                return MirroringStatus(self._archiving.status(), self._roles.status())
            case orders.StartArchive():
                await self._archiving.start(order)
            case orders.StopArchive(force):
                return await self._archiving.stop(force)
            case orders.CreateMirrorToken():
                host = self._node.view.hosts.get(self._boot.node_id) or self._boot.host or socket.gethostname()
                return orders.MirrorToken(host, await self._listen(), await self._downstream.create_token())
            case orders.RemoveMirror(name):
                await self._node.update_state(lambda state: transitions.remove_mirror(state, name))
            case orders.FollowSource():
                await self._roles.follow(order)
            case orders.WaitForMirror():
                return await self._roles.wait(order)
            case orders.VerifyMirror():
                return await self._roles.verify(order)
            case orders.AuditMirror(token):
                return await self._roles.check_stored_rows(token)
            case orders.PromoteMirror(force):
                if not force:
                    await self._roles.check_promotion()
                return await self._roles.promote()
            case orders.SwitchMirrorRoles(name):
                return await self._roles.switch_roles(name)
        return orders.SuccessReply()
