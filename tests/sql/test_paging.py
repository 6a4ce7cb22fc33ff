"""A cursor of the SQL command outlives a late page, but not many in a row."""

import asyncio
from types import SimpleNamespace

import pyarrow as pa
import pytest

from workers.engines.sql import paging
from workers.engines.sql.errors import SqlError


def test_a_late_page_may_be_fetched_again():
    rows, cursors = pa.table({"n": [1]}), paging.CursorRegistry()

    async def run():
        released = asyncio.Queue()

        async def describe(query):
            return rows.schema

        async def answer(query):
            while True:
                await released.get()
                await declaring.take(rows)

        def ask(text, timeout_ms=60_000):
            return cursors.run_statement(
                SimpleNamespace(timeout_max_ms=timeout_ms), b"user", text, lambda found: found.table
            )

        declaring = SimpleNamespace(timeout_max_ms=60_000, describe=describe, run_statement=answer)
        released.put_nowait(None)
        await cursors.run_statement(declaring, b"user", "DECLARE c CURSOR FOR SELECT 1", lambda found: None)
        assert await ask("FETCH 5 FROM c") == rows
        for _ in range(2):
            released.put_nowait(None)
            assert await ask("FETCH 5 FROM c") == rows
            for _ in range(paging.LATE_MAX):
                with pytest.raises(SqlError, match="not ready"):
                    await ask("FETCH 5 FROM c", 1)
        for message in ("timeout", "does not exist"):
            with pytest.raises(SqlError, match=message):
                await ask("FETCH 5 FROM c", 1)

    asyncio.run(run())
