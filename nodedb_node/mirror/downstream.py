"""A source's mirrors: their tokens, their admission on the mirror port, and what they report. Does I/O: the clock.

Invariant: every request is judged by the newest document known here, so a mirror that was removed gets nothing more.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
import time

import msgspec
from msgspec.structs import replace

from nodedb_node.membership.mirrors import (
    SILENT_S,
    MirroringState,
    MirrorRow,
    MirrorStatus,
    RegisteredMirror,
    SourceCredentials,
    source_status,
)
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import secure, tokens, transitions, wire
from nodedb_node.mirror.stream.source import LogServer

TOKEN_S = 86_400
ID_MIN = 1 << 28  # the lowest mirror id, so that every mirror's name has eight hex digits
UNKNOWN = "this token is not known, has expired or was removed: make another with nodedb-node mirror token"
TAKEN = (
    "this token belongs to another mirror: make another with nodedb-node mirror token; "
    "if this is a restored backup of that mirror, nodedb-node mirror promote makes it take writes"
)


class MirrorServer:
    """Authenticates this cluster's mirrors on one node, serves their requests and tracks their status."""

    def __init__(self, source: LogServer) -> None:
        self._source, self._node = source, source.node
        self._heard: dict[int, tuple[float, wire.MirrorReport]] = {}
        self._began_s = time.monotonic()

    async def create_token(self) -> str:
        number, secret = ID_MIN + secrets.randbelow((1 << 32) - ID_MIN), secrets.token_bytes(secure.SECRET_BYTES)
        mirror = RegisteredMirror(
            number, tokens.hash_secret(secret), self._node.owner, expires_s=int(time.time()) + TOKEN_S
        )
        identity = (await self._node.update_state(lambda state: transitions.add_mirror_token(state, mirror))).identity
        assert identity is not None
        return tokens.format_token(SourceCredentials(number, secret, secure.identity_fingerprint(identity)))

    async def revoke_expired_access(self) -> None:
        """Revokes expired unused tokens, and the secret that nodes knew before they left the cluster."""

        def decide(state: MirroringState) -> MirroringState:
            state = transitions.without_departed_nodes(
                state, self._node.view.hosts, secrets.token_bytes(secure.SECRET_BYTES)
            )
            return transitions.without_expired_tokens(state, int(time.time()))

        if decide(self._node.state) != self._node.state:
            await self._node.update_state(decide)

    # ---- requests ----

    def _authenticated_mirror(self, hello: wire.Hello) -> RegisteredMirror | None:
        digest = tokens.hash_secret(hello.secret)
        known = (one for one in self._node.state.mirrors if one.id == hello.receiver)
        return next((one for one in known if hmac.compare_digest(one.digest, digest)), None)

    def refusal_reason(self, hello: wire.Hello) -> str:
        """Returns why the client is refused, or "" to admit it. A mirror also admits its source, which will follow it
        after a switch."""
        identity, upstream = self._node.state.identity, self._node.state.upstream
        if hello.receiver == 0:
            return "" if identity is not None and hmac.compare_digest(hello.secret, identity.secret) else UNKNOWN
        is_source = upstream is not None and hmac.compare_digest(hello.secret, upstream.back_secret)
        return "" if is_source or self._authenticated_mirror(hello) else UNKNOWN

    def check_copy_allowed(self, hello: wire.Hello) -> None:
        """Raises Refused unless this cluster is a source, and the client is one of its nodes or mirrors."""
        if hello.receiver and self._authenticated_mirror(hello) is None:
            raise Refused(UNKNOWN)
        if self._node.state.upstream is not None:
            raise Refused("the source has become a mirror")

    def greet(self, hello: wire.Hello, asked: wire.DescribeCluster) -> wire.ClusterDescription:
        node, mirror = self._node, self._authenticated_mirror(hello)
        if why := self.refusal_reason(hello):
            raise Refused(why)
        if mirror is not None and mirror.owner not in ("", asked.owner):
            raise Refused(TAKEN)
        return wire.ClusterDescription(
            node=node.boot.node_id,
            owner=node.owner,
            folders=node.boot.folders,
            history=node.history,
            level=node.view.level,
            addresses=self._addresses(),
            is_mirror=node.state.upstream is not None,
            handover=node.state.handover,
            families=node.boot.families,
        )

    def _addresses(self) -> dict[str, tuple[str, int]]:
        """Returns the nodes' mirror addresses. A single node returns none, so its mirror keeps the address it
        dialled."""
        return self._node.addresses() if self._node.view.hosts else {}

    async def fetch(self, hello: wire.Hello, asked: wire.FetchLog, seen_as: str) -> wire.FetchLogReply:
        """Answers a mirror's request for log entries, and records its report. seen_as: the request's source address."""
        mirror, report = self._authenticated_mirror(hello), asked.report
        if mirror is None or report is None:
            raise Refused(UNKNOWN)
        if not mirror.owner:
            await self._node.update_state(
                lambda state: transitions.bind_token_to_mirror(state, hello.receiver, report.owner)
            )
            return await self.fetch(hello, asked, seen_as)
        if mirror.owner != report.owner:
            raise Refused(TAKEN)
        addresses = {node: (host or seen_as, port) for node, (host, port) in report.addresses.items()}
        self._heard[mirror.id] = time.monotonic(), replace(report, addresses=addresses)
        reply = replace(await self._source.fetch(mirror.id, asked), addresses=self._addresses())
        if not any(at.group == 0 for at in reply.positions):
            return reply
        await self._node.refresh()  # refresh the users, so that they are at least as new as the reply's log positions
        users = self._node.view.users
        digest = hashlib.sha256(msgspec.msgpack.encode(sorted(users.items()))).digest()
        return replace(reply, users=None if digest == asked.users_digest else users, users_digest=digest)

    # ---- status ----

    def recent_report(self, mirror: RegisteredMirror) -> wire.MirrorReport | None:
        """Returns the mirror's last status report with the lag as of now, or None if there is no recent report."""
        at_s, report = self._heard.get(mirror.id, (0.0, None))
        age_s = time.monotonic() - at_s
        if report is None or age_s > SILENT_S:
            return None
        return report if report.lag_ms is None else replace(report, lag_ms=report.lag_ms + int(age_s * 1000))

    def status(self) -> MirrorStatus:
        rows = []
        for mirror in self._node.state.mirrors_of(self._node.owner):
            if (report := self.recent_report(mirror)) is not None:
                rows.append(MirrorRow(mirror.name, report.state, report.lag_ms, report.transport))
                continue
            at_s, last = self._heard.get(mirror.id, (self._began_s, None))
            lag_ms = ((last and last.lag_ms) or 0) + int((time.monotonic() - at_s) * 1000)
            rows.append(MirrorRow(mirror.name, "disconnected", lag_ms))
        return source_status(rows)
