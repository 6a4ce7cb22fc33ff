"""Authenticates clients of the SQL port. This runs in the worker, which has the users. Does I/O: passwords are
verified in a thread.

Invariant: the rules are those of the Redis protocol. Wrong passwords count towards the same limit, protected mode
applies, and a user without a password needs none.
"""

from __future__ import annotations

from nodedb_node.clocks.system import wall_ms
from workers.acl.access import AccessControl, ClientDescription, Denied
from workers.acl.user import DEFAULT
from workers.engines.sql.errors import SqlError
from workers.engines.sql.wire import Authenticate, AuthResult, ScramProof

PROTECTED = "protected mode: the user default has no password, so only clients on this machine are accepted"
HINT = "PostgreSQL clients send the operating system's user name unless you give one: psql -U default"
SCRAM_HINT = "a password that was set without [sql] scram must be set again"


async def authenticate(access: AccessControl, protected: bool, client: Authenticate) -> AuthResult:
    """Authenticates a client. The result has no user if a password is needed. Clients always send a name, so any name
    means `default` while that has no password and there has never been another user."""
    default = access.find_user(DEFAULT)
    everybody = default is not None and default.user.enabled and default.user.nopass
    if everybody and protected and not client.local:
        raise SqlError("28000", PROTECTED, "set a password: ACL SETUSER default resetpass >PASSWORD")
    name = client.user.encode()
    known = access.find_user(name)
    if known is None and everybody and not access.had_named_users:
        return AuthResult(DEFAULT.decode())
    if known is not None and known.user.enabled and known.user.nopass and not isinstance(client.password, ScramProof):
        return AuthResult(client.user)
    if client.password is None:
        return AuthResult("", scram=access.scram_salt(name) if access.uses_scram else b"")
    of = ClientDescription(client.address, f"addr={client.address}", wall_ms())
    try:
        if isinstance(given := client.password, ScramProof):
            return AuthResult(
                client.user, scram=await access.verify_scram_proof(name, given.transcript, given.proof, of)
            )
        await access.verify_credentials(name, given.encode(), "SQL", of)
    except Denied as error:
        if not str(error).startswith("WRONGPASS"):
            raise SqlError("53300", str(error)) from None
        hint = SCRAM_HINT if access.uses_scram else HINT
        raise SqlError("28P01", f'password authentication failed for user "{client.user}"', hint) from None
    return AuthResult(client.user)
