"""The TLS certificate of the SQL and Sentinel ports, which is that of [clients]. Does I/O: it reads files.

Invariant: the files are checked when a client connects, at most once a second. Open connections keep their certificate
unless a new list revokes it, and unusable files change nothing.
"""

from __future__ import annotations

import re
import ssl
import time
from pathlib import Path

from cryptography import x509

from nodedb_node import log
from nodedb_node.config import ClientsSection
from nodedb_node.files import WatchedFiles

RECHECK_S = 1.0
CRL = re.compile(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", re.DOTALL)
MUST = {"no": ssl.CERT_NONE, "optional": ssl.CERT_OPTIONAL, "yes": ssl.CERT_REQUIRED}


class Certificate:
    """The server's TLS certificate, which is reloaded when its files change."""

    def __init__(self, clients: ClientsSection, port: str = "SQL") -> None:
        self._clients, self._port = clients, port
        self._files = WatchedFiles([clients.tls_cert, clients.tls_key, clients.tls_ca, clients.tls_crl])
        self._looked = time.monotonic()
        self._revoked = set[tuple[x509.Name, int]]()  # issuer and serial number
        self._context = None if clients.tls == "off" else self._read()

    def context(self) -> ssl.SSLContext | None:
        """Returns the current TLS context, or None if TLS is off or its files are unusable."""
        now = time.monotonic()
        if self._clients.tls != "off" and now - self._looked > RECHECK_S:
            self._looked = now
            if self._files.changed():
                self._context = self._read() or self._context
        return self._context

    def revoked(self, certificate: x509.Certificate) -> bool:
        """Whether the current revocation lists name a client's certificate."""
        self.context()
        return (certificate.issuer, certificate.serial_number) in self._revoked

    def _read(self) -> ssl.SSLContext | None:
        clients = self._clients
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
        context.num_tickets = 0  # with OP_NO_TICKET alone, TLS 1.3 keeps every session in a cache
        try:
            context.load_cert_chain(clients.tls_cert, clients.tls_key, password=lambda: "")
            context.verify_mode = MUST[clients.tls_auth_clients]
            if clients.tls_auth_clients != "no":
                context.load_verify_locations(clients.tls_ca)
                if clients.tls_crl:
                    context.load_verify_locations(clients.tls_crl)
                    context.verify_flags |= ssl.VERIFY_CRL_CHECK_CHAIN
                    lists = map(x509.load_pem_x509_crl, CRL.findall(Path(clients.tls_crl).read_bytes()))
                    self._revoked = {(crl.issuer, entry.serial_number) for crl in lists for entry in crl}
        except (OSError, ValueError) as error:
            log.error(f"the {self._port} port cannot use the certificate of [clients]", reason=error)
            return None
        return context
