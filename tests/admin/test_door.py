"""What requests over HTTP hear of a worker's replies."""

import asyncio
from types import SimpleNamespace

import pytest

from nodedb_node.admin.door import WorkerClient


@pytest.mark.parametrize(
    ("reply", "error"),
    [
        (b"*2\r\n:1\r\n:2\r\n", b""),
        (b"*3\r\n-ERR older\r\n:1\r\n-ERR other\r\n", b"ERR older"),
        (b"*3\r\n-ERR older\r\n-TRYAGAIN cold\r\n-ERR other\r\n", b"TRYAGAIN cold"),
    ],
)
def test_of_several_errors_one_that_passes_is_told(reply: bytes, error: bytes) -> None:
    async def ask() -> list[bytes]:
        reader = asyncio.StreamReader()
        reader.feed_data(reply)
        return await WorkerClient(reader, SimpleNamespace(write=lambda _: None)).run_commands(b"", 1)

    assert asyncio.run(ask()) == [error]
