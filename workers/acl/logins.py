"""Decides logins: they wait for their turn, and each address may guess only so often. Does I/O: the event loop.

Invariant: the logins of one address are checked one at a time, so that concurrent guesses cannot outrun its limit. A
wrong password that the address has already tried for that user is no new guess, and is not counted again. An
application with an outdated password therefore locks out nobody who shares its proxy.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from weakref import WeakValueDictionary

from workers.acl.limiter import FailureLimiter, client_network_prefix
from workers.acl.passwords import PasswordVerifier
from workers.acl.scram import sign_login
from workers.acl.user import User

WRONG_MAX = 4_096


class TooManyFailures(Exception):
    def __init__(self, wait_ms: int) -> None:
        self.wait_ms = wait_ms


class Logins:
    """The logins of one worker."""

    def __init__(self, passwords: PasswordVerifier, failures_per_minute: int, now_us: Callable[[], int]) -> None:
        self._passwords, self._now_us = passwords, now_us
        self._limiter = FailureLimiter(failures_per_minute)
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._wrong: OrderedDict[tuple[str, bytes], None] = OrderedDict()

    async def check(self, address: str, user: User, password: bytes, hides: bool) -> bool:
        """Whether the password is the user's. Raises TooManyFailures or HashQueueFull. hides: see PasswordVerifier."""
        network = client_network_prefix(address)
        async with self._turns.setdefault(network, asyncio.Lock()):
            if wait_ms := self._limiter.wait_ms(address, self._now_us()):
                raise TooManyFailures(wait_ms)
            if user.enabled and user.nopass:
                return True
            attempt, good = (network, self._passwords.fingerprint(user, password)), False
            if attempt in self._wrong:
                self._wrong.move_to_end(attempt)
                return False
            try:
                good = await self._passwords.check(user, password, hides)
            finally:  # an unfinished check counts too, since a cached password would have passed at once
                if not good:
                    self._limiter.record_failure(address, self._now_us())
            if not good:
                self._wrong[attempt] = None
                if len(self._wrong) > WRONG_MAX:
                    self._wrong.popitem(last=False)
            return good

    async def check_proof(self, address: str, user: User, transcript: bytes, proof: bytes) -> bytes:
        """Returns the server's signature for a SCRAM login, or nothing. Raises TooManyFailures. A proof does not show
        whether its password was tried before, so each wrong one counts."""
        async with self._turns.setdefault(client_network_prefix(address), asyncio.Lock()):
            if wait_ms := self._limiter.wait_ms(address, self._now_us()):
                raise TooManyFailures(wait_ms)
            if not (signature := sign_login(user.passwords if user.enabled else (), transcript, proof)):
                self._limiter.record_failure(address, self._now_us())
            return signature
