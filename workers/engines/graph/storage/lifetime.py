"""Deletes graphs, and sweeps their rows.

GRAPH.DELETE, DEL, expiry and FLUSHDB remove only the anchor. No commit can succeed after that, and a reader that
finds a part missing looks at the anchor. So a sweep may begin at once. Invariant: the registration goes last, so a
sweep that is interrupted is repeated.
"""

from __future__ import annotations

from collections.abc import Callable

from workers import resp
from workers.engines.graph.model import GraphError
from workers.engines.graph.storage import layout, search
from workers.engines.graph.storage.layout import GraphKeys
from workers.engines.graph.storage.receipts import WITHDRAWN, Receipt, watch_receipts
from workers.engines.graph.storage.schema import Schema
from workers.engines.graph.storage.store import CommitOutcome, Store, StoreError, read_anchor

FIELDS_AT_ONCE = 2000
PARTS_AT_ONCE = 64


def delete_graph(
    store: Store, name: bytes, check_deadline: Callable[[], None], receipt: Receipt | None, now_ms: Callable[[], int]
) -> bytes | None:
    """Deletes the anchor. Returns the graph's uid, or None if there is no such graph."""
    first = anchor = read_anchor(store, name, watch=True)
    if first is None:
        return None
    commands = [(b"DEL", name), *(receipt.store_commands(resp.OK) if receipt else ())]
    while anchor is not None and anchor.uid == first.uid:
        if receipt and watch_receipts(store, [receipt], now_ms()):
            raise GraphError(WITHDRAWN)
        if store.transact(commands) is CommitOutcome.COMMITTED:
            break
        check_deadline()
        anchor = read_anchor(store, name, watch=True)
    return first.uid


def sweep_deleted_graph(store: Store, name: bytes, uid: bytes) -> None:
    """Deletes the remaining rows and search indexes of a deleted graph. Does nothing if the graph exists."""
    keys = GraphKeys(name, uid)
    if _current_graph_name(store, keys) is not None:
        return
    (raw,) = store.execute([(b"HGET", keys.registry, uid)])
    if raw is None:
        return
    registration = layout.decode_registration(raw)
    search.drop_unused_indexes(store, keys, Schema())
    for part in range(registration.parts if registration.documents else 0):
        _delete_search_documents(store, keys, part)
    for first in range(0, registration.parts, PARTS_AT_ONCE):
        store.execute(
            [(b"DEL", keys.part_key(part)) for part in range(first, min(first + PARTS_AT_ONCE, registration.parts))]
        )
    store.execute([(b"DEL", keys.journal, keys.renamed)])
    store.execute([(b"HDEL", keys.registry, uid)])


def _current_graph_name(store: Store, keys: GraphKeys) -> bytes | None:
    """Returns the current name of the graph that was once called `keys.name`, or None if it is deleted."""
    name, seen = keys.name, None
    while not _graph_exists(store, name, keys.uid):
        (record,) = store.execute([(b"GET", keys.renamed)])
        if record == seen:  # No RENAME raced with the lookup of the anchor.
            return None
        name, seen = layout.parse_rename_record(record or b""), record
    return name


def _graph_exists(store: Store, name: bytes, uid: bytes) -> bool:
    try:
        anchor = read_anchor(store, name)
    except StoreError as error:
        if not str(error).startswith("WRONGTYPE"):
            raise
        return False
    return anchor is not None and anchor.uid == uid


def _delete_search_documents(store: Store, keys: GraphKeys, part: int) -> None:
    cursor = b"0"
    while True:
        scan = b"HSCAN", keys.part_key(part), cursor, b"MATCH", layout.DOCUMENT + b"*", b"COUNT", FIELDS_AT_ONCE
        cursor, fields = store.execute([scan])[0]
        if fields:
            store.execute([(b"DEL", *map(keys.document_key, fields[::2]))])
        if cursor == b"0":
            return
