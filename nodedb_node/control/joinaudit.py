"""The audit log of join requests, which each node keeps for those that it has answered. Does I/O: two files.

Invariant: a record is durable before its request changes anything or gets a reply. Requests that proved no token or
secret have a file and a limit of their own, so a flood of them cannot displace the record of a real join. The log is
local, which lets a node without a majority record its refusals.
"""

from __future__ import annotations

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor

import msgspec
from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.errors import UNREADABLE
from nodedb_node.files import unused_path
from nodedb_node.host.datadir import replace_file
from nodedb_node.rpc.orders import JoinRecord

AUTHENTICATED_MAX = 1000
UNAUTHENTICATED_MAX = 200
TEXT_MAX = 200
UNUSABLE: tuple[type[Exception], ...] = (OSError, *UNREADABLE)


class RecordFile:
    """The latest records of one kind, oldest first."""

    def __init__(self, directory: str, name: str, limit: int) -> None:
        self._directory, self._name, self._limit = directory, name, limit
        self._writer = ThreadPoolExecutor(1, "join audit")  # one thread, so the writes keep their order
        self.records = self._load()

    def _load(self) -> list[JoinRecord]:
        path = os.path.join(self._directory, self._name)
        try:
            with open(path, "rb") as file:
                return msgspec.json.decode(file.read(), type=list[JoinRecord])
        except FileNotFoundError:
            return []
        except UNUSABLE as error:
            aside = unused_path(f"{path}.damaged")
            log.error("the audit log of joins is unreadable, and starts again", moved_to=aside, why=error)
            os.rename(path, aside)
            return []

    async def add(self, record: JoinRecord, replaces: JoinRecord | None = None) -> JoinRecord:
        """Stores the record durably, in place of an earlier one of the same request. A repetition of a finished request
        only raises that record's count. Returns the stored record, or raises OSError."""
        record = replace(record, token=record.token[:TEXT_MAX], reason=record.reason[:TEXT_MAX])
        record = replace(record, node_id=record.node_id[:TEXT_MAX])
        records = [one for one in self.records if one is not replaces]
        same = next(
            (
                one
                for one in records
                if one.outcome != "unknown" and _deduplication_key(one) == _deduplication_key(record)
            ),
            None,
        )
        if same is not None:
            records.remove(same)
            record = replace(record, first_s=same.first_s, count=same.count + 1)
        self.records = [*records, record][-self._limit :]
        content = msgspec.json.encode(self.records)
        await asyncio.wrap_future(self._writer.submit(replace_file, self._directory, self._name, content))
        return record


def _deduplication_key(record: JoinRecord) -> JoinRecord:
    """Returns the record without the fields in which repetitions differ."""
    return replace(record, first_s=0, last_s=0, count=0)


class JoinAudit:
    def __init__(self, directory: str) -> None:
        self.authenticated = RecordFile(directory, "joins.json", AUTHENTICATED_MAX)
        self.unauthenticated = RecordFile(directory, "joins-unauthenticated.json", UNAUTHENTICATED_MAX)

    @property
    def records(self) -> list[JoinRecord]:
        return [*self.authenticated.records, *self.unauthenticated.records]
