"""Gives a node with an empty directory its cluster, by a shared secret instead of a token. Does I/O: TCP connections,
the resolver, signals and the data directory.

The node asks the founders and seeds what they are, once a second, until membership/forming.py lets it join or found
the cluster. Meanwhile it answers the same question on its own peer port.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import secrets
import signal
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import NamedTuple

from nodedb_node import log
from nodedb_node.config import Config, host_and_port
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import datadir
from nodedb_node.host.ports import open_listening_socket
from nodedb_node.host.secret import derive_key_from_secret_file
from nodedb_node.membership import forming, joinwire
from nodedb_node.membership.forming import CreateCluster, JoinCluster, NodePresence, ProbeReply, RetryLater
from nodedb_node.membership.joinwire import BY_SECRET, NONCE_BYTES, EncryptedMessage, PresenceRequest
from nodedb_node.supervisor import joining
from nodedb_node.transport.credentials.files import CredentialFiles

AGAIN_S = 1.0
ASK_S = 5.0
REPEAT_S = 60.0  # the least time between equal log lines
NO_ANSWER = (OSError, asyncio.IncompleteReadError)  # a TimeoutError is an OSError


class VerifiedLink(NamedTuple):
    """A connection to a node that has proved that it has the secret."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    presence: NodePresence
    challenge: bytes  # a join request on this connection is bound to it


def form_cluster(config: Config) -> bool:
    """Joins or founds a cluster. Returns True once the node may start, or False if a signal stopped it."""
    path = os.path.abspath(config.node.data_dir)
    with datadir.locked(path):
        return asyncio.run(_JoiningNode(config, path).run())


async def read_frame(reader: asyncio.StreamReader, bytes_max: int) -> EncryptedMessage:
    """Reads one frame. Raises ValueError if it is no join message."""
    size = int.from_bytes(await reader.readexactly(4), "little")
    if size > bytes_max:
        raise ValueError("not a join message")
    return joinwire.decode_frame(await reader.readexactly(size))


