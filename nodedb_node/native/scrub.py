"""csrc/store/audit.h: the scrub of an open store, for one thread beside the loop's. Does I/O."""

from typing import NamedTuple

from nodedb_node._native import ffi, lib
from nodedb_node.native.shm import check
from nodedb_node.native.store import Store


class ScrubbedVShard(NamedTuple):
    is_damaged: bool
    vshard: int
    read_bytes: int
    data_bytes: int
    state_hash: int
    tables: tuple[int, int]  # the keys and bytes of SQL tables


def scrub_vshard(store: Store, vshard: int, add_checksums: bool) -> ScrubbedVShard:
    """Reads the vShard's stored rows, and marks it if they are damaged."""
    found = ffi.new("nd_scrubbed *")
    damaged = check(lib.nd_scrub_vshard(store.handle, vshard, add_checksums, found), f"scrub of vShard {vshard}")
    tables = found.tables.keys, found.tables.bytes
    return ScrubbedVShard(bool(damaged), vshard, found.read_bytes, found.data_bytes, found.hash, tables)


def estimates_size(store: Store) -> bool:
    """Whether some vShard's size, or the share of tables in it, is unknown. Only for the loop's thread."""
    return bool(lib.nd_store_estimates_data_bytes(store.handle))


def correct_size(store: Store, found: ScrubbedVShard) -> None:
    """Replaces the estimate of an intact vShard, unless a checkpoint came in between. Only for the loop's thread."""
    lib.nd_store_correct_data_bytes(store.handle, found.vshard, found.state_hash, found.data_bytes, found.tables)


def cancel_scrub(store: Store) -> None:
    """Makes scrub_vshard raise OSError soon, and from now on."""
    lib.nd_scrub_cancel(store.handle)


def lacks_checksums(store: Store) -> bool:
    """Whether the store writes checksums, but older rows may lack them."""
    return bool(lib.nd_scrub_lacks_checksums(store.handle))


def is_settled(store: Store) -> bool:
    """Whether no rows without checksums can enter a vShard any more."""
    return bool(check(lib.nd_scrub_no_install_or_merge_pending(store.handle), "scrub"))


def mark_checksums_added(store: Store) -> None:
    check(lib.nd_scrub_checksums_added(store.handle), "checksums")
