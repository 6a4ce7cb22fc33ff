"""Decodes and encodes the tiles of an array whose metadata comes from a client. Pure.

Invariant: only the codecs named here run, and no tile decodes to more bytes than its shape and type say. The names are
checked before zarr sees the metadata, because zarr loads whatever codec is named.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numcodecs
import numpy as np
from numpy.typing import NDArray
from zarr.abc.codec import BytesBytesCodec, Codec
from zarr.codecs import ShardingCodec
from zarr.core.array_spec import ArrayConfig, ArraySpec
from zarr.core.buffer import Buffer, default_buffer_prototype
from zarr.core.codec_pipeline import BatchedCodecPipeline
from zarr.core.metadata import ArrayV3Metadata

from nodedb_node.arrays.errors import ArrayError
from nodedb_node.arrays.tiling import Tiling
from workers.engines.arrays import values

TILE_BYTES_MAX = 64 << 20
DIMENSIONS_MAX = 32
SIZE_MAX = (1 << 63) - 1  # the largest size of a dimension, so that a coordinate is a RESP integer
CELLS_MAX = 1 << 512  # keeps the number of cells finite as a float
INNER_TILES_MAX = 16_384  # the most chunks in one zarr shard
CHECKSUM, CHECKSUM_BYTES, SHARDING = "crc32c", 4, "sharding_indexed"
COMPRESSORS = ("zstd", "gzip", "blosc")
INDEX_CODECS = ("bytes", CHECKSUM)
INNER_CODECS = ("transpose", *INDEX_CODECS, *COMPRESSORS)
USE_STORE = "read it with a zarr client"
ZSTD_MAGIC, BLOSC_HEADER_BYTES = b"\x28\xb5\x2f\xfd", 16


def _check_codecs(codecs: Any, allowed: Sequence[str]) -> None:
    names = [codec["name"] for codec in codecs]
    for name, codec in zip(names, codecs, strict=True):
        if name not in allowed:
            raise ArrayError(f"ERR commands do not run the codec {str(name)[:50]!r} in this place: {USE_STORE}")
        if name == SHARDING:
            _check_codecs(codec["configuration"].get("codecs", []), INNER_CODECS)
            _check_codecs(codec["configuration"].get("index_codecs", []), INDEX_CODECS)
    if sum(name in (*COMPRESSORS, SHARDING) for name in names) > 1:  # the intermediate size could not be bounded
        raise ArrayError(f"ERR commands do not decode tiles that are compressed twice: {USE_STORE}")


def _zstd_size(data: bytes) -> int | None:
    """The size that a frame's header declares, if any (RFC 8878, section 3.1.1.1)."""
    if data[:4] != ZSTD_MAGIC:
        raise ValueError("it is not compressed with zstd")
    single_segment = data[4] >> 5 & 1
    length = (single_segment, 2, 4, 8)[data[4] >> 6]
    start = 5 + (not single_segment) + (0, 1, 2, 4)[data[4] & 3]
    return int.from_bytes(data[start : start + length], "little") + 256 * (length == 2) if length else None


def _decompress_exact(name: str, data: bytes, size: int) -> Any:
    """Decompresses to exactly `size` bytes. The libraries write into a buffer of that size, and fail if it is too
    small."""
    if name == "gzip":
        stream = zlib.decompressobj(wbits=31)
        plain = stream.decompress(data, size + 1)
        if len(plain) != size or not stream.eof:
            raise ValueError(f"it does not decode to {size} bytes")
        return plain
    if name == "blosc" and (len(data) < BLOSC_HEADER_BYTES or int.from_bytes(data[12:16], "little") != len(data)):
        raise ValueError("its blosc header is wrong")
    declared = _zstd_size(data) if name == "zstd" else int.from_bytes(data[4:8], "little")
    if declared not in (size, None):
        raise ValueError(f"it decodes to {declared} bytes instead of {size}")
    return (numcodecs.Zstd() if name == "zstd" else numcodecs.Blosc()).decode(data, np.empty(size, np.uint8))


@dataclass(frozen=True)
class BoundedDecompressor(BytesBytesCodec):
    """A decompressor that bounds its output. `extra_bytes` is the size of checksums inside the compressed data."""

    name: str
    extra_bytes: int
    is_fixed_size = False

    async def _decode_single(self, chunk_data: Buffer, chunk_spec: ArraySpec) -> Buffer:
        size = math.prod(chunk_spec.shape) * chunk_spec.dtype.to_native_dtype().itemsize + self.extra_bytes
        return chunk_spec.prototype.buffer.from_bytes(_decompress_exact(self.name, chunk_data.to_bytes(), size))

    def compute_encoded_size(self, input_byte_length: int, chunk_spec: ArraySpec) -> int:
        raise NotImplementedError  # as for zarr's compressors


