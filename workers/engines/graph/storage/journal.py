"""The journal of a graph: a stream with one entry for each commit, which holds the former bytes of the changed cells.

An entry's id is its commit's version. Readers use it to see an older version, caches to learn what has changed, and
writers to take back an unfinished write.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

import msgspec

from workers.engines.graph.model import GraphError
from workers.engines.graph.storage.layout import Cell, Command, GraphKeys, encode
from workers.engines.graph.storage.store import Store, StoreError

ENTRIES_AT_ONCE_MAX = 512
REPLY_BYTES = 1 << 20  # The number of entries per request grows while replies are smaller than this.

Formers = dict[Cell, bytes | None]
_decode_parts = msgspec.msgpack.Decoder(dict[int, bytes]).decode
decode_formers = msgspec.msgpack.Decoder(Formers).decode


class TrimmedError(GraphError):
    def __init__(self) -> None:
        super().__init__("TRYAGAIN the graph has changed too much while the query ran: try again")


class Entry(NamedTuple):
    version: int
    token: bytes  # Random, so that a writer can tell whether this commit was its own.
    parts: dict[int, bytes]  # The old cell values, encoded separately for each part, since a reader needs few parts.


def build_append_command(
    keys: GraphKeys, version: int, token: bytes, formers: Mapping[int, Formers]
) -> tuple[Command, int]:
    """The command that adds an entry, and the entry's size."""
    body = encode({part: encode(cells) for part, cells in formers.items()})
    return (b"XADD", keys.journal, version, token, body), len(body)


def build_trim_command(keys: GraphKeys, version: int) -> Command:
    """The command that deletes the entries up to and including this version."""
    return b"XTRIM", keys.journal, b"MINID", version + 1


def read_entries(store: Store, keys: GraphKeys, first: int, last: int) -> Iterator[Entry]:
    """The entries of these versions, oldest first. Raises TrimmedError if one is gone."""
    count = 8
    while first <= last:
        try:
            (found,) = store.execute([(b"XRANGE", keys.journal, first, last, b"COUNT", count)])
        except StoreError as error:
            if count == 1 or not str(error).startswith("ERR"):
                raise
            count = 1  # The reply was too long.
            continue
        if not found or found[0][0] != b"%d-0" % first:
            raise TrimmedError
        for _, (token, body) in found:
            yield Entry(first, token, _decode_parts(body))
            first += 1
        if sum(len(body) for _, (_, body) in found) < REPLY_BYTES:
            count = min(4 * count, ENTRIES_AT_ONCE_MAX)
