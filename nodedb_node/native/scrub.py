"""csrc/store/audit.h: the scrub of an open store, for one thread beside the loop's. Does I/O."""

from nodedb_node._native import ffi, lib
from nodedb_node.native.shm import check
from nodedb_node.native.store import Store


def scrub_vshard(store: Store, vshard: int, add_checksums: bool) -> tuple[bool, int]:
    """Returns whether the vShard is damaged, in which case it is marked, and the bytes that were read."""
    size = ffi.new("uint64_t *")
    damaged = check(lib.nd_scrub_vshard(store.handle, vshard, add_checksums, size), f"scrub of vShard {vshard}")
    return bool(damaged), size[0]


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
