"""A table's columns take memory for the live rows, however often these were replaced."""

import random

import numpy as np
import pyarrow as pa
import pytest

from nodedb_node.native.columns import ChangeBatch
from workers.engines.sql.memory import columns
from workers.engines.sql.memory.columns import ColumnStore, scan_parts

SCHEMA = pa.schema([("key", pa.int64()), ("body", pa.string())])
SERVED = np.ones(1024, np.bool_)


def change(store, bodies):
    """Writes the rows with these keys, and deletes those whose body is None."""
    kept = [{"key": key, "body": body} for key, body in bodies.items() if body is not None]
    hashes, has_row = np.array([*bodies], np.uint64).tobytes(), bytes(body is not None for body in bodies.values())
    count = len(kept)
    batch = ChangeBatch(len(bodies), count, -1, hashes, has_row, bytes(2 * count), bytes(8 * count), bytes(count), [])
    store.apply_changes(batch, pa.Table.from_pylist(kept, SCHEMA), np.zeros(count, np.uint8))


def contents(snapshot):
    return sorted((row["key"], row["body"]) for part in scan_parts(snapshot, None, None) for row in part.to_pylist())


@pytest.mark.parametrize("small_rows", [0, 5000])
def test_replaced_rows_are_freed_while_snapshots_keep_theirs(small_rows):
    store = ColumnStore(SCHEMA)
    change(store, dict.fromkeys(range(20 + small_rows), "first"))
    snapshot = store.snapshot_rows(SERVED, 0)
    for turn in range(60):
        change(store, dict.fromkeys(range(20), f"{turn:08}" * 1000))
        assert store.bytes <= columns.TAIL_SLACK_BYTES
    assert contents(snapshot) == [(key, "first") for key in range(20 + small_rows)]


def test_deleted_rows_are_freed():
    store = ColumnStore(SCHEMA)
    change(store, dict.fromkeys(range(100), "x" * 50_000))
    change(store, dict.fromkeys(range(1, 100)))
    assert store.bytes < 100_000 and store.rows == 1


def test_merges_and_compactions_change_no_row(monkeypatch):
    for name, value in ("SEGMENT_ROWS", 150), ("CHUNKS_MAX", 4), ("TAIL_SLACK_BYTES", 1500):
        monkeypatch.setattr(columns, name, value)
    chance, store, model = random.Random(1), ColumnStore(SCHEMA), {}
    for turn in range(400):
        keys = chance.sample(range(chance.choice((10, 300))), chance.randrange(1, 8))
        bodies = {key: chance.choice((None, str(turn), str(turn) * 30)) for key in keys}
        change(store, bodies)
        model = {key: body for key, body in (model | bodies).items() if body is not None}
        assert contents(store.snapshot_rows(SERVED, 0)) == sorted(model.items())
        found = store.rows_by_key_hash(keys, b"\xff", 0)
        assert [row["body"][0].as_py() for row in found] == [model[key] for key in keys if key in model]
