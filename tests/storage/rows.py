"""A store with rows in it, without a node around: entries are made by hand and replayed."""

import os
import select
import struct
from contextlib import closing
from pathlib import Path

import pytest

from nodedb_node._native import ffi
from nodedb_node.lmdb_format import create_empty_file
from nodedb_node.native import wal
from nodedb_node.native.engine import Engine, EngineConfig
from nodedb_node.native.kernels import slot_of_key
from nodedb_node.native.store import GroupCut, Store, StoreConfig, supports_large_pages
from workers.commands.table import BY_NAME, build_cmdtab

GROUPS = 256  # four vShards each
BOTH_PAGE_SIZES = [
    4096,
    pytest.param(32768, marks=pytest.mark.skipif(not supports_large_pages(), reason="needs LMDB 0.9.30")),
]
PAGE_BYTES = int(os.environ.get("STORE_PAGE_BYTES", "0"))  # of new stores; 0 leaves it to LMDB


def vshards_of(group: int) -> list[int]:
    return list(range(group * 4, group * 4 + 4))


def open_store(path: Path, groups: list[int], txn_bytes_max: int = 1 << 20, pause_us: int = 0) -> Store:
    path.mkdir(exist_ok=True)
    if PAGE_BYTES and not (path / "data.mdb").exists():
        create_empty_file(str(path), PAGE_BYTES)
    config = StoreConfig(
        path=str(path),
        map_bytes=1 << 20,
        dirty_bytes_max=64 << 20,
        floor_bytes=0,
        memory_bytes_max=64 << 20,
        txn_rows_max=1000,
        txn_bytes_max=txn_bytes_max,
        pause_us=pause_us,
    )
    store = Store(config)
    for group in groups:
        for vshard in vshards_of(group):
            store.assign_vshard(vshard, group)
    return store


def command_entry(commands: list[tuple[bytes, ...]]) -> bytes:
    """The payload of an entry of commands with one key each (byte table: csrc/groups/log/batch.c)."""
    parts = [struct.pack("<HHIQQ", 1, 0, len(commands), 1 << 40, 7)]
    for argv in commands:
        parts.append(struct.pack("<HHI", BY_NAME[argv[0].decode()].id, slot_of_key(argv[1]) // 16, len(argv)))
        parts += [struct.pack("<I", len(arg)) + arg for arg in argv]
    return b"".join(parts)


def set_entry(pairs: list[tuple[bytes, bytes]]) -> bytes:
    return command_entry([(b"set", key, value) for key, value in pairs])


def keys_of_group(group: int, n: int) -> list[bytes]:
    keys, number = [], 0
    while len(keys) < n:
        key = b"key:%d" % number
        if slot_of_key(key) // 64 == group:
            keys.append(key)
        number += 1
    return keys


def engine_on(store: Store) -> Engine:
    """Creates an engine without clients or a log. The caller must close it."""
    config = EngineConfig(
        worker=0,
        workers=1,
        groups=GROUPS,
        generation=1,
        connections_max=64,
        deadline_ms=4000,
        output_bytes_max=1 << 20,
        query_bytes_max=1 << 20,
        forward_bytes_max=1 << 20,
        gather_bytes_max=1 << 20,
        moved=False,
    )
    return Engine(config, store, build_cmdtab(), ffi.new("nd_metrics *"))


def apply_entry(store: Store, group: int, payload: bytes, index: int, term: int = 2) -> None:
    with closing(engine_on(store)) as engine:
        engine.set_applied(group, index - 1, term)
        array, keep = wal.to_c_record_array([wal.Record(wal.ENTRY, group, term, index, payload, wal.DATA)])
        engine.replay(array, 1)
        del keep


def fill(
    store: Store,
    group: int,
    pairs: list[tuple[bytes, bytes]],
    index: int,
    checkpoint: bool = True,
    state: bytes = b"state",
    term: int = 2,
) -> None:
    """Applies one entry of SET commands. With `checkpoint`, it then stores the rows and `state` as the group's."""
    apply_entry(store, group, set_entry(pairs), index, term)
    if checkpoint:
        checkpoint_now(store, group, index, state, term)


def checkpoint_now(store: Store, group: int, index: int, state: bytes = b"state", term: int = 2) -> None:
    store.checkpoint_begin([GroupCut(group, index, term, state)])
    while store.checkpoint_end() is False:
        select.select([store.checkpoint_fd()], [], [], 10)


def contents(store: Store, group: int) -> list[tuple[int, int]]:
    """(rows, hash) of each vShard."""
    return [(store.count(vshard), store.hash(vshard)) for vshard in vshards_of(group)]
