"""csrc/commands/cmd_check.h: the search for damaged collections in one store, and their repair. Does I/O."""

from nodedb_node._native import ffi, lib
from nodedb_node.native.shm import check
from nodedb_node.native.store import DAMAGED, Store
from nodedb_node.rpc.orders import CheckCursor, CollectionDamage

COUNTS: int = lib.ND_DAMAGE_COUNTS
PAGES: int = lib.ND_DAMAGE_PAGES
MALFORMED: int = lib.ND_DAMAGE_KEY
KEYS: int = lib.ND_CHECK_KEYS
INDEX: int = lib.ND_CHECK_INDEX
EXPIRY: int = lib.ND_CHECK_EXPIRY


class IntegrityScan:
    """A walk over the store's vShards from a cursor on."""

    def __init__(self, store: Store, cursor: CheckCursor) -> None:
        self._store = store
        self.vshard = cursor.vshard
        self._at = ffi.new("nd_check_cursor *", (cursor.part, cursor.rows, cursor.key, cursor.pages))
        self._found = ffi.new("nd_finding *")

    @property
    def cursor(self) -> CheckCursor:
        return CheckCursor(self.vshard, self._at.part, self._at.rows, self._at.key, self._at.pages)

    def step(self) -> CollectionDamage | None:
        """Checks a bounded amount of the current vShard, which the store must own. It skips the rest of one that is
        damaged on disk, which an audit reports."""
        vshard, found = self.vshard, self._found
        is_marked = lib.nd_store_next_damaged(self._store.handle, vshard) == vshard
        code = -DAMAGED if is_marked else lib.nd_check_step(self._store.handle, vshard, self._at, found)
        damaged = code != -DAMAGED and check(code, f"check of vShard {vshard}")
        if code == -DAMAGED or self._at.part >= lib.ND_CHECK_DONE:
            self.vshard += 1
            self._at[0] = (0, 0, 0, 0)
        if not damaged:
            return None
        key = bytes(ffi.buffer(found.key, found.key_len))
        return CollectionDamage(vshard, found.part, key, found.db, found.prefix, found.damage)


def repair(store: Store, finding: CollectionDamage, stamp: int) -> int:
    """Repairs this store alone, and returns the damage that remains. A running worker may do so only for EXPIRY."""
    key = ffi.from_buffer("uint8_t[]", finding.key)
    return check(lib.nd_check_repair(store.handle, finding.vshard, finding.part, key, len(key), stamp), "repair")
