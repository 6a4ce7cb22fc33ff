"""Partitions one process's rows by the hash of their join keys, into one bucket for each process of a join.

Invariant: equal keys fall into the same bucket in all processes, since they run the same duckdb. A row with a NULL key
matches nothing and stays local. Does I/O: keys are computed in a separate thread pool that never waits, because
fragments that wait for them could occupy every thread of a shared one.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import duckdb
import numpy as np
import pyarrow as pa

from workers.engines.sql.database import connect, to_sql_error
from workers.engines.sql.memory.columns import MaskedRows, scan_parts
from workers.engines.sql.memory.snapshot import Snapshot, TableRows
from workers.engines.sql.run.cancellation import CancellableTask, silence_errors
from workers.engines.sql.run.dataset import Dataset
from workers.engines.sql.values.conversion import arrow_schema_for_table
from workers.engines.sql.wire import Bucket, Dialect

THREADS = ThreadPoolExecutor(4, "shuffle")
STAYS, UNSEEN = -1, -2  # pseudo-buckets for rows with a NULL key, and for rows outside the snapshot


class BucketHasher(CancellableTask):
    """Assigns one input's rows to hash buckets."""

    def run(self, db: duckdb.DuckDBPyConnection, dialect: Dialect, rows: TableRows, bucket: Bucket) -> list[Any]:
        """Returns an array of bucket numbers for each part, blocking its thread. Raises SqlError."""
        hashed = f"(hash(k) >> 32) % {bucket.count}"  # duckdb's hash join uses the lowest and highest bits
        text = f"SELECT (CASE WHEN k IS NULL THEN {STAYS} ELSE {hashed} END)::SMALLINT FROM ({bucket.key}) AS keys(k)"
        try:
            with self.running(connect(db, dialect)) as cursor:
                cursor.register(
                    bucket.name, Dataset(arrow_schema_for_table(rows.table), partial(scan_parts, rows.parts))
                )
                numbers = cursor.sql(text).to_arrow_table().column(0).to_numpy()  # in the order of the rows
        except duckdb.Error as error:
            raise to_sql_error(error) from None
        found, at = list[Any](), 0
        for part in rows.parts:
            found.append(np.full(part.rows.num_rows, UNSEEN, np.int16))
            alive = slice(None) if part.alive is None else part.alive.to_numpy(zero_copy_only=False)
            found[-1][alive] = numbers[at : at + part.size]
            at += part.size
        return found


async def bucket_rows(
    db: duckdb.DuckDBPyConnection, moment: Snapshot, table: int, bucket: Bucket, own: bool
) -> list[MaskedRows]:
    """Returns a bucket's rows, including those with NULL keys if `own`. The hashes are computed only once. Raises
    SqlError."""
    rows = moment.tables[table]
    if bucket.name not in moment.buckets:
        hashing = BucketHasher()
        moment.stops.append(hashing.stop)
        work = asyncio.get_running_loop().run_in_executor(THREADS, hashing.run, db, moment.dialect, rows, bucket)
        moment.buckets[bucket.name] = silence_errors(work)
    buckets = await asyncio.shield(moment.buckets[bucket.name])
    masks = ((numbers == bucket.number) | (own & (numbers == STAYS)) for numbers in buckets)
    return [MaskedRows(part.rows, pa.array(mask)) for part, mask in zip(rows.parts, masks, strict=True)]
