"""The hash of a vShard's data, which is the same in a source and in its mirror.

The store's own hash also covers the pages that describe a cluster and its transactions, which copying.py of
nodedb_node/mirror/ leaves out of a copy. Their terms are subtracted here.
"""

from __future__ import annotations

import hashlib
import itertools
import struct
from collections.abc import Iterator

from nodedb_node.membership import documents
from nodedb_node.mirror.stream.copying import ORDER, STATE, VERSION_BYTES
from nodedb_node.mirror.stream.records import DATA_DOCUMENTS, LENGTH, MASK, TX
from nodedb_node.native.store import FENCE_OPEN, Store

KEPT_ORDER = struct.Struct(f"<{TX.size}s8x")  # a row of the page `orders`: csrc/commands/cmd_txn_records.c
EPOCH_BYTES = 8


def data_hash(store: Store, vshard: int) -> int:
    total = store.hash(vshard) - sum(store.page_hash(vshard, name) for name in _cluster_local_pages(store, vshard))
    if vshard == 0:  # the mirrored documents count without their versions
        for number, empty in DATA_DOCUMENTS.items():
            content = store.page(0, STATE + b"%d" % number)[VERSION_BYTES:] or empty
            total += int.from_bytes(hashlib.sha256(b"%d" % number + content).digest()[:8], "little")
    return total & MASK


def _cluster_local_pages(store: Store, vshard: int) -> Iterator[bytes]:
    def existing_page_names(names: Iterator[bytes]) -> Iterator[bytes]:
        return itertools.takewhile(lambda name: store.page_hash(vshard, name), names)

    yield b"claim"
    if store.mirror_fence_state(vshard) != FENCE_OPEN:
        yield b"fence"
    yield from existing_page_names(b"staged/%d" % number for number in itertools.count())
    if vshard == 0:
        yield from (STATE + b"%d" % number for number in range(documents.BOOKMARK + 1))
        yield b"orders"
        for (tx,) in KEPT_ORDER.iter_unpack(store.page(0, b"orders")[EPOCH_BYTES:]):
            yield from existing_page_names(ORDER + tx + LENGTH.pack(part) for part in itertools.count())
