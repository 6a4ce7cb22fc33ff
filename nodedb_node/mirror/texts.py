"""Formats and parses times, and formats the status of the archive and of mirrors. Pure."""

from __future__ import annotations

import datetime
from collections.abc import Iterator

from nodedb_node.membership.mirrors import ArchiveStatus, MirrorStatus
from nodedb_node.membership.rules import Refused
from nodedb_node.partition import VSHARDS

EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
MILLISECOND = datetime.timedelta(milliseconds=1)


def format_iso_time(ms: int) -> str:
    return (EPOCH + ms * MILLISECOND).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def parse_time(text: str) -> int:
    """Converts an ISO 8601 time with a zone to milliseconds since 1970. Raises Refused."""
    example = "as in 2026-12-25T14:03:00.250Z or 2026-12-25T15:03:00+01:00"
    try:
        moment = datetime.datetime.fromisoformat(text)
        if moment.tzinfo is None:
            raise Refused(f"{text!r} has no time zone: add one, {example}")
        return (moment.astimezone(datetime.UTC) - EPOCH) // MILLISECOND
    except ValueError, OverflowError:
        raise Refused(f"{text!r} is not a time: write it {example}") from None


def format_archive_status(found: ArchiveStatus) -> str:
    if found.state == "off":
        return "archive: off"
    parts = [f"archive: {found.state}", found.url]
    if found.until_ms:
        parts.append(
            f"from {format_iso_time(found.from_ms)} to "
            f"{format_iso_time(found.until_ms)} ({found.lag_ms / 1000:.1f} s ago)"
        )
    if found.state == "copying":
        parts.append(f"{found.copied_vshards} of {VSHARDS} vShards")
    damage = f"; it was found damaged ({found.damage}): see nodedb-node archive verify" if found.damage else ""
    return ", ".join(parts) + (f": {found.problem}" if found.problem else "") + damage


def _format_lag(lag_ms: int | None) -> str:
    return "" if lag_ms is None else f", lag {lag_ms / 1000:.2f} s"


def _format_transport(transport: str) -> str:
    return f", by {transport.upper()}" if transport else ""


def mirror_lines(found: MirrorStatus) -> Iterator[str]:
    problem = f": {found.problem}" if found.problem else ""
    if found.role == "mirror":
        copied = f", {found.copied_vshards} of {VSHARDS} vShards" if found.state == "copying" else ""
        yield f"mirror: {found.state}{copied}{_format_lag(found.lag_ms)}{_format_transport(found.transport)}{problem}"
        return
    yield f"source of {len(found.mirrors)} mirror{'' if len(found.mirrors) == 1 else 's'}{problem}"
    yield from (
        f"  {row.name}: {row.state}{_format_lag(row.lag_ms)}{_format_transport(row.transport)}" for row in found.mirrors
    )
