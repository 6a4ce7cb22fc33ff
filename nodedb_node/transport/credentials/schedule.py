"""When certificates and revocation lists are renewed. Pure.

Invariant: the time depends only on the certificate, so a restart does not move it. It varies between certificates, so
nodes that were created together do not renew together. At least a third of the lifetime remains for retries.
"""

from nodedb_node.transport.credentials.authority import DAY_S, LIST_S

LIST_RENEWED_S = DAY_S  # leaves six more days for retries before a revocation list expires


def renewal_due_s(issued_s: int, not_after_s: int, serial: str) -> int:
    """Returns a time between 7/12 and 8/12 of the certificate's lifetime, derived from its hexadecimal serial."""
    life_s = max(0, not_after_s - issued_s)
    begins_s, window_s = issued_s + life_s * 7 // 12, max(1, life_s // 12)
    return begins_s + int(serial, 16) % window_s


def crl_reissue_due_s(next_update_s: int) -> int:
    """Returns when a revocation list must be reissued: a day after it was made, computed from its nextUpdate."""
    return next_update_s - LIST_S + LIST_RENEWED_S