class _JoiningNode:
    """A node that belongs to no cluster yet."""

    def __init__(self, config: Config, path: str) -> None:
        self._config, self._path = config, path
        peers = config.peers
        self._name = forming.canonical_host_port(config.node.announce or config.peers_bind, peers.port)
        self._founders = tuple(forming.canonical_host_port(*host_and_port(place)) for place in peers.founders)
        seeds = [forming.canonical_host_port(*host_and_port(place)) for place in peers.seeds]
        self._others = [name for name in dict.fromkeys([*self._founders, *seeds]) if name != self._name]
        self._said: dict[str, float] = {}

    @property
    def _describe_own_node(self) -> NodePresence:
        """Describes this node to its peers. It has seen a cluster if it has keys, which its first join request
        creates."""
        return NodePresence(self._name, "", self._founders, os.path.exists(CredentialFiles(self._path).path))

    async def run(self) -> bool:
        joining.require_fixed_ports(self._config)
        searching = asyncio.create_task(self._find_cluster())
        for number in (signal.SIGTERM, signal.SIGINT):  # the first process of a container ignores them by default
            asyncio.get_running_loop().add_signal_handler(number, searching.cancel)
        with closing(await asyncio.start_server(self._serve_presence, sock=self._open_listener())):
            await asyncio.wait([searching])
        if searching.cancelled():
            log.info("stopped", code=0)
            return False
        log.info(searching.result())
        return True

    def _open_listener(self) -> socket.socket:
        host, port = self._config.peers_bind, self._config.peers.port
        try:
            return open_listening_socket(host, port)
        except OSError as error:
            line = f"cannot listen on TCP {host}:{port}: {error.strerror}; check --bind and --peer-port"
            raise StartError(ExitCode.UNAVAILABLE, line) from error

    async def _serve_presence(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            async with asyncio.timeout(ASK_S):
                question, key = await read_frame(reader, joinwire.REQUEST_BYTES_MAX), self._read_secret_key()
                try:
                    writer.write(
                        joinwire.presence_reply_frame(
                            question, key, self._describe_own_node, secrets.token_bytes(NONCE_BYTES)
                        )
                    )
                except ValueError as error:
                    writer.write(joinwire.refusal_frame(str(error)))
                await writer.drain()
        except (*NO_ANSWER, ValueError, StartError) as error:
            log.debug("a join connection ended", why=_error_text(error))
        finally:
            writer.close()

    def _read_secret_key(self) -> bytes:
        return derive_key_from_secret_file(self._config.peers.secret_file)

    async def _find_cluster(self) -> str:
        """Returns the line for the log once the node has a cluster."""
        for attempt in itertools.count():
            replies = await asyncio.gather(*map(self._probe_addresses_of_host, self._others))
            match forming.decide_next_step(
                self._describe_own_node, [reply for of_name in replies for reply in of_name]
            ):
                case CreateCluster():
                    break
                case RetryLater(why):
                    self._log_waiting(why)
                case JoinCluster(members):
                    if joined := await self._request_admission(members[attempt % len(members)]):
                        return joined
            await asyncio.sleep(AGAIN_S)
        return "founding a new cluster, because all founders are empty"

    def _log_waiting(self, why: str) -> None:
        now = time.monotonic()
        self._said = {line: at for line, at in self._said.items() if now < at + REPEAT_S}
        if why not in self._said:
            self._said[why] = now
            log.warning("this node is waiting for its cluster", why=why)

    async def _probe_addresses_of_host(self, name: str) -> list[ProbeReply]:
        """Probes every address that the name resolves to."""
        host, port = host_and_port(name)
        try:
            async with asyncio.timeout(ASK_S):
                rows = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except OSError as error:
            return [ProbeReply(name, why=_error_text(error), is_silent=True)]
        addresses = sorted({f"{row[4][0]}:{port}" for row in rows})
        return await asyncio.gather(*(self._probe_address(name, address) for address in addresses))

    async def _probe_address(self, name: str, address: str) -> ProbeReply:
        try:
            async with asyncio.timeout(ASK_S), _open_verified_link(address, self._read_secret_key()) as link:
                return ProbeReply(name, address, link.presence)
        except NO_ANSWER as error:
            return ProbeReply(name, address, why=_error_text(error), is_silent=True)
        except ValueError as error:
            return ProbeReply(name, address, why=str(error))

    async def _request_admission(self, member: ProbeReply) -> str:
        """Requests admission from a member. Returns the line for the log, or "" if the node has not been admitted."""
        application = joining.JoinAttempt(self._config, self._path)
        key, nonce = self._read_secret_key(), secrets.token_bytes(NONCE_BYTES)
        try:
            async with asyncio.timeout(joining.ANSWER_S), _open_verified_link(member.address, key) as link:
                link.writer.write(joinwire.encrypt_frame(BY_SECRET, key, application.request, nonce, link.challenge))
                sealed = await read_frame(link.reader, joinwire.ANSWER_BYTES_MAX)
            answer = joining.verify_admission(member.name, sealed, key, nonce, application.request)
        except (*NO_ANSWER, ValueError) as error:
            self._log_waiting(f"{member.name} did not answer the request to join: {_error_text(error)}")
            return ""
        except StartError as error:
            self._log_waiting(str(error))
            return ""
        return application.complete(answer)


@asynccontextmanager
async def _open_verified_link(address: str, key: bytes) -> AsyncIterator[VerifiedLink]:
    """Connects to a node and fetches its NodePresence. Raises ValueError if its reply is not sealed with the key."""
    reader, writer = await asyncio.open_connection(*host_and_port(address))
    with closing(writer):
        nonce = secrets.token_bytes(NONCE_BYTES)
        writer.write(joinwire.encrypt_frame(BY_SECRET, key, PresenceRequest(), nonce))
        sealed = await read_frame(reader, joinwire.REQUEST_BYTES_MAX)
        if not sealed.box:
            raise ValueError(sealed.why)
        yield VerifiedLink(reader, writer, joinwire.decrypt_message(sealed, key, NodePresence, nonce), sealed.nonce)


def _error_text(error: BaseException) -> str:
    """Returns a short description of the error, without addresses."""
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno) if error.errno > 0 else str(error.strerror)
    if isinstance(error, asyncio.IncompleteReadError):
        return "it closed the connection"
    return str(error) or "timed out"
