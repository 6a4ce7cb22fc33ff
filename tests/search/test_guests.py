"""An index process that serves other workers, until its indexes grow."""

import asyncio
import socket
import struct
from pathlib import Path
from unittest.mock import Mock

from workers.engines.search.process import GuestSession, Process
from workers.engines.search.schema import parse_create
from workers.sidecar.wire import Begin

SCHEMA = parse_create(
    b"FT.CREATE i SCHEMA v VECTOR HNSW 10 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 M 4 EF_CONSTRUCTION 4".split()
)


def records(vshard: int, numbers: range) -> bytes:
    return b"".join(struct.pack("<IHHqIIBBHIf", 36, 0, vshard, 0, 4, n, 0, 1, 0, 4, n) for n in numbers)


def test_a_graph_has_no_vectors_of_guests(tmp_path: Path) -> None:
    """A guest's batch makes the index large enough for a graph, just after the host's has scheduled a build."""

    async def load() -> None:
        host = Process(begin := Begin("index", 1, 0, 60_000, "info", "text", 1 << 40, [], directory=str(tmp_path)))
        host.guests.listen(socket.create_server("", family=socket.AF_UNIX).detach(), Mock())
        guest = GuestSession(begin, host)
        host.guests._links.append(guest.link)
        host.indexes.open({0: SCHEMA})
        guest._open_indexes(Mock(vshards=b"\2", indexes={0: SCHEMA}))
        host._apply_changes(records(0, range(9900)))
        guest._apply_changes(records(1, range(20_000, 20_200)))
        await asyncio.gather(*host._tasks)
        guest.link.connection_lost(None)
        host._apply_changes(records(0, range(9900, 11_000)))
        await asyncio.gather(*host._tasks)
        stats = host.indexes.find(SCHEMA.number).index.stats()
        assert (stats.held, stats.drawn) == (11_000, 11_000)

    asyncio.run(load())
