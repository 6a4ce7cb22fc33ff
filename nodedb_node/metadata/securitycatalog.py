"""The SecurityStore of one node: rows in a table of its catalog.

Invariant: one synced transaction per `change`; the generation is checked and moved in the same transaction as the
rows, so processes that write at the same time cannot both succeed on one state, and a crash leaves all of a change or
nothing. It decides nothing: security.py does. Rows of one key format are read by every later version; unknown fields
are skipped. Does I/O.

The generation stands also in a file beside the catalog, written before the commit that it names: whoever asks every
second must not wait for a disk that hangs, and a read of LMDB may (it marks a page of the lock file). The file is only
a hint to look: it is one ahead while a change is being committed, and after a death at just that moment until the next
change.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence

import lmdb
import msgspec

from nodedb_node.errors import UNREADABLE, ExitCode, StartError
from nodedb_node.metadata.checksum import checksummed_transaction
from nodedb_node.metadata.security import (
    EMPTY,
    AuthorityRow,
    Change,
    LeafRow,
    NodeRow,
    PendingOrders,
    SecurityState,
    apply_changes,
)

_TABLE = b"security"
GENERATION = b"generation"
_AUTHORITY, _LEAF, _NODE = b"authority/", b"leaf/", b"node/"
_PENDING = b"pending"


class CatalogSecurity:
    """A SecurityStore in the node's catalog. One thread at a time; several processes may share the file."""

    def __init__(self, environment: lmdb.Environment) -> None:
        self._environment = environment
        self._table = environment.open_db(_TABLE)
        self._read = EMPTY
        self._hint = os.path.join(environment.path(), "security-generation")
        self._write_hint(self._load_state().generation)

    def generation(self) -> int:
        with open(self._hint, "rb") as file:
            return int.from_bytes(file.read(8), "little")

    def _write_hint(self, generation: int) -> None:
        descriptor = os.open(self._hint, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.pwrite(descriptor, generation.to_bytes(8, "little"), 0)
        finally:
            os.close(descriptor)

    def read(self) -> SecurityState:
        return self._read if self.generation() == self._read.generation else self._load_state()

    def _load_state(self) -> SecurityState:
        with self._environment.begin(db=self._table) as view:
            return self._read_state(view)

    def change(self, expected: int, changes: Sequence[Change]) -> SecurityState:
        try:
            return self._commit_changes(expected, changes)
        except (lmdb.Error, OSError) as error:
            self._reset_generation_hint_file()
            line = f"the catalog cannot be written: {error}; is the disk full?"
            raise StartError(ExitCode.IO, line) from error

    def adopt(self, expected: int, state: SecurityState) -> bool:
        """Replaces the local state by the cluster's. Returns False if the generation is no longer `expected`."""
        try:
            with checksummed_transaction(self._environment, self._table) as transaction:
                if _read_stored_generation(transaction) != expected:
                    return False
                self._write(transaction, self._read_state(transaction), state)
        except (lmdb.Error, OSError) as error:
            self._reset_generation_hint_file()
            raise StartError(ExitCode.IO, f"the catalog cannot be written: {error}; is the disk full?") from error
        self._read = state
        return True

    def _write(self, transaction: lmdb.Transaction, before: SecurityState, after: SecurityState) -> None:
        old, new = encode_state(before), encode_state(after)
        for key in old.keys() - new.keys():
            transaction.delete(key)
        for key, row in new.items():
            if old.get(key) != row:
                transaction.put(key, row)
        if after.pending != before.pending:
            transaction.put(_PENDING, msgspec.msgpack.encode(after.pending))
        self._write_hint(after.generation)

    def _commit_changes(self, expected: int, changes: Sequence[Change]) -> SecurityState:
        with checksummed_transaction(self._environment, self._table) as transaction:
            before = self._read_state(transaction)
            after = apply_changes(before, expected, changes)
            self._write(transaction, before, after)
        self._read = after
        return after

    def _reset_generation_hint_file(self) -> None:
        """Resets the hint file to the committed generation, under the write lock, so that no other commit is hidden."""
        # If this fails too, the first error is reported, and readers merely reload needlessly.
        with contextlib.suppress(lmdb.Error, OSError), self._environment.begin(db=self._table, write=True) as view:
            self._write_hint(_read_stored_generation(view))

    def _read_state(self, view: lmdb.Transaction) -> SecurityState:
        if _read_stored_generation(view) != self._read.generation:
            with view.cursor() as cursor:
                found = {bytes(key): bytes(row) for key, row in cursor}
            try:
                self._read = decode_state(found)
            except UNREADABLE as error:
                line = f"the catalog's certificates are damaged ({error}); restore the whole directory from a backup"
                raise StartError(ExitCode.DATA, line) from error
        return self._read


def _read_stored_generation(view: lmdb.Transaction) -> int:
    found = view.get(GENERATION)
    return 0 if found is None else msgspec.msgpack.decode(bytes(found), type=int)


def encode_state(of: SecurityState) -> dict[bytes, bytes]:
    """Encodes a state as the catalog's keys and values, without the pending orders, which are not shared."""
    encode = msgspec.msgpack.encode
    found = {_AUTHORITY + key: encode(row) for key, row in of.authorities.items()}
    found |= {_LEAF + serial.encode(): encode(row) for serial, row in of.leaves.items()}
    found |= {_NODE + node_id.encode(): encode(row) for node_id, row in of.nodes.items()}
    return found | {GENERATION: encode(of.generation)}


def decode_state(found: dict[bytes, bytes]) -> SecurityState:
    """Decodes a state from the catalog's keys and values."""
    decode = msgspec.msgpack.decode
    authorities = [decode(row, type=AuthorityRow) for key, row in found.items() if key.startswith(_AUTHORITY)]
    leaves = [decode(row, type=LeafRow) for key, row in found.items() if key.startswith(_LEAF)]
    nodes = [decode(row, type=NodeRow) for key, row in found.items() if key.startswith(_NODE)]
    return SecurityState(
        generation=decode(found.get(GENERATION, b"\0"), type=int),
        authorities={row.fingerprint: row for row in authorities},
        leaves={row.serial: row for row in leaves},
        nodes={row.node_id: row for row in nodes},
        pending=decode(found[_PENDING], type=PendingOrders) if _PENDING in found else PendingOrders(),
    )
