"""The parts of arrays that need no node: selections, values, placement, moments, and decoding untrusted tiles."""

import asyncio
import gzip
import subprocess
import sys

import numcodecs
import numpy as np
import pytest

from nodedb_node.arrays import ArrayError, layout, placement
from nodedb_node.arrays.client import Address
from tools.support.wire import slot
from workers.engines.arrays import selection, service, values
from workers.engines.arrays.coding import TileCodec
from workers.engines.arrays.hierarchy import new_array
from workers.engines.arrays.moments import REDUCERS, RunningStatistics

BYTES = {"name": "bytes", "configuration": {"endian": "little"}}
ZSTD = {"name": "zstd", "configuration": {"level": 0, "checksum": False}}
GZIP = {"name": "gzip", "configuration": {"level": 1}}
BLOSC = {"name": "blosc", "configuration": {"cname": "lz4", "clevel": 1, "shuffle": "noshuffle", "typesize": 1}}
PICKLE = {"name": "numcodecs.pickle", "configuration": {}}


def coder(**fields):
    return TileCodec(new_array("t", "uint8", [1000], [1000], b"0") | fields)


def shard(**settings):
    return {"name": "sharding_indexed", "configuration": {"chunk_shape": [100], "codecs": [BYTES]} | settings}


def zstd_without_size(blocks, size):
    """A frame whose header declares no size, with blocks of `size` equal bytes."""
    heads = [(size << 3 | 2 | (block == blocks - 1)).to_bytes(3, "little") for block in range(blocks)]
    return b"\x28\xb5\x2f\xfd\x00\x58" + b"".join(head + b"\x07" for head in heads)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("0", "has 2 dimensions"),
        ("0,0,0", "has 2 dimensions"),
        ("4,0", "out of range for dimension 0, which has size 4"),
        ("0,-7", "out of range for dimension 1"),
        ("0:5,:", "out of range"),
        ("3:1,:", "ends before it starts"),
        ("0:4:2,:", "invalid selection"),
        (",1", "invalid selection"),
        ("1.5,1", "invalid selection"),
    ],
)
def test_a_bad_selection_is_refused(text, error):
    with pytest.raises(ArrayError, match=error):
        selection.parse(text, (4, 6))


@pytest.mark.parametrize(
    ("kind", "word"),
    [
        *(("int8", "128"), ("uint8", "-1"), ("uint64", str(1 << 64)), ("int32", "1.5"), ("int32", "1_0")),
        *(("bool", "2"), ("float16", "70000"), ("float64", "1e999"), ("float32", "x")),
    ],
)
def test_a_value_that_does_not_fit_is_named(kind, word):
    with pytest.raises(ArrayError, match=f"'{word}' is not a value of type {kind}"):
        values.parse_cell_values([b"1", b"0", word.encode(), b"1"], np.dtype(kind))


def test_values_are_written_as_briefly_as_their_type_allows():
    words = [b"0.1", b"nan", b"-inf", b"-0.0", b"1e+30"]
    assert values.format_cells(values.parse_cell_values(words, np.dtype("float32"))) == [
        word.decode() for word in words
    ]


