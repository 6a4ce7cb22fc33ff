"""Errors that clients get where search cannot be, or where keys have moved."""

import asyncio
import sys
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from nodedb_node.native.feed import Records
from workers.search.service import INDEXES
from workers.sidecar.dependencies import SQL, lacking
from workers.sidecar.link import Refused
from workers.sidecar.manager import Sidecar


def test_a_package_that_is_missing_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    assert lacking() == lacking(always=SQL) == ""
    monkeypatch.delitem(sys.modules, "Stemmer", raising=False)
    monkeypatch.setattr(sys, "path", [])
    assert "PyStemmer" in lacking()


def test_keys_that_move_away_while_a_question_waits_are_not_left_out() -> None:
    feed = Mock(noted=lambda: 0, left=lambda place: 0, take=lambda rows, now_ms: Records(0, b""))
    feed.leads.side_effect = [True, False]
    config = SimpleNamespace(clients=SimpleNamespace(deadline_ms=60_000))

    async def ask() -> None:
        host = Mock(time_ms=lambda: 0, boot=Mock(config=config), loop=asyncio.get_running_loop())
        beside = Sidecar(host, feed, INDEXES, Mock(), Mock(), 0)
        beside._places, beside._link, beside._opened = {1: 0}, Mock(full=False), True
        await beside.fresh([1], bytes(128))

    with pytest.raises(Refused, match="another leader"):
        asyncio.run(ask())
