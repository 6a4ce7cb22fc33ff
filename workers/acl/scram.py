"""The verifiers with which PostgreSQL's clients log in by SCRAM-SHA-256 (RFC 5802 and 7677). Pure.

A verifier is stored as the salt of its password's argon2id hash. So one stored string stands for one password, the
rules that remove or list a password cover its verifier, and a version without SCRAM still checks the hash.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import stringprep
import struct
import unicodedata
from collections.abc import Iterable
from typing import NamedTuple

ITERATIONS = 4_096  # as in PostgreSQL; clients compute them for each connection
SALT_BYTES = 16
MAGIC = b"SCRAM1"
LAYOUT = struct.Struct(f"{len(MAGIC)}s{SALT_BYTES}s32s32s")
PROHIBITED = (
    stringprep.in_table_a1,
    stringprep.in_table_c12,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c5,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
)


class Verifier(NamedTuple):
    salt: bytes
    stored_key: bytes
    server_key: bytes

    @classmethod
    def of_password(cls, password: bytes, salt: bytes) -> Verifier:
        salted = hashlib.pbkdf2_hmac("sha256", _prepare_password(password), salt, ITERATIONS)
        client_key, server_key = (hmac.digest(salted, word, "sha256") for word in (b"Client Key", b"Server Key"))
        return cls(salt, hashlib.sha256(client_key).digest(), server_key)

    def encode(self) -> bytes:
        return LAYOUT.pack(MAGIC, *self)

    def accepts(self, transcript: bytes, proof: bytes) -> bool:
        signature = hmac.digest(self.stored_key, transcript, "sha256")
        if len(proof) != len(signature):
            return False
        client_key = bytes(a ^ b for a, b in zip(proof, signature, strict=True))
        return hmac.compare_digest(hashlib.sha256(client_key).digest(), self.stored_key)


DECOY = Verifier(bytes(SALT_BYTES), bytes(32), bytes(32))


def verifiers_of(passwords: Iterable[str]) -> list[Verifier]:
    """Those that stored passwords have, with the newest last."""
    verifiers = list[Verifier]()
    for parts in (stored.split("$") for stored in passwords):
        try:
            data = base64.b64decode(parts[4] + "==") if len(parts) == 6 else b""
        except binascii.Error:
            continue
        if len(data) == LAYOUT.size and data.startswith(MAGIC):
            verifiers.append(Verifier(*LAYOUT.unpack(data)[1:]))
    return verifiers


def salt_of_user(passwords: Iterable[str], context: bytes) -> bytes:
    """A login has one salt, so all passwords of a user share it. A name without a verifier has one too, and so does not
    stand out. The context must name the cluster and the user."""
    if verifiers := verifiers_of(passwords):
        return verifiers[-1].salt
    return hashlib.blake2b(context, digest_size=SALT_BYTES, person=MAGIC).digest()


def sign_login(passwords: Iterable[str], transcript: bytes, proof: bytes) -> bytes:
    """Returns the server's signature if the proof is that of one of the passwords, and otherwise nothing."""
    accepting = [one for one in verifiers_of(passwords) or [DECOY] if one.accepts(transcript, proof)]
    return hmac.digest(accepting[0].server_key, transcript, "sha256") if accepting else b""


def _prepare_password(password: bytes) -> bytes:
    """SASLprep (RFC 4013). As in PostgreSQL, a password that it refuses is used as it is."""
    try:
        text = password.decode()
    except UnicodeDecodeError:
        return password
    if text.isascii():
        return password
    mapped = (" " if stringprep.in_table_c12(one) else "" if stringprep.in_table_b1(one) else one for one in text)
    text = unicodedata.normalize("NFKC", "".join(mapped))
    if not text or any(is_in(one) for one in text for is_in in PROHIBITED):
        return password
    ends_right_to_left = stringprep.in_table_d1(text[0]) and stringprep.in_table_d1(text[-1])
    if any(map(stringprep.in_table_d1, text)) and (not ends_right_to_left or any(map(stringprep.in_table_d2, text))):
        return password
    return text.encode()
