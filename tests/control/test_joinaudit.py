"""Join requests are recorded durably before their reply, within a bound."""

# Proves: M3

import asyncio
import errno
import platform
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from nodedb_node.config import Config
from nodedb_node.control import joinaudit
from nodedb_node.control.joinaudit import JoinAudit
from nodedb_node.control.joinserver import JoinServer
from nodedb_node.membership import joinwire, levels, rules
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.membership.documents import MembersDocument

NONCE = bytes(joinwire.NONCE_BYTES)
FIRST = Node(1, "a" * 40, "10.0.0.1", 6379, 7000, 6490, 6500)
_, TOKEN = rules.new_join_token(bytes(rules.TOKEN_BYTES), 0, 1 << 40, 1)


class Member:
    """A join server whose member list is in memory."""

    def __init__(self, path: Path) -> None:
        self.members = MembersDocument(Cluster("c" * 32, 8, 1, (FIRST,)), (TOKEN,))
        self.tokens, self.me, self.cluster, self.path = (TOKEN,), FIRST, None, path
        self.hangs = False
        ports = SimpleNamespace(peers_host="127.0.0.1", peers=[0])
        boot: Any = SimpleNamespace(data_dir=str(path), config=Config(), families=(), ports=ports)
        this: Any = self
        self.server = JoinServer(boot, this, self.certify, lambda: (None, 0), lambda: None)

    async def certify(self, *_: object) -> tuple[bytes, dict[bytes, bytes]]:
        if self.hangs:
            raise asyncio.CancelledError
        return b"", {}

    async def join(self, token: str, request: joinwire.JoinRequest, *_: object) -> tuple[MembersDocument, Node]:
        self.members, node = rules.add_node_using_token(self.members, token, request.node, 1)
        return self.members, node

    def ask(self, node: int, token: str = TOKEN.id, key: bytes = TOKEN.key) -> joinwire.EncryptedMessage:
        joiner = Node(0, str(node) * 40, f"10.0.0.{node}", 6379, 7000, 6490, 6500)
        request = joinwire.JoinRequest("x", joiner, 0, b"csr", level=levels.OWN, machine=platform.machine())
        sock = SimpleNamespace(getpeername=lambda: (joiner.host, 1), getsockname=lambda: (FIRST.host, 1))
        writer: Any = SimpleNamespace(get_extra_info=lambda _: sock)

        async def exchange() -> bytes:
            reader = asyncio.StreamReader()
            reader.feed_data(joinwire.encrypt_frame(token, key, request, NONCE))
            return await self.server._handle_request(reader, writer)

        return joinwire.decode_frame(asyncio.run(exchange())[4:])

    def stored(self) -> list[tuple[str, str, int, int]]:
        """What a restarted process would find."""
        return [(one.address, one.outcome, one.number, one.count) for one in JoinAudit(str(self.path)).records]


def test_each_use_and_refusal_is_on_disk_when_its_reply_is_ready(tmp_path: Path) -> None:
    member = Member(tmp_path)
    member.ask(2)
    assert member.stored() == [("10.0.0.2", "admitted", 2, 1)]
    member.ask(3)
    member.ask(4, key=bytes(32))
    member.ask(5, token="unknown")
    member.ask(3)
    assert member.stored()[1:] == [
        ("10.0.0.3", "refused", 0, 2),
        ("10.0.0.4", "refused", 0, 1),
        ("10.0.0.5", "refused", 0, 1),
    ]
    reasons = [one.reason for one in asyncio.run(member.server.records()).records[1]]
    assert "used up" in reasons[1] and "another token" in reasons[2] and "not known" in reasons[3]


def test_an_interrupted_join_leaves_a_record(tmp_path: Path) -> None:
    member = Member(tmp_path)
    member.hangs = True
    with pytest.raises(asyncio.CancelledError):
        member.ask(2)
    assert member.stored() == [("10.0.0.2", "unknown", 0, 1)]


def test_unauthenticated_requests_displace_only_each_other(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(joinaudit, "UNAUTHENTICATED_MAX", 2)
    member = Member(tmp_path)
    member.ask(2)
    for node in range(3, 8):
        member.ask(node, token="x" * 5000)
    assert [row[0] for row in member.stored()] == ["10.0.0.2", "10.0.0.6", "10.0.0.7"]
    assert (tmp_path / "joins-unauthenticated.json").stat().st_size < 2000


def test_a_join_that_cannot_be_recorded_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(joinaudit, "replace_file", full)
    member = Member(tmp_path)
    answer = joinwire.decrypt_message(member.ask(2), TOKEN.key, joinwire.JoinReply, NONCE)
    assert "cannot record the join (No space" in answer.why and member.members.cluster.nodes == (FIRST,)


def test_a_damaged_file_is_set_aside(tmp_path: Path) -> None:
    (tmp_path / "joins.json").write_text("[{")
    member = Member(tmp_path)
    member.ask(2)
    assert len(member.stored()) == 1 and (tmp_path / "joins.json.damaged").read_text() == "[{"
