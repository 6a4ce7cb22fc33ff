"""Connections on the mirror port: QUIC, or TLS 1.3 over TCP. Does I/O: sockets and random numbers.

Invariant: a client sends its secret only after the server has shown the certificate whose fingerprint the client knows.
The server reads nothing but that one small message from a client that it has not admitted.
"""

from __future__ import annotations

import asyncio
import datetime
import hashlib
import hmac
import os
import secrets
import socket
import ssl
from collections.abc import Awaitable, Callable

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from nodedb_node.errors import UNREADABLE
from nodedb_node.host import syscalls
from nodedb_node.host.ports import enable_tcp_keepalive
from nodedb_node.membership.mirrors import MirrorTlsIdentity
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror.link import READ_BYTES, ConnectionFailed, RpcConnection, refuse_all_requests
from nodedb_node.mirror.wire import Hello
from nodedb_node.native.udp import bind_socket
from nodedb_node.transport import streams
from nodedb_node.transport.credentials.live import OwnCertificate

SECRET_BYTES = 16
FINGERPRINT_BYTES = 21
GREETING_S = 10.0
QUIC_GRACE_S = 0.5  # how long a client still waits for QUIC once TCP has connected
KEEPALIVE_S = 30  # detects connections that a NAT has dropped, so that their temporary files are freed
GREETING_BYTES_MAX = 1024
FAILURES: tuple[type[Exception], ...] = (OSError, asyncio.IncompleteReadError, *UNREADABLE)
Opened = tuple[asyncio.StreamReader, asyncio.StreamWriter, bytes]  # the bytes are the server's certificate


class AuthenticationFailed(Refused):
    """The other side is not the cluster that the token names, or does not accept the token."""


def new_tls_identity() -> MirrorTlsIdentity:
    """Creates a self-signed certificate, its key and a secret. Clients pin it, and ignore its name and dates."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "nodedb mirror")])
    dates = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC), datetime.datetime(9999, 1, 1, tzinfo=datetime.UTC)
    made = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), *dates)
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return MirrorTlsIdentity(
        made.sign(key, hashes.SHA256()).public_bytes(pem), private, secrets.token_bytes(SECRET_BYTES)
    )


def identity_fingerprint(identity: MirrorTlsIdentity) -> bytes:
    return _fingerprint(ssl.PEM_cert_to_DER_cert(identity.certificate.decode()))


def _fingerprint(certificate: bytes) -> bytes:
    return hashlib.sha256(certificate).digest()[:FINGERPRINT_BYTES]


def server_tls_context(identity: MirrorTlsIdentity) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    with open(syscalls.memfd_create("mirror-key"), "wb", buffering=0) as file:  # `ssl` loads keys only from files
        file.write(identity.key + identity.certificate)
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
    return context


def listening_socket(host: str, port: int) -> socket.socket:
    """Opens a listening TCP socket. On `::` it accepts IPv4 too, like the node's other ports. Raises OSError."""
    family, is_dual = socket.AF_INET6 if ":" in host else socket.AF_INET, host == "::" and socket.has_dualstack_ipv6()
    listening = socket.create_server((host, port), family=family, dualstack_ipv6=is_dual)
    enable_tcp_keepalive(listening, KEEPALIVE_S)
    return listening


def listen_quic(host: str, port: int, identity: MirrorTlsIdentity, serve: streams.Serve) -> streams.StreamEndpoint:
    """Accepts QUIC connections on the UDP port, and passes each to `serve`. Raises OSError."""
    reset_key = hashlib.sha256(b"reset" + identity.key).digest()
    return streams.StreamEndpoint(bind_socket(host, port), _load_certificate_and_key(identity), reset_key, serve)


