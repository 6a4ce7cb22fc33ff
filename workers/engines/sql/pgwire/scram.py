"""The server's messages of one login by SCRAM-SHA-256 (RFC 5802). The worker checks the proof. Pure."""

from __future__ import annotations

import base64
import binascii
import re

from workers.acl.scram import ITERATIONS
from workers.engines.sql.errors import SqlError
from workers.engines.sql.pgwire import wire
from workers.engines.sql.wire import ScramProof

MECHANISM = "SCRAM-SHA-256"
OFFER, CONTINUE, FINAL = 10, 11, 12  # the kinds of the message Authentication
# Without channel binding, an authorization identity or a mandatory extension. The startup message names the user.
CLIENT_FIRST = re.compile(rb"([ny],,)(n=[^,]*,r=([!-+\--~]+)(?:,.*)?)", re.DOTALL)
CLIENT_FINAL = re.compile(rb"(c=([^,]*),r=([^,]*)(?:,.*)?),p=([^,]*)", re.DOTALL)
MALFORMED = "08P01", "malformed SCRAM message", f"the node supports {MECHANISM} without channel binding"


def _authentication(kind: int, data: bytes) -> bytes:
    return wire.message(b"R", kind.to_bytes(4) + data)


class ScramExchange:
    """Call the methods in their order. They raise SqlError."""

    def __init__(self, salt: bytes, random_bytes: bytes) -> None:
        self._salt, self._nonce = salt, base64.b64encode(random_bytes)
        self._header = self._transcript = b""
        self.proof: ScramProof | None = None
        self.signature = b""  # the worker's, once it has accepted the proof

    def offer(self) -> bytes:
        return _authentication(OFFER, f"{MECHANISM}\0\0".encode())

    def challenge(self, initial_response: bytes) -> bytes:
        reader = wire.MessageReader(initial_response)
        if reader.read_string() != MECHANISM:
            raise SqlError(*MALFORMED)
        if not (first := CLIENT_FIRST.fullmatch(reader.read_bytes(int.from_bytes(reader.read_bytes(4), signed=True)))):
            raise SqlError(*MALFORMED)
        self._header, self._nonce = first[1], first[3] + self._nonce
        reply = b"r=%s,s=%s,i=%d" % (self._nonce, base64.b64encode(self._salt), ITERATIONS)
        self._transcript = b"%s,%s," % (first[2], reply)
        return _authentication(CONTINUE, reply)

    def take_proof(self, response: bytes) -> None:
        final = CLIENT_FINAL.fullmatch(response)
        if not final or (final[2], final[3]) != (base64.b64encode(self._header), self._nonce):
            raise SqlError(*MALFORMED)
        try:
            self.proof = ScramProof(self._transcript + final[1], base64.b64decode(final[4], validate=True))
        except binascii.Error:
            raise SqlError(*MALFORMED) from None

    def confirmation(self) -> bytes:
        return _authentication(FINAL, b"v=" + base64.b64encode(self.signature))