def _with_bounded_decompression(codecs: Iterable[Codec], tile_shape: Sequence[int]) -> list[Codec]:
    guarded, extra_bytes = list[Codec](), 0
    for codec in codecs:
        name = str(codec.to_dict()["name"])
        extra_bytes += CHECKSUM_BYTES * (name == CHECKSUM)
        if isinstance(codec, ShardingCodec):
            if math.prod(tile_shape) > INNER_TILES_MAX * math.prod(codec.chunk_shape):
                raise ArrayError(f"ERR commands take shards of at most {INNER_TILES_MAX} chunks: {USE_STORE}")
            codec = replace(codec, codecs=tuple(_with_bounded_decompression(codec.codecs, codec.chunk_shape)))
        guarded.append(BoundedDecompressor(name, extra_bytes) if name in COMPRESSORS else codec)
    return guarded


class TileCodec:
    """Encodes and decodes the tiles of one numeric or boolean array. Raises ArrayError for any other metadata."""

    def __init__(self, document: dict[str, Any]) -> None:
        try:
            if document["data_type"] not in values.TYPES:
                raise ArrayError(f"ERR commands take only the types {', '.join(values.TYPES)}: {USE_STORE}")
            _check_codecs(document["codecs"], (*INNER_CODECS, SHARDING))
            metadata = ArrayV3Metadata.from_dict(dict(document))
            self.tiling, self.shape = Tiling(metadata), metadata.shape
            self.dtype: np.dtype[Any] = metadata.data_type.to_native_dtype().newbyteorder("=")
            self.fill = self.dtype.type(metadata.fill_value)
            tile_shape = document["chunk_grid"]["configuration"]["chunk_shape"]  # newer zarr reads a size of 0 as 1
            self.tile_bytes = math.prod(self.tiling.tile_shape) * self.dtype.itemsize if all(tile_shape) else 0
            self._check_sizes()
            self._encoder = BatchedCodecPipeline.from_codecs(metadata.codecs)
            self._decoder = BatchedCodecPipeline.from_codecs(
                _with_bounded_decompression(metadata.codecs, self.tiling.tile_shape)
            )
            config = ArrayConfig(order="C", write_empty_chunks=False)
            self._spec = ArraySpec(
                self.tiling.tile_shape, metadata.data_type, metadata.fill_value, config, default_buffer_prototype()
            )
        except (ValueError, TypeError, LookupError, AttributeError, ArithmeticError, AssertionError) as error:
            raise ArrayError(f"ERR the array's zarr.json is invalid: {error!r:.200}") from None

    def _check_sizes(self) -> None:
        if len(self.shape) > DIMENSIONS_MAX:
            raise ArrayError(f"ERR commands take arrays of at most {DIMENSIONS_MAX} dimensions")
        if max(self.shape, default=0) > SIZE_MAX or math.prod(self.shape) > CELLS_MAX:
            raise ArrayError("ERR commands take dimensions below 2^63, and arrays of at most 2^512 cells")
        if not 0 < self.tile_bytes <= TILE_BYTES_MAX:
            limit = f"commands take tiles of 1 byte to {TILE_BYTES_MAX >> 20} MiB"
            raise ArrayError(f"ERR a tile of this array has {self.tile_bytes} bytes, and {limit}")

    def blank_tile(self) -> NDArray[Any]:
        return np.full(self.tiling.tile_shape, self.fill, self.dtype)

    async def decode(self, name: str, data: bytes) -> NDArray[Any]:
        """Decodes a tile into cells, which may be read-only. `name` identifies the tile in errors."""
        try:
            (cells,) = await self._decoder.decode_batch([(self._spec.prototype.buffer.from_bytes(data), self._spec)])
        except (ValueError, TypeError, RuntimeError, LookupError, ArithmeticError, zlib.error) as error:
            raise ArrayError(f"ERR the tile {name} is damaged: {str(error)[:200]}") from None
        assert cells is not None
        return np.asarray(cells.as_numpy_array(), self.dtype)

    async def encode(self, cells: NDArray[Any]) -> bytes | None:
        """A tile's bytes; None if it holds only the fill value."""
        if values.is_fill_value(cells, self.fill).all():
            return None
        try:
            (data,) = await self._encoder.encode_batch(
                [(self._spec.prototype.nd_buffer.from_numpy_array(cells), self._spec)]
            )
        except (ValueError, RuntimeError, zlib.error) as error:
            raise ArrayError(f"ERR the array's codecs cannot encode a tile: {str(error)[:200]}") from None
        return None if data is None else data.to_bytes()
