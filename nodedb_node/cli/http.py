"""Finds a node's HTTP port and sends it requests. Does I/O. Every failure is a StartError of one line."""

from __future__ import annotations

import http.client
import os
import ssl

from nodedb_node.admin.token import NAME, read_token
from nodedb_node.client import tls_context
from nodedb_node.config import Config
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import lock_holder

ANSWER_SECONDS = 10  # the node itself waits up to 5 s for the report of an unreachable node
DECISION_SECONDS = 30  # the timeout for a change, on which the cluster has to agree
ANSWER_BYTES_MAX = 8 << 20
ANY_ADDRESS = {"0.0.0.0": "127.0.0.1", "::": "::1"}


def parse_address(address: str, option: str = "--http") -> tuple[str, int]:
    """Parses HOST:PORT, [V6]:PORT, :PORT or PORT."""
    host, _, port = address.rpartition(":")
    if not port.isdecimal() or int(port) > 65535:
        raise StartError(ExitCode.USAGE, f"{option} {address}: expected HOST:PORT")
    return host.removeprefix("[").removesuffix("]") or "127.0.0.1", int(port)


def running_node_address(config: Config, asked: bool) -> tuple[str, int] | None:
    """Returns the HTTP address of the node that runs on the configured directory. If none runs, it returns None, or
    raises StartError if `asked` is set."""
    why = "no node runs there"
    try:
        found = lock_holder(config.node.data_dir)
    except OSError as error:  # the directory may belong to another user
        found, why = None, error.strerror or str(error)
    if found and found.port:
        return ANY_ADDRESS.get(found.host, found.host), found.port
    if asked:
        raise StartError(ExitCode.UNAVAILABLE, f"{config.node.data_dir}: {why}; name its HTTP port with --http")
    return None


def configured_address(config: Config) -> tuple[str, int]:
    """Returns the HTTP address from the configuration."""
    if config.http.port == 0:
        raise StartError(
            ExitCode.USAGE, "[http] port = 0 picks a free port: find it in the node's log and pass it with --http"
        )
    return ANY_ADDRESS.get(config.http_bind, config.http_bind), config.http.port


def read_admin_token(config: Config, token_file: str | None) -> bytes:
    """Returns the admin token from `token_file`, or else the local node's token if it is readable, or else b""."""
    if token_file:
        return read_token(token_file)
    own = config.http.token_file or os.path.join(config.node.data_dir, NAME)
    return read_token(own) if os.access(own, os.R_OK) else b""


def _connect(host: str, port: int, ca: str, seconds: float) -> http.client.HTTPConnection:
    """Creates an HTTP connection, or an HTTPS connection if a CA is given."""
    if not ca:
        return http.client.HTTPConnection(host, port, timeout=seconds)
    try:
        context = tls_context(ca, "", "")
    except OSError as error:
        raise StartError(ExitCode.USAGE, f"{ca} holds no certificate that could be trusted: {error}") from error
    return http.client.HTTPSConnection(host, port, timeout=seconds, context=context)


def http_get(host: str, port: int, token: bytes = b"", ca: str = "", path: str = "/status") -> bytes:
    """Returns the body of a GET request."""
    reply, body = _request(host, port, token, ca, path, None)
    if reply.status == 401:
        raise StartError(ExitCode.UNAVAILABLE, f"{host}:{port} requires its admin token: pass it with --token-file")
    if reply.status != 200:
        raise StartError(ExitCode.UNAVAILABLE, f"{host}:{port} answers {reply.status} {reply.reason}: not a node?")
    return body


def http_post(host: str, port: int, token: bytes, ca: str, path: str, document: bytes) -> bytes:
    """Sends a JSON document, and returns the body of the reply. The error for a refusal has the node's own text."""
    reply, body = _request(host, port, token, ca, path, document)
    if reply.status != 200:
        raise StartError(ExitCode.UNAVAILABLE, body.decode(errors="replace").strip() or f"it answers {reply.status}")
    return body


def _request(
    host: str, port: int, token: bytes, ca: str, path: str, document: bytes | None
) -> tuple[http.client.HTTPResponse, bytes]:
    headers = {"Authorization": f"Bearer {token.decode()}"} if token else {}
    connection = _connect(host, port, ca, ANSWER_SECONDS if document is None else DECISION_SECONDS)
    try:
        if document is None:
            connection.request("GET", path, headers=headers)
        else:
            connection.request("POST", path, document, headers | {"Content-Type": "application/json"})
        reply = connection.getresponse()
        return reply, reply.read(ANSWER_BYTES_MAX)
    except (OSError, http.client.HTTPException) as error:
        reason = getattr(error, "strerror", None) or " ".join(str(error).split()) or type(error).__name__
        line = f"no node answers on {host}:{port} ({reason}); {_connection_error_hint(error, ca)}"
        raise StartError(ExitCode.UNAVAILABLE, line) from error
    finally:
        connection.close()


def _connection_error_hint(error: Exception, ca: str) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return "use the name in its certificate (--http), and that certificate's CA (--ca)"
    if isinstance(error, ssl.SSLError):
        return "does it use HTTPS? without --ca, plain HTTP is used"
    if isinstance(error, http.client.RemoteDisconnected) and not ca:
        return "with [http] tls_cert set, it accepts only HTTPS: pass --ca FILE"
    return "is it running, and is this its HTTP port (--http)?"