def _load_certificate_and_key(identity: MirrorTlsIdentity) -> OwnCertificate:
    key = serialization.load_pem_private_key(identity.key, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    return OwnCertificate(x509.load_pem_x509_certificate(identity.certificate), (), key)


def _write_greeting(writer: asyncio.StreamWriter, message: Hello | str) -> None:
    body = msgspec.msgpack.encode(message)
    writer.write(len(body).to_bytes(4, "little") + body)


async def _read_greeting(reader: asyncio.StreamReader) -> bytes:
    size = int.from_bytes(await reader.readexactly(4), "little")
    if size > GREETING_BYTES_MAX:
        raise OSError("it does not use the mirror protocol")
    return await reader.readexactly(size)


async def connect(host: str, port: int, fingerprint: bytes, hello: Hello) -> RpcConnection:
    """Connects by QUIC, or else by TCP. Raises ConnectionFailed or AuthenticationFailed.

    Both are tried at once. In sequence, a server that starts between the two attempts would be left on TCP.
    """
    quic = asyncio.create_task(_connect("quic", _open_quic, host, port, fingerprint, hello))
    tcp = asyncio.create_task(connect_tcp(host, port, fingerprint, hello))
    chosen = None
    try:
        await asyncio.wait([tcp, quic], return_when=asyncio.FIRST_COMPLETED)
        # A quick TCP attempt may finish too, or the server would log a connection without a greeting.
        has_link = any(attempt.done() and not attempt.exception() for attempt in (quic, tcp))
        await asyncio.wait([tcp, quic], timeout=QUIC_GRACE_S if has_link else None)
        chosen = quic if quic.done() and not isinstance(quic.exception(), ConnectionFailed) else tcp
        return chosen.result()
    finally:
        for attempt in {quic, tcp} - {chosen}:
            if not attempt.cancel() and not attempt.cancelled() and not attempt.exception():
                attempt.result().close()


async def connect_tcp(host: str, port: int, fingerprint: bytes, hello: Hello) -> RpcConnection:
    """Connects and authenticates by TLS over TCP. Raises ConnectionFailed or AuthenticationFailed."""
    return await _connect("tcp", _open_tcp, host, port, fingerprint, hello)


async def _open_quic(host: str, port: int) -> Opened:
    return await streams.open_connection(
        host, port, _load_certificate_and_key(new_tls_identity())
    )  # the client's certificate is unused


async def _open_tcp(host: str, port: int) -> Opened:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version, context.check_hostname, context.verify_mode = ssl.TLSVersion.TLSv1_3, False, ssl.CERT_NONE
    reader, writer = await asyncio.open_connection(host, port, ssl=context, limit=READ_BYTES)
    return reader, writer, writer.get_extra_info("ssl_object").getpeercert(binary_form=True) or b""


async def _connect(
    transport: str,
    open_: Callable[[str, int], Awaitable[Opened]],
    host: str,
    port: int,
    fingerprint: bytes,
    hello: Hello,
) -> RpcConnection:
    writer, link = None, None
    try:
        async with asyncio.timeout(GREETING_S):
            reader, writer, shown = await open_(host, port)
            if not hmac.compare_digest(_fingerprint(shown), fingerprint):
                raise AuthenticationFailed(f"{host}:{port} is not the cluster that made this token")
            _write_greeting(writer, hello)
            if why := msgspec.msgpack.decode(await _read_greeting(reader), type=str):
                raise AuthenticationFailed(f"{host}:{port} says: {why}")
            link = RpcConnection(reader, writer, refuse_all_requests, transport)
            return link
    except FAILURES as error:
        number = getattr(error, "errno", None) or 0
        why = os.strerror(number) if number > 0 and not isinstance(error, ssl.SSLError) else str(error) or "no answer"
        raise ConnectionFailed(f"{host}:{port} cannot be reached: {why}") from error
    finally:
        if writer is not None and link is None:
            writer.transport.abort()


async def authenticate_client(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, judge: Callable[[Hello], str]
) -> Hello:
    """Reads the client's greeting. judge: says why the client is refused, or "". Raises Refused."""
    try:
        async with asyncio.timeout(GREETING_S):
            hello = msgspec.msgpack.decode(await _read_greeting(reader), type=Hello)
    except FAILURES as error:
        raise ConnectionFailed(f"it sent no greeting: {error!r}") from error
    _write_greeting(writer, why := judge(hello))
    if why:
        raise AuthenticationFailed(why)
    return hello
