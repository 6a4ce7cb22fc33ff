"""Serves this node's committed entries and rows to receivers. Does I/O: log files, spool files and the clock.

Invariant: receivers pull, so a slow or absent one costs the node nothing but kept log segments. All receivers together
get at most [mirror] rate_bytes_per_s.
"""

from __future__ import annotations

import asyncio
import os
import time
from typing import BinaryIO

import msgspec

from nodedb_node.mirror import wire
from nodedb_node.mirror.node import LocalNodeClient
from nodedb_node.mirror.replica.comparison import VShardHash
from nodedb_node.mirror.stream import retention
from nodedb_node.mirror.stream.copying import RowBatch
from nodedb_node.mirror.stream.logfiles import LogFiles
from nodedb_node.mirror.stream.logindex import GroupIndex
from nodedb_node.mirror.stream.merge import CommittedEntry
from nodedb_node.mirror.stream.records import LENGTH
from nodedb_node.mirror.stream.witness import LogFingerprint, are_from_different_logs
from nodedb_node.partition import worker_of_vshard

REPLY_BYTES = 4 << 20
SHARE_BYTES_MIN = 16 << 10  # the least that each group may use of a reply's size
BURST_S = 0.1


class LogServer:
    """Serves this node's log entries to mirrors and the archive, within the rate limit."""

    def __init__(self, node: LocalNodeClient) -> None:
        self.node = node
        self._paths = retention.log_directories(node.boot)
        self._logs = [LogFiles(path) for path in self._paths]
        self._passed: dict[int, dict[int, int]] = {}  # receiver → group → last index that the receiver has stored
        self._free_s = 0.0  # when the rate limit next allows sending

    def reply_bytes_allowed(self) -> int:
        """Returns how many bytes the rate limit allows a reply to have now."""
        rate = self.node.boot.config.mirror.rate_bytes_per_s
        return min(REPLY_BYTES, rate) if self._free_s <= time.monotonic() else 0

    def charge_rate_limit(self, size: int) -> None:
        rate = self.node.boot.config.mirror.rate_bytes_per_s
        self._free_s = max(self._free_s, time.monotonic() - BURST_S) + size / rate

    async def fetch(self, receiver: int, asked: wire.FetchLog) -> wire.FetchLogReply:
        by_worker = await asyncio.gather(*map(self.node.positions, range(len(self._logs))))
        busy = False
        for log, positions in zip(self._logs, by_worker, strict=True):
            busy |= not log.scan()
            for at in positions:
                log.groups[at.group].mark_committed(at.index, at.term)
        led = [at for positions in by_worker for at in positions if at.closed_ms]
        applied = {at.group: at.index for positions in by_worker for at in positions}
        contradicted, unchecked = self._compare_log_fingerprints(asked.witnesses, {} if busy else applied)
        if asked.passed is not None and not contradicted and not any(at.group in unchecked for at in led):
            # Only for a matching log, or the evidence of a rollback could be deleted.
            self._passed[receiver] = asked.passed
        entries, left = dict[int, list[CommittedEntry]](), self.reply_bytes_allowed()
        share = max(SHARE_BYTES_MIN, left // max(1, len(asked.after)))
        for group, after in asked.after.items():
            holder = next(
                (log for log in self._logs if group in log.groups and log.groups[group].find(after + 1)), None
            )
            if holder is not None and left > 0:
                entries[group] = holder.entries(group, after, share)
                size = sum(len(entry.data) for entry in entries[group])
                left -= size
                self.charge_rate_limit(size)
            busy |= holder is not None and left <= 0
        newest = {group: self._newest_log_fingerprint(group) for group in (*entries, *(at.group for at in led))}
        return wire.FetchLogReply(
            history=self.node.history,
            level=self.node.view.level,
            positions=led,
            entries=entries,
            busy=busy,
            witnesses={group: witness for group, witness in newest.items() if witness is not None},
            contradicted=contradicted,
            unchecked=unchecked,
        )

    def _log_indexes_of_group(self, group: int) -> list[GroupIndex]:
        return [log.groups[group] for log in self._logs if group in log.groups]

    def _newest_log_fingerprint(self, group: int) -> LogFingerprint | None:
        index = max(self._log_indexes_of_group(group), key=lambda one: one.last_committed_index, default=None)
        return None if index is None else index.fingerprint_at(index.last_committed_index)

    def _compare_log_fingerprints(
        self, witnesses: dict[int, LogFingerprint], applied: dict[int, int]
    ) -> tuple[list[int], list[int]]:
        """Returns the groups whose logs differ from the receiver's, and those that cannot be checked yet. An applied
        entry that the files no longer have passes; a receiver that needs its neighbours finds a gap."""
        contradicted, unchecked = [], []
        for group, theirs in witnesses.items():
            ours = [
                found
                for index in self._log_indexes_of_group(group)
                if (found := index.fingerprint_at(theirs.index)) is not None
            ]
            if any(are_from_different_logs(one, theirs) for one in ours):
                contradicted.append(group)
            elif not ours and applied.get(group, 0) < theirs.index:
                unchecked.append(group)
        return contradicted, unchecked

    async def hashes(self, asked: wire.GetVShardHashes) -> dict[int, VShardHash]:
        answers = await asyncio.gather(
            *(self.node.call_worker(one, asked, dict[int, VShardHash]) for one in range(len(self._logs)))
        )
        return {vshard: sample for answer in answers for vshard, sample in answer.items()}

    def delete_consumed_segments(self, receivers: list[int]) -> None:
        """Deletes the kept log segments that all these receivers have read."""
        if receivers and all(receiver in self._passed for receiver in receivers):
            for path, log in zip(self._paths, self._logs, strict=True):
                retention.delete_segments_before(
                    path, min(log.first_needed_segment(self._passed[receiver]) for receiver in receivers)
                )


class CopyServer:
    """Serves a full copy of this node's rows to one receiver, from temporary files."""

    def __init__(self, source: LogServer) -> None:
        self._source = source
        self._spool: BinaryIO | None = None

    def close(self) -> None:
        if self._spool is not None:
            self._spool.close()
            self._spool = None

    async def copy(self, asked: wire.CopyRows) -> wire.CopyRowsReply:
        if not asked.more:
            self.close()
            node = self._source.node
            worker = worker_of_vshard(asked.first, node.boot.groups, node.boot.workers)
            if path := await node.call_worker(worker, wire.SpoolRowsToFile(asked.first, asked.stop, asked.floor), str):
                self._spool = open(path, "rb")  # noqa: SIM115 - later requests read on
                os.unlink(path)
        pieces, left = [], self._source.reply_bytes_allowed()
        while self._spool is not None and left > 0:
            if head := self._spool.read(LENGTH.size):
                (size,) = LENGTH.unpack(head)
                pieces.append(msgspec.msgpack.decode(self._spool.read(size), type=RowBatch))
                left -= size
                self._source.charge_rate_limit(size)
            else:
                self.close()
        return wire.CopyRowsReply(pieces, self._spool is not None)
