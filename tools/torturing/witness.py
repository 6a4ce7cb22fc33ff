"""The servers that say what is right: Redis, and a second node for the keys whose types Redis lacks.

They get plain commands, one after the other. The second node has one worker, keeps all rows in memory and is never
disrupted.
"""

import contextlib
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.clients import differential, differential_streams, reference
from tools.support.cluster import LocalCluster
from tools.support.ports import free_ports
from tools.support.raw import ARRAY, BULK, ERROR, SET, RawConnection, elements, encode, text, texts
from tools.torturing import keys
from tools.torturing.events import Command, Finding
from tools.torturing.replies import Redis8Reply
from tools.torturing.subject import PATIENT, REPLY_S, kill_all_nodes, start_all
from tools.torturing.ways import ExecutedCommand

REDIS_OPTIONS = ("--proto-max-bulk-len", "16777216", "--hz", "200")  # hz: how soon a blocking command times out
AT_PEACE = {"NODEDB_STORE_DIRTY_BYTES_MAX": "512MB", "NODEDB_STORE_MEMORY_BYTES_MAX": "1GB"}
BY_LABEL = (b"TS.QUERYINDEX", b"TS.MGET", b"TS.MRANGE")
_PEER = b"\r\n" + keys.PEER


class ReferenceServers:
    """Both servers as one."""

    def __init__(self, redis_port: int, peer_port: int, redis: str) -> None:
        self._ports, self._redis = (redis_port, peer_port), redis
        self._links: list[RawConnection] = []
        self._modes = [(0, 2), (0, 2)]  # the database and the protocol of each link

    def reset(self) -> None:
        """Start again with no keys."""
        self.close()
        self._links, self._modes = [RawConnection(port, timeout_s=REPLY_S) for port in self._ports], [(0, 2), (0, 2)]
        self._run_on_both_servers((b"FLUSHALL",), 0)

    def close(self) -> None:
        for link in self._links:
            link.close()

    def keys(self, db: int) -> list[bytes]:
        return sorted(key for reply in self._run_on_both_servers((b"KEYS", b"*"), db) for key in texts(reply))

    def ask(self, commands: Sequence[Command], db: int) -> list[bytes]:
        return self.repeat([ExecutedCommand(command, db, None) for command in commands])

    def repeat(self, ran: Sequence[ExecutedCommand]) -> list[bytes]:
        """Run what the node ran; returns the replies that it should have given."""
        if self._redis == reference.NEWER:
            return [Redis8Reply(reply) for reply in self._replay_commands(ran)]
        replies: list[bytes] = []
        for at, one in enumerate(ran):
            if creations := differential_streams.consumers_created(one.command):
                replies += self._replay_commands(ran[len(replies) : at + 1])
                if replies[-1][0] != ERROR:  # Redis 7.0 has not created a consumer that got nothing
                    self._replay_commands([ExecutedCommand(command, one.db, None) for command in creations])
        return replies + self._replay_commands(ran[len(replies) :])

    def _replay_commands(self, ran: Sequence[ExecutedCommand]) -> list[bytes]:
        requests: list[list[bytes]] = [[], []]
        places = [self._queue_command(one, requests) for one in ran]
        replies = self._send_and_read_replies(requests)
        found = [replies[server][at] for server, at in places]
        return [
            _expected_spop_reply(one, reply) if _spop_members(one) else reply
            for one, reply in zip(ran, found, strict=True)
        ]

    def _queue_command(self, ran: ExecutedCommand, requests: list[list[bytes]]) -> tuple[int, int]:
        command, name = ran.command, ran.command[0].upper()
        if popped := _spop_members(ran):
            command = (b"SREM", command[1], *popped)
        encoded = encode(command)
        server = int(_PEER in encoded or name in BY_LABEL)
        for one in (0, 1) if name == b"FLUSHDB" else (server,):
            self._switch_db_and_protocol(one, (ran.db, ran.resp), requests)
            if name.startswith(b"SORT") and not one:
                requests[one].append(encode(differential.settled([command])[0]))
            requests[one].append(encoded.replace(keys.UNTAGGED, keys.TAGGED) if one else encoded)
        return server, len(requests[server]) - 1

    def _switch_db_and_protocol(self, server: int, mode: tuple[int, int], requests: list[list[bytes]]) -> None:
        if mode != self._modes[server]:
            changes = zip((b"SELECT", b"HELLO"), mode, self._modes[server], strict=True)
            requests[server] += [encode((name, b"%d" % wanted)) for name, wanted, now in changes if wanted != now]
            self._modes[server] = mode

    def _run_on_both_servers(self, command: Command, db: int) -> list[bytes]:
        requests: list[list[bytes]] = [[], []]
        for server in (0, 1):
            self._switch_db_and_protocol(server, (db, 2), requests)
            requests[server].append(encode(command))
        return [replies[-1] for replies in self._send_and_read_replies(requests)]

    def _send_and_read_replies(self, requests: list[list[bytes]]) -> list[list[bytes]]:
        redis, peer = self._links
        try:
            peer.send(requests[1])
            redis.send(requests[0])
            first = [redis.next() for _ in requests[0]]
            return [first, [peer.next().replace(keys.TAGGED, keys.UNTAGGED) for _ in requests[1]]]
        except (OSError, ValueError) as error:
            raise Finding("a witness failed", repr(error)) from error


def _spop_members(ran: ExecutedCommand) -> list[bytes]:
    """The members that SPOP drew at the node. The witness removes the same ones."""
    if not ran.reply or ran.command[0].upper() != b"SPOP":
        return []
    if ran.reply[0] in (ARRAY, SET):
        return texts(ran.reply)
    member = text(ran.reply) if ran.reply[0] == BULK else None
    return [] if member is None else [member]


def _expected_spop_reply(ran: ExecutedCommand, removed: bytes) -> bytes:
    """The node's own reply if the witness had all those members, else the witness's count of them."""
    assert ran.reply
    count = len(elements(ran.reply)) if ran.reply[0] in (ARRAY, SET) else 1
    return ran.reply if removed == b":%d\r\n" % count else removed


@contextlib.contextmanager
def running_reference_servers(directory: Path, redis: str) -> Iterator[ReferenceServers]:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    peer = LocalCluster(str(directory), 1, 1, free_ports(100) - 100, "mtls", PATIENT | AT_PEACE)
    with reference.redis_server(*REDIS_OPTIONS, version=redis) as redis_port:
        try:
            start_all(peer)
            with contextlib.closing(ReferenceServers(redis_port, peer.port(1), redis)) as both:
                yield both
        finally:
            kill_all_nodes(peer)
