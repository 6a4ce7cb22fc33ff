"""Answers join requests, on the TCP port with the same number as control's QUIC port. Does I/O: sockets.

Invariant: the server answers only while some token is valid, or the node has the cluster's secret. A connection carries
one join, bounded in size and time, and a client without a token or the secret learns only that it lacks them. A join is
one change of the member list. A node that asks again gets the same number, so a lost reply does no harm. Every
request is recorded in the audit log before its reply (joinaudit.py).
"""

from __future__ import annotations

import asyncio
import platform
import secrets
import socket
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from nodedb_node import __version__, log
from nodedb_node.clocks.system import wall_s
from nodedb_node.control.joinaudit import JoinAudit
from nodedb_node.control.membership import Decide, MembershipManager
from nodedb_node.errors import UNREADABLE, StartError
from nodedb_node.host.boot import BootParams
from nodedb_node.host.secret import derive_key_from_secret_file
from nodedb_node.lograte import LogRateLimiter
from nodedb_node.membership import forming, joinwire, levels, rules
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.membership.documents import UsersDocument
from nodedb_node.membership.joinwire import BY_SECRET, EncryptedMessage, JoinReply, JoinRequest
from nodedb_node.membership.rules import Refused
from nodedb_node.metadata.security import ChangeRefused
from nodedb_node.rpc.orders import JoinRecord, ListJoinsReply
from nodedb_node.supervisor.forming import read_frame
from nodedb_node.transport.credentials.authority import RequestError
from nodedb_node.transport.peer_port import PeerPort

if TYPE_CHECKING:
    from nodedb_node.control.safety import QuorumGuard

REQUEST_S = 10.0
AT_ONCE = 8
Certify = Callable[[Node, bytes, bytes], Awaitable[tuple[bytes, dict[bytes, bytes]]]]


