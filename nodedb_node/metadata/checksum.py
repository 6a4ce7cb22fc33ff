"""The checksum of a whole catalog, which each change renews. Does I/O: LMDB transactions.

It is stored with its transaction's number, and counts only while that transaction is the newest. So a change by an
older version, which keeps no checksum, does not look like damage.
"""

import struct
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import lmdb

TABLE, KEY = b"node", b"checksum"
RECORD = struct.Struct("<QI")  # the transaction's number, and the CRC-32


def _crc(environment: lmdb.Environment, transaction: lmdb.Transaction) -> int:
    crc = 0
    for name, _ in list(transaction.cursor(environment.open_db())):
        crc = zlib.crc32(name, crc)
        for key, value in transaction.cursor(environment.open_db(bytes(name), transaction, create=False)):
            if (name, key) != (TABLE, KEY):
                crc = zlib.crc32(value, zlib.crc32(key, crc))
    return crc


@contextmanager
def checksummed_transaction(environment: lmdb.Environment, table: Any = None) -> Iterator[lmdb.Transaction]:
    """A write transaction that ends by storing the checksum."""
    with environment.begin(db=table, write=True) as transaction:
        yield transaction
        record = RECORD.pack(transaction.id(), _crc(environment, transaction))
        transaction.put(KEY, record, db=environment.open_db(TABLE, transaction))


def is_intact(environment: lmdb.Environment) -> bool:
    """Whether the catalog's rows match its checksum. On a damaged page, LMDB may raise or crash."""
    with environment.begin() as view:
        crc = _crc(environment, view)
        record = view.get(KEY, db=environment.open_db(TABLE, view, create=False)) if view.id() else None
        number, stored = RECORD.unpack(record) if record else (None, crc)
        return bool(number != view.id() or stored == crc)
