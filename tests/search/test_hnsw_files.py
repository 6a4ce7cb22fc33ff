"""A saved graph spares the work of building it, and a stale or damaged one costs only that work."""

import asyncio
import random
import struct
from collections.abc import Callable
from pathlib import Path

import pytest

from nodedb_node.native import hnsw
from nodedb_node.native.index import FieldGraph
from tests.search.test_hnsw import EVER, MANY, Vectors
from tests.seeds import run_seed
from workers.sidecar import hnsw_files
from workers.sidecar.hnsw_files import GraphFiles, should_save
from workers.sidecar.wire import Begin

LABEL = b"index\0field"
Held = dict[int, list[float]]


def files_in(directory: Path, room: int = EVER, floor_bytes: int = 0) -> GraphFiles:
    begin = Begin("index", 1, 0, 1000, "info", "text", EVER, [], directory=str(directory), floor_bytes=floor_bytes)
    return GraphFiles(begin, "", lambda: room, lambda: None)


def stats(vectors: Vectors) -> hnsw.GraphStats | None:
    return hnsw.stats(FieldGraph(vectors.index, 0).graph())


def keep(vectors: Vectors, directory: Path, until: Callable[[], object] = lambda: True, **limits: int) -> Vectors:
    """Reads the graph's file, and looks after it until the condition holds."""

    async def run() -> None:
        files = files_in(directory, **limits)
        files.set_graphs({LABEL: FieldGraph(vectors.index, 0)})
        async with asyncio.timeout(30):
            while await files.wait_idle() and not until():
                await asyncio.sleep(0)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(hnsw_files, "LOOK_S", 0.001)
        patch.setattr(hnsw_files, "SETTLE_S", 0.0)
        asyncio.run(run())
    return vectors


def fill(vectors: Vectors, held: Held) -> Vectors:
    for number in random.Random(1).sample([*held], len(held)):
        vectors.put(number, held[number])
    vectors.tend()
    return vectors


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> tuple[Held, bytes]:
    """Vectors, some of them equal, and the file of their graph."""
    vectors, directory = Vectors(64), tmp_path_factory.mktemp("saved")
    held = {number: vectors.drawn() for number in range(MANY - 100)}
    held |= {MANY - 1 - number: held[number] for number in range(100)}
    path = directory / hnsw_files.file_name(LABEL)
    keep(fill(vectors, held), directory, path.exists)
    assert stats(vectors).unsaved == 0 and hnsw_files.saved_labels(str(directory)) == [LABEL]
    return held, path.read_bytes()


def started(directory: Path, file: bytes, dimension: int = 64, **limits: int) -> Vectors:
    (directory / hnsw_files.file_name(LABEL)).write_bytes(file)
    return keep(Vectors(dimension, seed=run_seed() + 1), directory, **limits)


def test_documents_take_their_nodes_in_any_order(saved: tuple[Held, bytes], tmp_path: Path) -> None:
    vectors = started(tmp_path, saved[1])
    assert vectors.index.stats().drawn == 0 and vectors.near(vectors.drawn(), 100) == []
    fill(vectors, saved[0])
    assert stats(vectors)[1:] == (0, MANY, 0) and vectors.recall() > 0.8


@pytest.mark.parametrize("left", [MANY - 1000, 100])
def test_a_stale_graph_names_no_document_that_has_changed(saved: tuple[Held, bytes], tmp_path: Path, left: int) -> None:
    vectors, old = started(tmp_path, saved[1]), saved[0]
    fill(vectors, {number: old[number] if number < left else vectors.drawn() for number in range(MANY - 500)})
    for settled in (False, True):
        for number in (left, MANY - 200):
            exact = dict(vectors.near(old[number], 0, MANY))
            assert all(exact[key] == far > 0 for key, far in vectors.near(old[number], 100))
        assert vectors.recall() > 0.8
        if not settled:
            FieldGraph(vectors.index, 0).settle()
            assert (stats(vectors) is None) == (left == 100)
            vectors.tend()
    assert stats(vectors)[2:] == (MANY - 500, 0)


def test_a_graph_whose_documents_never_come_is_deleted(saved: tuple[Held, bytes], tmp_path: Path) -> None:
    (tmp_path / hnsw_files.file_name(LABEL)).write_bytes(saved[1])
    assert stats(keep(Vectors(64), tmp_path, lambda: not [*tmp_path.iterdir()])) is None


def test_a_file_that_cannot_be_used_is_deleted(saved: tuple[Held, bytes], tmp_path: Path) -> None:
    rng, file = random.Random(run_seed()), saved[1]
    places = [*range(0, 80, 5), *rng.sample(range(len(file)), 5), len(file) - 1]
    damaged = [file[:at] for at in places] + [file[:at] + bytes([file[at] ^ 4]) + file[at + 1 :] for at in places]
    for start in (
        *(lambda one=one: started(tmp_path, one) for one in damaged),
        lambda: started(tmp_path, file, dimension=65),
        lambda: started(tmp_path, file, room=len(file)),
    ):
        vectors = start()
        assert stats(vectors) is None and vectors.index.stats().bytes == 0 and not [*tmp_path.iterdir()]


def test_links_are_checked_although_the_checksums_agree() -> None:
    """Two nodes of one dimension, of which the first is in level 1."""

    def read(entry: int = 0, lowest: tuple[int, ...] = (1,), upper: tuple[int, ...] = (), nodes: int = 2) -> None:
        reader = hnsw.GraphDeserializer(struct.pack("<8If", 0, 1, 8, 40, 1, nodes, entry, 1, 0), EVER)
        links = len(lowest), *lowest, len(upper), *upper
        reader.add(struct.pack(f"<Bf{len(links)}IBfII", 1, 1, *links, 0, 2, 1, 0))
        reader.hand_over(FieldGraph(Vectors(1).index, 0))

    read()
    for wrong in ({"entry": 1}, {"lowest": (2,)}, {"lowest": (1,) * 17}, {"upper": (1,)}, {"nodes": 1}, {"nodes": 3}):
        with pytest.raises(hnsw.UnusableGraph, match="damaged"):
            read(**wrong)


def test_nothing_is_saved_on_a_disk_that_is_nearly_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    vectors, warnings = Vectors(2), list[object]()
    fill(vectors, {number: vectors.drawn() for number in range(MANY)})
    monkeypatch.setattr(hnsw_files.log, "warning", lambda _, **fields: warnings.append(fields["why"]))
    keep(vectors, tmp_path, lambda: warnings, floor_bytes=1 << 60)
    assert warnings == ["the disk is nearly full"] and not [*tmp_path.iterdir()]


def test_small_changes_are_saved_seldom() -> None:
    little, much = hnsw.GraphStats(0, 1, 1000, 0), hnsw.GraphStats(0, 100, 1000, 0)
    assert should_save(much, True, 1) and should_save(much, False, 61) and should_save(little, True, 61)
    assert not (should_save(much, False, 1) or should_save(little, True, 1) or should_save(little, False, 61))
    assert not should_save(little._replace(unsaved=0), True, 61) and not should_save(
        little._replace(size=10**6), True, 61
    )
