"""Bounds of what the catalog holds, and the times in which a node's key is replaced. Data only.

catalog.py keeps the bounds, and what fills the catalog checks them first."""

USER_NAME_BYTES_MAX = 254
USER_BYTES_MAX = 64 << 10
USERS_MAX = 10_000

# A renewed certificate has a new key. These delays ascend, so that peers always know the key that they are shown.
TRUST_READ_S = 5  # by then every process has read the new pins, since each checks once a second
SESSIONS_RENEWED_S = 240  # then the sessions that use the old certificate are replaced
PIN_OVERLAP_S = 600  # for this long after its replacement the old key is still accepted
assert TRUST_READ_S < SESSIONS_RENEWED_S < PIN_OVERLAP_S
