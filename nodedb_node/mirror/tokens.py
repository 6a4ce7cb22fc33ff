"""The token that admits one mirror to its source. Pure.

It holds the mirror's id, its secret and the fingerprint of the source's certificate. The source stores only a digest of
the secret.
"""

from __future__ import annotations

import hashlib
import re

from nodedb_node.membership.mirrors import SourceCredentials
from nodedb_node.membership.rules import Refused

FORM = re.compile(r"([0-9a-f]{8})\.([0-9a-f]{32})([0-9a-f]{42})")


def format_token(access: SourceCredentials) -> str:
    return f"{access.id:08x}.{access.secret.hex()}{access.fingerprint.hex()}"


def parse(token: str) -> SourceCredentials:
    match = FORM.fullmatch(token.strip())
    if match is None:
        raise Refused("this is not a mirror token: paste the whole line that nodedb-node mirror token printed")
    return SourceCredentials(int(match[1], 16), bytes.fromhex(match[2]), bytes.fromhex(match[3]))


def hash_secret(secret: bytes) -> bytes:
    return hashlib.sha256(secret).digest()