# Proves: M2
def test_a_slice_spreads_evenly_over_ranges_of_vshards():
    blobs = [
        layout.Blob(placement.hash_tag_for_tile("t", (0, y, x), (1, 64, 64)), "0" * 20, 1)
        for y, x in np.ndindex(16, 16)
    ]
    vshards = [slot(blob.part_key("weather", 0)) // 16 for blob in blobs]
    assert vshards == [placement.vshard_of_tag(blob.tag) for blob in blobs]
    assert np.bincount(np.array(vshards) * 12 // 1024).max() <= 1.2 * 256 / 12


def test_workers_know_the_set_of_datasets():
    assert (layout.DATASETS, slot(layout.DATASETS) // 16) == (service.DATASETS, service.DATASETS_VSHARD)


def test_merged_variances_do_not_cancel():
    cells, moments = (
        1e9 + np.random.default_rng(1).normal(size=(3, 3000)),
        RunningStatistics.empty(3, np.dtype("float64")),
    )
    for some in np.split(cells, 30, axis=1):
        part = RunningStatistics.empty(3, cells.dtype)
        part.add(0, some, 0, REDUCERS)
        moments.merge_packed(part.pack())
    assert np.allclose(list(map(float, moments.result("var"))), cells.var(1), rtol=1e-7)


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"codecs": [BYTES, PICKLE]}, "do not run the codec 'numcodecs.pickle'"),
        ({"codecs": [shard(codecs=[BYTES, PICKLE])]}, "do not run the codec 'numcodecs.pickle'"),
        ({"codecs": [shard(index_codecs=[BYTES, ZSTD])]}, "do not run the codec 'zstd'"),
        ({"codecs": [BYTES, ZSTD, GZIP]}, "compressed twice"),
        ({"data_type": "string"}, "take only the types"),
        ({"chunk_grid": {"name": "regular", "configuration": {"chunk_shape": [1 << 32]}}}, "has 4294967296 bytes"),
        ({"chunk_grid": {"name": "regular", "configuration": {"chunk_shape": [0]}}}, "has 0 bytes|must be >= 1"),
        ({"shape": [1 << 70]}, "dimensions below"),
        ({"shape": "x"}, "invalid"),
        ({"codecs": 7}, "invalid"),
        ({"codecs": []}, "invalid"),
    ],
)
def test_unsafe_or_invalid_metadata_is_refused(fields, error):
    with pytest.raises(ArrayError, match=error):
        coder(**fields)


@pytest.mark.parametrize("size", [999, 1001, 8 << 20])
@pytest.mark.parametrize(
    ("codec", "compress"), [(ZSTD, numcodecs.Zstd().encode), (GZIP, gzip.compress), (BLOSC, numcodecs.Blosc().encode)]
)
def test_a_tile_of_another_size_is_not_decoded(codec, compress, size):
    tiles = coder(codecs=[BYTES, codec])
    assert asyncio.run(tiles.decode("t", compress(b"\7" * 1000))).tolist() == [7] * 1000
    for data in (compress(bytes(size)), compress(bytes(1000))[:-3], b"", b"junk" * 9):
        with pytest.raises(ArrayError, match="the tile t is damaged"):
            asyncio.run(tiles.decode("t", data))


def test_zstd_without_a_declared_size_is_bounded_too():
    assert asyncio.run(coder().decode("t", zstd_without_size(2, 500))).tolist() == [7] * 1000
    four_gib, trailing = zstd_without_size(1 << 15, 1 << 17), numcodecs.Zstd().encode(bytes(1000))
    for data in (four_gib, zstd_without_size(1, 999), trailing + four_gib):
        with pytest.raises(ArrayError, match="damaged"):
            asyncio.run(coder().decode("t", data))


@pytest.mark.parametrize("url", ["http://host", "redis://", "redis://host/1", "redis://host?ssl_ca_certs=x"])
def test_a_url_that_cannot_work_is_refused(url):
    with pytest.raises(ValueError):
        Address(url)


@pytest.mark.parametrize(
    ("modules", "unwanted"),
    [
        ("workers.worker, nodedb_node.control.process", "numpy zarr nodedb_node.arrays"),
        ("nodedb_node.admin.arrays, workers.engines.arrays.process", "numpy zarr"),
        ("nodedb_node.arrays.store", "nodedb_node._native"),
    ],
)
def test_processes_import_only_what_they_need(modules, unwanted):
    code = f"import sys, {modules}; print(*sorted(set(sys.modules) & set({unwanted.split()})))"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "\n"


def test_tiles_keep_their_places_with_any_version_of_the_hilbert_curve():
    tiles = [(5,), (0, 1), (1, 0), (700, 1023), (1500, 3), (3, 2, 1), (9, 80, 700, 6)]
    tags = [placement.hash_tag_for_tile("a/b", tile, [2000] * len(tile)) for tile in tiles]
    assert tags == [613, 1624, 3156, 106, 920, 1547, 128]
