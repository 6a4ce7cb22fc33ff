"""Errors that clients get where search cannot be, or where keys have moved."""

import asyncio
import gc
import os
import signal
import socket
import subprocess
import sys
from unittest.mock import MagicMock, Mock

import pytest
import uvloop

from nodedb_node.config import MIB, StoreSection
from nodedb_node.host.budget import compute_worker_limits
from nodedb_node.host.ledger import Ledger, create_ledger
from nodedb_node.native.feed import CURRENT, UNUSABLE
from nodedb_node.native.timeouts import derive_timeouts
from workers.engines.search.schema import IndexCatalog, parse_alter, parse_create
from workers.engines.search.service import INDEXES, SearchService
from workers.sidecar import health
from workers.sidecar.dependencies import SQL, missing_package_error
from workers.sidecar.link import Link, ProcessExited, Refused
from workers.sidecar.manager import Sidecar
from workers.sidecar.memory import SidecarMemory


def test_a_package_that_is_missing_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    assert missing_package_error() == missing_package_error(always=SQL) == ""
    monkeypatch.delitem(sys.modules, "Stemmer", raising=False)
    monkeypatch.setattr(sys, "path", [])
    assert "PyStemmer" in missing_package_error()


def test_keys_that_move_away_while_a_question_waits_are_not_left_out() -> None:
    feed = Mock(unsent=lambda: 0, noted=lambda place: 0, taken=lambda place: 0, take=lambda rows, now_ms: b"")
    feed.check_replicas.side_effect = [CURRENT, UNUSABLE]
    engine = MagicMock(timeouts=derive_timeouts(60_000))

    async def ask() -> None:
        host = MagicMock(time_ms=lambda: 0, boot=Mock(), engine=engine, loop=asyncio.get_running_loop())
        beside = Sidecar(host, feed, INDEXES, Mock(), Mock())
        beside._places, beside._link, beside._opened = {1: 0}, Mock(full=False), True
        await beside.wait_caught_up([1], bytes(128))

    with pytest.raises(Refused, match="another leader"):
        asyncio.run(ask())


def test_a_process_that_dies_leaves_no_exception_for_the_loop() -> None:
    """The worker stops at any exception that reaches the loop's handler."""
    reported = list[object]()

    async def lose() -> None:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _, context: reported.append(context))
        own, other = socket.socketpair()
        ended = asyncio.Event()
        link = Link(Mock(), Mock(), ended.set)
        await loop.create_unix_connection(lambda: link, sock=own)
        unanswered = link.call("question", None)
        other.close()
        link.close()
        link.send_records(b"to a stream that is closing")
        await ended.wait()
        for call in (unanswered, link.call("later", None)):
            with pytest.raises(ProcessExited):
                await call
        del unanswered, call
        gc.collect()

    uvloop.run(lose())
    assert reported == []


def test_sidecars_borrow_from_the_rows_and_never_exceed_the_budget() -> None:
    share = compute_worker_limits(256 * MIB, None, 1, StoreSection())._replace(spare=5 * MIB, sidecars=30 * MIB)
    ledger, reasons = Ledger(fd := create_ledger(2)), list[str]()
    os.close(fd)
    memory, other_worker = (SidecarMemory(share, ledger, worker) for worker in range(2))
    grow = "import sys; kept = []\nfor line in sys.stdin: kept.append(b'x' * (35 << 20)); print(flush=True)"
    with subprocess.Popen(
        [sys.executable, "-c", grow], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
    ) as child:
        memory.add_sidecar("index", child.pid, 0, reasons.append)
        for _ in range(2):
            assert not reasons
            child.stdin.write(b"\n")
            child.stdout.readline()
            used = memory.enforce_budget()
            with pytest.raises(Refused, match="OOM the sql process needs"):
                other_worker.data_allowance("sql", 15 * MIB)
            assert share.rows - 25 * MIB <= share.rows_limit([0, 0], 1, used) <= share.rows - 12 * MIB
        assert child.wait(30) == -signal.SIGKILL and reasons[0].startswith("OOM")
    assert memory.enforce_budget() == 0 and other_worker.data_allowance("sql", 15 * MIB) == 20 * MIB


@pytest.mark.parametrize(("runs", "silent_s", "replaced_s"), [(False, 1, 10), (True, 5, 300)])
def test_a_hung_process_is_replaced_long_before_a_busy_one(
    monkeypatch, runs: bool, silent_s: int, replaced_s: int
) -> None:
    monkeypatch.setattr(health, "read_activity", lambda pid: (7, runs))
    monkeypatch.setattr(health, "publish_sidecar_problems", Mock())
    sidecars, link = health.SidecarHealth(), Mock(heard=1, is_closed=False, is_awaited=True)
    watchdog = sidecars.watch("index", lambda: 0, link)
    for now_s in (n / 2 for n in range(2 * replaced_s + 1)):
        sidecars.tick(now_s, 4, None)
        assert (watchdog.is_silent, link.close.called) == (now_s >= silent_s, now_s == replaced_s)
    link.heard += 1
    assert not watchdog.is_silent


def test_the_index_before_an_alteration_answers_what_names_no_added_field() -> None:
    service = SearchService(MagicMock(boot=Mock(cluster=None, worker=0, workers=1)), Mock(), Mock())
    service.sidecar = Mock()
    service.adopt(catalog := IndexCatalog().with_index(parse_create(b"FT.CREATE i SCHEMA title TEXT".split()), 9))
    for name in (b"tit", b"n"):
        catalog = catalog.with_added_fields(catalog.indexes[0], parse_alter([b"SCHEMA", b"ADD", name, b"TEXT"])[0])
        service.adopt(catalog)
    assert [one.number for one in service.sidecar.set_declarations.call_args.args[0]] == [3, 1]
    for words, numbers in {b"@title:x": [3, 1], b"@tit:x": [3], b"@title|n:x": [3], b"* SORTBY n": [3]}.items():
        assert service.numbers_to_try(3, [b"ft.search", b"i", *words.split()]) == numbers
