"""Measures the stored size of tables and indexes. Does I/O: it reads keys.

The store counts no bytes by prefix, and tools ask for sizes whenever they list tables. So the work is bounded: a large
database or table is estimated from a sample.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from typing import Any, NamedTuple

from workers.engines.sql.schema.namespaces import name_in_schema
from workers.engines.sql.schema.owned_keys import bucket_keys, index_prefix
from workers.engines.sql.schema.table import Command, Table

SCANNED_KEYS_MAX = 50_000
MEASURED_KEYS_MAX = 5_000  # of all prefixes together
BATCH_KEYS = 500

Call = Callable[[Sequence[Command]], Awaitable[list[Any]]]


class Sizes(NamedTuple):
    relations: list[dict[str, Any]]  # rows of the catalog's view `sizes`
    database_bytes: int
    is_estimate: bool


async def measure_tables(tables: Collection[Table], call: Call) -> Sizes:
    """`call` runs commands that only read. Raises SqlError."""
    prefixes = {prefix for table in tables for prefix in _prefixes_of(table)}
    keys_by_prefix, scale = await _scan_keys(prefixes, call)
    sample_size = max(10, MEASURED_KEYS_MAX // max(1, sum(map(bool, keys_by_prefix.values()))))
    sizes = dict[str, int]()
    is_estimate = scale > 1
    for prefix, keys in keys_by_prefix.items():
        sample = keys[:: len(keys) // sample_size + 1]
        is_estimate |= len(sample) < len(keys)
        sizes[prefix] = round(await _size_of_keys(sample, call) * scale * len(keys) / max(1, len(sample)))
    relations = list[dict[str, Any]]()
    database_bytes = sum(sizes[prefix] for prefix in _outermost({table.prefix for table in tables}))
    for table in tables:
        indexes_bytes = 0
        for index in table.indexes:
            size = await _size_of_keys([*map(str.encode, bucket_keys(table, index.number, index.buckets))], call)
            size += sizes[index_prefix(table, index.number)] if index.number else 0
            relations.append({"sized": name_in_schema(table.schema, index.name), "own_bytes": size, "indexes_bytes": 0})
            indexes_bytes += size
        relations.append({"sized": table.name, "own_bytes": sizes[table.prefix], "indexes_bytes": indexes_bytes})
        database_bytes += indexes_bytes
    return Sizes(relations, database_bytes, is_estimate)


def _prefixes_of(table: Table) -> list[str]:
    return [table.prefix, *(index_prefix(table, index.number) for index in table.indexes)]


def _outermost(prefixes: set[str]) -> Iterator[str]:
    for prefix in prefixes:
        if prefixes.isdisjoint(prefix[:length] for length in range(len(prefix))):
            yield prefix


async def _scan_keys(prefixes: set[str], call: Call) -> tuple[dict[str, list[bytes]], float]:
    """Returns the scanned keys under each prefix, and how many keys of the database each stands for."""
    keys_by_prefix = {prefix: list[bytes]() for prefix in prefixes}
    lengths = {*map(len, prefixes)}
    cursor = b"0"
    scanned = 0
    while scanned < SCANNED_KEYS_MAX:
        ((cursor, keys),) = await call([(b"SCAN", cursor, b"COUNT", b"5000")])
        scanned += len(keys)
        for key in keys:
            name = key.decode(errors="replace")
            for prefix in prefixes.intersection(name[:length] for length in lengths):
                keys_by_prefix[prefix].append(key)
        if cursor == b"0":
            return keys_by_prefix, 1
    (total,) = await call([(b"DBSIZE",)])
    return keys_by_prefix, max(1, total / scanned)


async def _size_of_keys(keys: list[bytes], call: Call) -> int:
    total = 0
    for start in range(0, len(keys), BATCH_KEYS):
        sizes = await call([(b"MEMORY", b"USAGE", key) for key in keys[start : start + BATCH_KEYS]])
        total += sum(size or 0 for size in sizes)
    return total
