"""Witnesses, by which a receiver proves that a group's log is still the one that it has followed. Pure.

Indexes and terms do not identify a log: a node that returns from an older disk snapshot uses both again. Every entry
with commands has a random seed, and a log that holds this entry holds everything before it too.
"""

from __future__ import annotations

from msgspec import Struct


class LogFingerprint(Struct, frozen=True, array_like=True):
    """A fingerprint of a log up to `index`. `anchor` is the last entry with commands, and `fingerprint` identifies that
    entry, or is 0 if the entry is unknown."""

    index: int
    anchor: int
    fingerprint: int


def are_from_different_logs(one: LogFingerprint, other: LogFingerprint) -> bool:
    """Whether two witnesses of the same index come from different logs."""
    if one.anchor == other.anchor:
        return bool(one.fingerprint and other.fingerprint and one.fingerprint != other.fingerprint)
    return bool((one if one.anchor > other.anchor else other).fingerprint)


def merge_log_fingerprints(known: LogFingerprint | None, heard: LogFingerprint) -> LogFingerprint:
    """Combines two fingerprints of one log into the newest, keeping the known anchor if the node has deleted it."""
    if known is None:
        return heard
    if heard.index <= known.index:
        return known
    if not heard.fingerprint and heard.anchor <= known.index:
        return LogFingerprint(heard.index, known.anchor, known.fingerprint)
    return heard
