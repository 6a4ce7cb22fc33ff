"""The two kinds of response to a remote read, which are built in a spool. Does I/O: that of the spool."""

from __future__ import annotations

from array import array
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Protocol

from nodedb_node.admin import remoteread_wire as wire
from nodedb_node.admin.spool import Spool, SpoolFull
from nodedb_node.config import MIB
from nodedb_node.native.kernels import crc32c

# A longer series takes several frames. Prometheus counts each as a series of its own, and accepts 50 MB.
FRAME_BYTES = 49_000_000
ORDER_BYTES_MAX = 64 * MIB  # the memory for sorting the frames by their labels
ORDER_ENTRY_BYTES = 200  # what a frame needs of that besides its labels

Labels = Mapping[bytes, bytes]


class ReadResponse(Protocol):
    """Takes the results query by query, and their samples series by series."""

    headers: Mapping[str, str]

    def encode_page(self, counts: bytes, times: bytes, values: bytes) -> Iterator[bytes | bytearray]:
        """Yields the encoded samples of each series of a page (csrc/commands/series/table.h)."""

    def begin_query(self) -> None: ...

    def add_samples(self, labels: Labels, encoded: bytes | bytearray) -> None:
        """Begins or continues a series. `encoded` is not empty."""

    def end_series(self) -> None:
        """Ends the series, if one has begun. Raises SpoolFull."""

    def end_query(self) -> None: ...
    def body(self) -> AsyncIterator[bytes]: ...


class SampleResponse:
    """One message in one Snappy block, which every client accepts."""

    def __init__(self, spool: Spool) -> None:
        self.headers: Mapping[str, str] = {"content-type": "application/x-protobuf", "content-encoding": "snappy"}
        self._spool = spool
        self._query_at = 0
        self._series_at: int | None = None

    def encode_page(self, counts: bytes, times: bytes, values: bytes) -> Iterator[bytes | bytearray]:
        return wire.encode_samples(counts, times, values)

    def begin_query(self) -> None:
        self._query_at = self._begin_element()

    def add_samples(self, labels: Labels, encoded: bytes | bytearray) -> None:
        if self._series_at is None:
            self._series_at = self._begin_element()
            self._spool.append(wire.encode_labels(labels))
        self._spool.append(encoded)

    def end_series(self) -> None:
        if self._series_at is not None:
            self._end_element(self._series_at)
            self._series_at = None

    def end_query(self) -> None:
        self._end_element(self._query_at)

    async def body(self) -> AsyncIterator[bytes]:
        yield wire.varint(len(self._spool))
        async for piece in self._spool.pieces([(0, len(self._spool))]):
            yield wire.snappy_literal(piece)

    def _begin_element(self) -> int:
        at = len(self._spool)
        self._spool.append(bytes(wire.PADDED_HEAD_BYTES))
        return at

    def _end_element(self, at: int) -> None:
        self._spool.overwrite(at, wire.padded_head(len(self._spool) - at - wire.PADDED_HEAD_BYTES))


class ChunkResponse:
    """A frame of compressed chunks for each series. The protocol wants them in the order of their labels. A frame's
    head depends on its chunks, so it follows them in the spool."""

    def __init__(self, spool: Spool) -> None:
        self.headers: Mapping[str, str] = {
            "content-type": "application/x-streamed-protobuf; proto=prometheus.ChunkedReadResponse"
        }
        self._spool = spool
        self._query_number = -1
        self._labels: Labels = {}
        self._chunks_bytes = self._chunks_crc = 0  # of the present frame
        # The query's number, the labels' key, the frame's offset, and the lengths of its rest and of its head.
        self._frames: list[tuple[int, bytes, int, int, int]] = []
        self._order_bytes = 0

    def encode_page(self, counts: bytes, times: bytes, values: bytes) -> Iterator[bytes | bytearray]:
        return wire.encode_chunks(counts, times, values)

    def begin_query(self) -> None:
        self._query_number += 1

    def add_samples(self, labels: Labels, encoded: bytes | bytearray) -> None:
        self._labels = labels
        self._spool.append(encoded)
        self._chunks_bytes += len(encoded)
        self._chunks_crc = crc32c(bytes(encoded), self._chunks_crc)
        if self._chunks_bytes >= FRAME_BYTES:
            self.end_series()

    def end_series(self) -> None:
        if not self._chunks_bytes:
            return
        labels, offset = wire.encode_labels(self._labels), len(self._spool) - self._chunks_bytes
        head, tail = wire.encode_frame(self._query_number, labels, self._chunks_bytes, self._chunks_crc)
        key = wire.label_order_key(self._labels)
        self._order_bytes += ORDER_ENTRY_BYTES + len(key)
        if self._order_bytes > ORDER_BYTES_MAX:
            raise SpoolFull(f"{ORDER_BYTES_MAX >> 20} MiB of labels")
        self._frames.append((self._query_number, key, offset, self._chunks_bytes + len(tail), len(head)))
        self._spool.append(tail + head)
        self._chunks_bytes = self._chunks_crc = 0

    def end_query(self) -> None:
        """Each frame names its query, so nothing marks the end."""

    def body(self) -> AsyncIterator[bytes]:
        """Frees the labels, since a slow client may take long."""
        self._frames.sort()
        numbers = array("I")
        for _, _, offset, rest_bytes, head_bytes in self._frames:
            numbers.extend((offset + rest_bytes, head_bytes, offset, rest_bytes))
        self._frames.clear()
        return self._spool.pieces(zip(numbers[::2], numbers[1::2], strict=True))