class JoinServer:
    """The join server of one control process. `certify` returns a joining node's certificate and the rows of the
    security catalog. `users` returns the users with their version. `safety` returns None without peers."""

    def __init__(
        self,
        boot: BootParams,
        membership: MembershipManager,
        certify: Certify,
        users: Callable[[], tuple[UsersDocument, int]],
        safety: Callable[[], QuorumGuard | None],
    ) -> None:
        self._boot, self._membership, self._certify, self._safety = boot, membership, certify, safety
        self._users = users
        self.port = PeerPort(boot.ports.peers_host, boot.ports.peers[0])
        self._serving: set[asyncio.Task[None]] = set()
        self._open = asyncio.Semaphore(AT_ONCE)
        self._lines = LogRateLimiter()
        self._audit = JoinAudit(boot.data_dir)
        # Returns the encoded records of the other nodes that answer, by node id.
        self.fetch_records: Callable[[], Awaitable[Mapping[str, bytes]]] | None = None

    async def update_listener(self) -> None:
        """Starts or stops taking requests, according to whether anyone could join. Called every second."""
        now_s = wall_s()
        wanted = self._boot.config.peers.secret_file or any(one.expires_s > now_s for one in self._membership.tokens)
        self.port.on_join = self._accept if wanted else None
        self.port.update(asyncio.get_running_loop())

    def _accept(self, connection: socket.socket) -> None:
        self._serving.add(task := asyncio.create_task(self._serve(connection)))
        task.add_done_callback(self._serving.discard)

    async def _serve(self, connection: socket.socket) -> None:
        reader, writer = await asyncio.open_connection(sock=connection, limit=joinwire.REQUEST_BYTES_MAX)
        try:
            async with asyncio.timeout(REQUEST_S), self._open:
                writer.write(await self._handle_request(reader, writer))
                await writer.drain()
        except (OSError, TimeoutError, asyncio.IncompleteReadError) as error:
            log.debug("a join connection ended", why=str(error) or type(error).__name__)
        finally:
            writer.close()

    async def _handle_request(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes:
        """Reads and handles a join request. Returns the encoded final reply, which accepts or refuses the node."""
        sock, challenge, token = writer.get_extra_info("socket"), b"", ""
        address = sock.getpeername()[0]
        try:
            sealed = await read_frame(reader, joinwire.REQUEST_BYTES_MAX)
            token = sealed.token
            key = self._authentication_key(sealed)
            if token == BY_SECRET:
                challenge, me = secrets.token_bytes(joinwire.NONCE_BYTES), self._membership.me
                presence = forming.NodePresence(forming.canonical_host_port(me.host, me.peers), self._boot.cluster_id)
                writer.write(joinwire.presence_reply_frame(sealed, key, presence, challenge))
                sealed = await read_frame(reader, joinwire.REQUEST_BYTES_MAX)
            request = joinwire.decrypt_message(sealed, key, JoinRequest, challenge)
        except (ValueError, Refused, StartError) as error:
            self._log_refusal(address, str(error))
            try:
                await self._audit.unauthenticated.add(_new_audit_record(token, address, "refused", reason=str(error)))
            except OSError as failure:
                self._log_refusal(address, f"and it could not be recorded: {failure}")
            return joinwire.refusal_frame(
                "it cannot read its own secret" if isinstance(error, StartError) else str(error)
            )
        answer = await self._admit_and_audit(token, request, sock)
        if answer.why:
            self._log_refusal(address, answer.why)
        return joinwire.encrypt_frame(token, key, answer, secrets.token_bytes(joinwire.NONCE_BYTES), sealed.nonce)

    async def _admit_and_audit(self, token: str, request: JoinRequest, sock: socket.socket) -> JoinReply:
        """Handles an authenticated request. It is recorded first, so that a crash or a timeout leaves a trace."""
        file = self._audit.authenticated
        try:
            begun = await file.add(
                _new_audit_record(token, sock.getpeername()[0], "unknown", node_id=request.node.node_id)
            )
            answer = await self._admit_node(token, request, sock)
            outcome = "refused" if answer.why else "admitted"
            await file.add(replace(begun, outcome=outcome, number=answer.number, reason=answer.why), replaces=begun)
        except OSError as error:
            return JoinReply(
                why=f"the member cannot record the join ({error.strerror}): repair its disk, or ask another"
            )
        return answer

    def own_records(self) -> bytes:
        """Returns this node's join audit records, encoded for a reply to another node."""
        return msgspec.msgpack.encode(self._audit.records)

    async def records(self) -> ListJoinsReply:
        """Collects the audit records of all nodes."""
        fetched = await self.fetch_records() if self.fetch_records else {}
        cluster, found = self._membership.cluster, {self._membership.me.number: self._audit.records}
        nodes = cluster.nodes if cluster else ()
        for node in [node for node in nodes if node.node_id in fetched]:
            with suppress(*UNREADABLE):  # the node is then listed as missing
                found[node.number] = msgspec.msgpack.decode(fetched[node.node_id], type=list[JoinRecord])
        return ListJoinsReply(found, [node.number for node in nodes if node.number not in found])

    def _authentication_key(self, sealed: EncryptedMessage) -> bytes:
        """Returns the key of the join token, or of the cluster's secret, that the request names. Raises Refused."""
        if sealed.token == BY_SECRET:
            if not self._boot.config.peers.secret_file:
                raise Refused(forming.NO_SECRET)
            return derive_key_from_secret_file(self._boot.config.peers.secret_file)
        token = next((one for one in self._membership.tokens if one.id == sealed.token), None)
        if token is None:
            raise Refused("this token is not known, or was revoked: create another with nodedb-node token create")
        return token.key

    def _log_refusal(self, address: str, why: str) -> None:
        suppressed = self._lines.take(0, time.monotonic_ns() // 1000)
        if suppressed is not None:
            log.warning("a join request was refused", address=address, why=why, suppressed=suppressed)

    async def _plan_removal_of_old_identity(self, cluster: Cluster, request: JoinRequest) -> Decide | None:
        """Returns the change that removes the old member entry of a node that rejoins without its data, or None."""
        number = rules.node_at_same_address(cluster, request.node) if request.keeps_host else 0
        safety = self._safety()
        return await safety.plan_rejoin_removal(number) if number and safety else None

    async def _admit_node(self, token: str, request: JoinRequest, sock: socket.socket) -> JoinReply:
        try:
            members = self._membership.members
            if token != BY_SECRET:
                rules.find_valid_token(members, token, request.node.node_id, wall_s())
            self._check_compatibility(request, members.cluster)
            seen_as, here_as = sock.getpeername()[0], sock.getsockname()[0]
            vacate = await self._plan_removal_of_old_identity(members.cluster, request) if token == BY_SECRET else None
            members, node = await self._membership.join(token, request, seen_as, here_as, vacate)
            certificate, rows = await self._certify(node, request.certificate_request, request.sealing_key)
            machine, families = platform.machine(), self._boot.families
            return JoinReply("", members.cluster, node.number, certificate, rows, machine, families, *self._users())
        except (Refused, ChangeRefused, RequestError, TimeoutError) as error:
            return JoinReply(why=str(error) or "the cluster did not decide in time: try again")

    def _check_compatibility(self, request: JoinRequest, cluster: Cluster) -> None:
        if request.machine != platform.machine():
            raise Refused(joinwire.architecture_mismatch(platform.machine(), request.machine))
        if request.level < (levels.OLDEST if cluster.admits_last_release else levels.OWN):
            line = f"version {request.version} is too old for this cluster: install {__version__}, which its nodes run"
            raise Refused(line)
        try:
            conflict = request.families.conflict(self._boot.families)
        except ValueError as error:
            raise Refused(f"[keys] families: {error}") from error
        if conflict:
            raise Refused(f"this cluster {conflict}; a node that joins takes the cluster's, so remove that setting")
        insecure = self._boot.config.peers.security == "insecure"
        if insecure != (not request.certificate_request):
            how = "insecure" if insecure else "mtls"
            raise Refused(f"this cluster uses --peers {how}: start with that option")


def _new_audit_record(token: str, address: str, outcome: str, node_id: str = "", reason: str = "") -> JoinRecord:
    now_s = wall_s()
    return JoinRecord(
        first_s=now_s, last_s=now_s, token=token, address=address, node_id=node_id, outcome=outcome, reason=reason
    )
