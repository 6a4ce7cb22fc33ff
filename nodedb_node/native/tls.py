"""csrc/clients/tls.h: the certificates of the TLS ports for clients. Does I/O: C reads the PEM files.

Invariant: an unusable file changes nothing. Connections stay open, and new ones get the last valid certificate.
"""

from typing import Any, NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.config import ClientsSection
from nodedb_node.native.engine import Engine

LISTEN_TLS: int = lib.ND_LISTEN_TLS
CLIENTS = {
    "no": lib.ND_TLS_CLIENTS_NO,
    "optional": lib.ND_TLS_CLIENTS_OPTIONAL,
    "yes": lib.ND_TLS_CLIENTS_YES,
}


class TlsError(Exception):
    """A PEM file is unusable. The message names the file and the reason."""


class LoadedCertificates(NamedTuple):
    """The result of loading the TLS files: when the certificate and the revocation lists expire, in Unix seconds, and
    how many open connections the new lists revoke."""

    ends_s: int
    lists_end_s: int
    revoked: int


def load_certificates(engine: Engine, clients: ClientsSection) -> LoadedCertificates:
    """Loads the PEM files and uses them for new connections. Raises TlsError."""
    error = ffi.new("char[]", lib.ND_TLS_ERROR_BYTES)
    paths = [path.encode() for path in (clients.tls_cert, clients.tls_key, clients.tls_ca, clients.tls_crl)]
    made: Any = lib.nd_tls_new(*paths, CLIENTS[clients.tls_auth_clients], error)
    if made == ffi.NULL:
        raise TlsError(ffi.string(error).decode(errors="replace"))
    revoked = lib.nd_engine_set_tls(engine.handle, made, clients.tls_handshake_ms, clients.tls_handshakes_max)
    shown = LoadedCertificates(int(lib.nd_tls_not_after(made)), int(lib.nd_tls_crl_expiry(made)), int(revoked))
    lib.nd_tls_free(made)
    return shown


def set_advertised_address(engine: Engine, worker: int, port: int) -> None:
    """Sets the address that MOVED names on TLS connections."""
    lib.nd_engine_advertise_tls(engine.handle, worker, port)
