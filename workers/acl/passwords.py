"""Hashes and verifies passwords, and caches recent successful checks.

Invariant: a comparison looks at every stored password and compares in constant time, so that its duration tells nothing
about how near a guess was; a wrong name costs as much as a wrong password. New passwords are kept as argon2id, which is
slow on purpose: it runs in one thread with a bounded queue, and a pair that was verified is remembered under a key that
dies with the process. Does I/O: threads, random numbers.
"""

import asyncio
import contextlib
import hashlib
import hmac
import os
from collections import OrderedDict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from workers.acl.scram import Verifier
from workers.acl.user import User

# RFC 9106 and OWASP's second choice: 19 MiB, 2 passes; about 40 ms of one core.
MEMORY_KIB, PASSES, LANES, HASH_BYTES, SALT_BYTES = 19_456, 2, 1, 32, 16
VERIFIED_MAX = 4_096
WAITING_MAX = 4_096


class HashQueueFull(Exception):
    """Too many passwords wait to be hashed or compared."""


def sha256(password: bytes) -> str:
    return hashlib.sha256(password).hexdigest()


def is_argon2(stored: str) -> bool:
    return stored.startswith("$argon2id$")


class Argon2Hasher:
    """Implements rules.Hasher with argon2id. It is slow, so it runs in the password thread. Each hash has a random
    salt, unless `salt_context` is given: then one password always has the same hash. So it has with `scram_salt`,
    which puts a verifier into the hash (scram.py)."""

    def __init__(self, salt_context: bytes = b"", scram_salt: bytes = b"") -> None:
        self._scram_salt = scram_salt
        self._salt = hashlib.blake2b(salt_context, digest_size=SALT_BYTES).digest() if salt_context else b""

    def hash(self, password: bytes) -> str:
        # Imported where it is needed first: most starts of a node hash nothing.
        from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

        salt = self._salt or os.urandom(SALT_BYTES)
        if self._scram_salt:
            salt = Verifier.of_password(password, self._scram_salt).encode()
        kdf = Argon2id(salt=salt, length=HASH_BYTES, iterations=PASSES, lanes=LANES, memory_cost=MEMORY_KIB)
        return kdf.derive_phc_encoded(password)

    def matches(self, password: bytes, stored: str) -> bool:
        if not is_argon2(stored):
            return hmac.compare_digest(sha256(password), stored)
        from cryptography.exceptions import InvalidKey
        from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

        with contextlib.suppress(InvalidKey):  # the password does not match
            Argon2id.verify_phc_encoded(password, stored)
            return True
        return False


class PasswordVerifier:
    """Verifies passwords for one worker, with a cache of successful checks and a thread for slow hashes."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._key = os.urandom(32)
        self._verified: OrderedDict[bytes, None] = OrderedDict()
        self._thread = ThreadPoolExecutor(1, "passwords")
        self._waiting = 0
        self._comparing: dict[bytes, asyncio.Task[bool]] = {}  # by fingerprint; equal logins share one comparison
        self._hasher = Argon2Hasher()
        self._decoy = ""

    async def run_in_thread[T](self, work: Callable[[], T]) -> T:
        """Runs a hashing function in the password thread. Raises HashQueueFull."""
        if self._waiting >= WAITING_MAX:
            raise HashQueueFull
        self._waiting += 1
        try:
            return await self._loop.run_in_executor(self._thread, work)
        finally:
            self._waiting -= 1

    async def check(self, user: User | None, password: bytes, hides: bool) -> bool:
        """Whether the password is valid for the user. `hides`: some user has a slow hash, so every check must
        be slow."""
        stored = user.passwords if user is not None and user.enabled else ()
        mark = self.fingerprint(user, password)
        if stored and mark in self._verified:
            self._verified.move_to_end(mark)
            return True
        digest = sha256(password)
        good = False
        for secret in stored:
            good |= not is_argon2(secret) and hmac.compare_digest(digest, secret)
        slow = [secret for secret in stored if is_argon2(secret)]
        if not good and (slow or hides):
            if mark not in self._comparing:
                work = self.run_in_thread(lambda: self._compare_with_hashes(slow, password))
                self._comparing[mark] = self._loop.create_task(work)
                self._comparing[mark].add_done_callback(lambda _: self._comparing.pop(mark))
            good = await asyncio.shield(self._comparing[mark])
        if good:
            self._verified[mark] = None
            if len(self._verified) > VERIFIED_MAX:
                self._verified.popitem(last=False)
        return good

    def _compare_with_hashes(self, secrets: list[str], password: bytes) -> bool:
        if not secrets:
            self._decoy = self._decoy or self._hasher.hash(os.urandom(16))
        found = [self._hasher.matches(password, secret) for secret in secrets or [self._decoy]]
        return bool(secrets) and any(found)

    def fingerprint(self, user: User | None, password: bytes) -> bytes:
        """Returns the cache key for this password and the user's stored ones: an HMAC under the process's
        secret key."""
        parts = (
            user.name if user else b"",
            ",".join(user.passwords if user and user.enabled else ()).encode(),
            password,
        )
        text = b"".join(len(part).to_bytes(4, "little") + part for part in parts)
        return hmac.digest(self._key, text, "sha256")

    def hasher(self) -> Argon2Hasher:
        return self._hasher
