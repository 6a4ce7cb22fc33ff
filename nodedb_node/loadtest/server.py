"""Queries the server before a load test: its identity, its commands and its slot map. Does I/O: it connects."""

from __future__ import annotations

import re
import socket
import ssl

from msgspec import Struct

from nodedb_node.client import Connection, Refused, command, tls_context
from nodedb_node.errors import ExitCode
from nodedb_node.loadtest.crew import LoadError, TargetServer, TlsOptions
from nodedb_node.native.load import DATA, INT, KEY, SLOTS, WeightedCommand

ANSWER_SECONDS = 5.0
FACTS = ("redis_version", "valkey_version", "nodedb_version", "redis_mode", "os", "nodedb_workers", "process_id")


class Door(Struct, frozen=True, kw_only=True):
    """The server's address and credentials. Without `verify`, any certificate is accepted."""

    host: str
    port: int
    user: str = ""
    password: str = ""
    tls: bool = False
    ca: str = ""
    cert: str = ""
    key: str = ""
    verify: bool = True

    @property
    def address(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def open(self) -> Connection:
        """Returns an authenticated connection. Raises LoadError."""
        try:
            link = Connection.to(self.host, self.port, self._tls_context() if self.tls else None, ANSWER_SECONDS)
            if self.user or self.password:
                link.call(*auth_command(self.user, self.password))
            link.call(b"PING")
            return link
        except Refused as error:
            raise LoadError(f"{self.host}:{self.port} refuses the connection: {error}") from error
        except OSError as error:
            reason = error.strerror or str(error) or type(error).__name__
            hint = "is it started, is this its port?" if not self.tls else "does this port speak TLS? see --cacert"
            raise LoadError(f"no server answers on {self.host}:{self.port} ({reason}); {hint}") from error

    def _tls_context(self) -> ssl.SSLContext:
        try:
            context = tls_context(self.ca, self.cert, self.key)
        except OSError as error:
            raise LoadError(f"{self.ca} {self.cert} {self.key}: cannot be used: {error}", ExitCode.USAGE) from error
        if not self.verify:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context

    def preamble(self) -> tuple[bytes, int]:
        """The bytes that each connection of the load sends first, and the number of their replies."""
        return (command(*auth_command(self.user, self.password)), 1) if self.user or self.password else (b"", 0)

    def load_tls(self) -> TlsOptions | None:
        """TLS for the load's connections."""
        return TlsOptions(self.ca, self.cert, self.key, self.host if self.verify else "") if self.tls else None


def auth_command(user: str, password: str) -> tuple[bytes, ...]:
    return (b"AUTH", user.encode(), password.encode()) if user else (b"AUTH", password.encode())


def fetch_info(link: Connection) -> dict[str, str]:
    """Returns INFO's fields by name, or none if the user lacks permission."""
    try:
        text = link.call(b"INFO").decode(errors="replace")
    except Refused:
        return {}
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line and not line.startswith("#"))


def check_commands(link: Connection, ops: tuple[WeightedCommand, ...], prefix: str) -> tuple[WeightedCommand, ...]:
    """Returns the ops that may write. Raises LoadError unless the server knows the commands, and they use only keys
    with the prefix."""
    writing = []
    for op in ops:
        words = _example_command_for_op(op)
        name = words[0].decode(errors="replace").upper()
        try:
            found = link.call(b"COMMAND", b"INFO", words[0])
            if isinstance(found, list) and found[:1] == [None]:
                raise LoadError(f"{name}: the server does not know this command", ExitCode.USAGE)
            row = found[0] if isinstance(found, list) else None
            flags = row[2] if isinstance(row, list) and isinstance(row[2], list) else []
            keys = _command_keys(link, words)
        except Refused as error:
            raise LoadError(f"{name}: the server cannot say what it writes ({error}), so it is not sent") from error
        foreign = [key for key in keys if not key.startswith(prefix.encode())]
        if foreign:
            line = (
                f"{name} uses the key {foreign[0].decode(errors='replace')}: a load test has keys of its own, __key__"
            )
            raise LoadError(line, ExitCode.USAGE)
        if not keys and (b"fast" not in flags or b"write" in flags or b"admin" in flags):
            raise LoadError(f"{name} is about the whole server, not about keys of the load test", ExitCode.USAGE)
        if keys and b"readonly" not in flags:
            writing.append(op)
    return tuple(writing)


def _command_keys(link: Connection, words: list[bytes]) -> list[bytes]:
    if len(words) == 1:
        return []
    try:
        found = link.call(b"COMMAND", b"GETKEYS", *words)
    except Refused as error:
        if "no key arguments" in str(error):
            return []
        raise
    return [key for key in found if isinstance(key, bytes)] if isinstance(found, list) else []


def _example_command_for_op(op: WeightedCommand) -> list[bytes]:
    """Returns the arguments of a sample command of this op."""
    digits = {KEY: b"0" * 12, INT: b"0" * 12, DATA: b"$1\r\nx\r\n"}
    raw = b"".join(piece.text + digits.get(piece.kind, b"") for piece in op.pieces)
    return re.findall(rb"\$\d+\r\n(.*?)\r\n", raw, re.DOTALL)


def resolve_server_address(host: str, port: int) -> TargetServer:
    """Resolves a host name to a TargetServer with a numeric address."""
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError as error:
        raise LoadError(f"{host}: {error.strerror}", ExitCode.USAGE) from error
    return TargetServer(str(found[0][4][0]), port)


def cluster_servers_with_slots(link: Connection, host: str) -> tuple[TargetServer, ...]:
    """The cluster's servers with their slots."""
    try:
        ranges = link.call(b"CLUSTER", b"SLOTS")
    except Refused as error:
        raise LoadError(f"this server is no cluster ({error}): leave --cluster away", ExitCode.USAGE) from error
    owned: dict[tuple[str, int], list[tuple[int, int]]] = {}
    for row in ranges if isinstance(ranges, list) else []:
        match row:
            case [int(first), int(last), [address, int(port), *_], *_]:
                name = address.decode() if isinstance(address, bytes) and address else host
                owned.setdefault((name, port), []).append((first, last))
                for other in row[3:]:  # replicas, which may take over the slots
                    match other:
                        case [bytes(address), int(port), *_]:
                            owned.setdefault((address.decode() or host, port), [])
    if sum(last - first + 1 for slots in owned.values() for first, last in slots) != SLOTS:
        raise LoadError("not all slots of the cluster are served: see CLUSTER SLOTS")
    return tuple(
        TargetServer(resolve_server_address(name, port).address, port, tuple(slots))
        for (name, port), slots in owned.items()
    )
