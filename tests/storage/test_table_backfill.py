"""The change feed scans a vShard for an SQL table only if the table may have rows there."""

from contextlib import closing

from nodedb_node._native import lib
from nodedb_node.native.feed import ChangeFeed
from nodedb_node.native.move import copy_vshard
from nodedb_node.partition import VSHARDS
from tests.storage.rows import GROUPS, engine_on, fill, keys_of_group, open_store, vshards_of
from workers.engines.sql.schema.table import Column, Table

ALL = [*range(GROUPS)]


def scanned_vshards(store, name):
    """Loads a table, and returns the number of vShards that this has scanned."""
    with closing(engine_on(store)) as engine:
        feed = ChangeFeed(engine, lib.ND_FEED_SQL)
        feed.open(0, Table(name, 1, "hash", f"sql:table:{name}:", [Column("n", "INTEGER", "n")]).feed())
        count = feed.left(0)
        while feed.unscanned_vshards():
            feed.take(256, 0)
        return count


def test_stored_and_installed_vshards_are_scanned_once(tmp_path):
    keys = keys_of_group(0, 30)
    with open_store(tmp_path / "source", ALL) as store:
        fill(store, 0, [(key, b"1") for key in [*keys, b"sql:table:old:{%b}" % keys[0]]], 1)
        assert [scanned_vshards(store, name) for name in ("new", "old")] == [0, VSHARDS]
    with open_store(tmp_path / "source", ALL) as source, open_store(tmp_path / "target", ALL) as target:
        for _ in range(2):
            for vshard in vshards_of(0):
                copy_vshard(source, target, vshard, 0)
            assert [scanned_vshards(target, name) for name in ("new", "new", "old")] == [4, 0, VSHARDS]
        assert [scanned_vshards(source, name) for name in ("new", "new", "old")] == [4, 0, VSHARDS]
        source.mark_damaged(1)
        assert scanned_vshards(source, "new") == 1
