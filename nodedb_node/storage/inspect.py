"""Inspects a log directory for operators: a summary with the first damage, a dump of all records, and truncation at the
damage. Does I/O: truncation writes.

Invariant: inspection changes nothing. It needs the directory's lock, so that a live log is not mistaken for a torn one.
Truncation saves all that it removes in files named cut-*, which nothing else reads.
"""

import os
from collections.abc import Iterator
from typing import NamedTuple

from nodedb_node.files import unused_path
from nodedb_node.native import wal
from nodedb_node.native.wal import AppendHeader, Record, SegmentHeader
from nodedb_node.storage import recovery, unreadable
from nodedb_node.storage.directory import SEGMENT_NAME, LogDirectory
from nodedb_node.storage.recovery import LogDamaged, RecoveredLog


class LogSummary(NamedTuple):
    """A log as recovery sees it; damage is None when a node would start with it."""

    segments: list[str]
    groups: list[str]
    end: str
    damage: LogDamaged | None


def summarize_log(directory: LogDirectory) -> LogSummary:
    """Reads the whole log and summarizes it. Raises LogTooNew for an unknown format."""
    recovered = RecoveredLog(directory)
    damage = None
    try:
        try:
            recovery.index_all_segments(recovered)
        except LogDamaged as error:
            damage = error
        segments = [
            f"{directory.name(known.header.number)}: {known.appends} appends, "
            f"{known.stop_off} of {known.header.bytes} bytes"
            for known in recovered.segments
        ]
        end = recovered.end
        last = (
            "empty" if end is None or not end.sequence else f"append {end.sequence}" + (" (clean)" if end.clean else "")
        )
        return LogSummary(segments, list(_describe_groups(recovered)), last, damage)
    finally:
        recovered.close()


def _describe_groups(recovered: RecoveredLog) -> Iterator[str]:
    for group in range(wal.GROUPS_MAX):
        indexed = recovered.wal_index.group(group)
        if not indexed.known:
            continue
        entries = f"entries {indexed.first} to {indexed.last}" if indexed.last >= indexed.first else "no entries"
        term, vote, _ = indexed.hard_state or (0, 0, 0)
        state = "removed" if indexed.removed else "quarantined" if indexed.quarantined else f"replica {indexed.replica}"
        yield (
            f"group {group}: {state}, {entries}, checkpoint covers {indexed.compact_index}, term {term}, vote {vote}, "
            f"configuration of entry {indexed.configs[-1].index if indexed.configs else 'none'}"
        )


def dump_log(directory: LogDirectory) -> Iterator[tuple[str, SegmentHeader, AppendHeader, list[Record]]]:
    """Yields every valid append of every readable segment in file order, even if their checksum chain is broken."""
    for number in directory.numbers():
        view = directory.read(number)
        header = recovery.read_segment_header(directory.name(number), view, number)
        off = wal.HEADER_BYTES
        while append := wal.find_next_valid_append(view, off, header.segment_id):
            yield directory.name(number), header, append, wal.records_of_append(view, append)
            off = append.off + append.bytes


def truncate_log_at_damage(directory: LogDirectory, damage: LogDamaged) -> list[str]:
    """Truncates the log at the damage, saving the rest in cut-* files. Returns a description of each step."""
    directory.replay_journal(accepts_loss=True)
    if damage.file == directory.journaled.path:
        return [f"{directory.path} ends with the appends that were readable in {damage.file}"]
    done = []
    match = SEGMENT_NAME.fullmatch(os.path.basename(damage.file))
    assert match, "only damage of a segment can be cut"
    number = int(match[1])
    inside = damage.offset >= wal.HEADER_BYTES and os.path.exists(damage.file)
    for later in reversed(directory.numbers()):
        if later > number or (later == number and not inside):
            aside = unused_path(os.path.join(directory.path, f"cut-{os.path.basename(directory.name(later))}"))
            os.rename(directory.name(later), aside)
            done.append(f"{directory.name(later)} moved to {aside}")
    if inside:
        aside = unused_path(os.path.join(directory.path, f"cut-{os.path.basename(damage.file)}"))
        data, _ = unreadable.read_file(damage.file)
        unreadable.replace_file(aside, data)
        unreadable.replace_file(damage.file, data[: damage.offset].ljust(len(data), b"\0"))
        done.append(f"{damage.file} copied to {aside}, zeros from offset {damage.offset} on")
    fd = os.open(directory.path, os.O_RDONLY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
    return done
