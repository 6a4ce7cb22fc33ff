"""Polls the server once a second during a load test, and records its events. Does I/O: a thread.

It reads a node's status document, or any other server's INFO. A missing reply is ignored, since the load shows it.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterator, Mapping

import msgspec

from nodedb_node.admin.status import StatusDocument
from nodedb_node.cli.http import http_get
from nodedb_node.errors import UNREADABLE, StartError
from nodedb_node.loadtest.happenings import ServerEvent, events_from_info, events_from_status, finished_checkpoints

PERIOD_SECONDS = 1.0


class ServerMonitor:
    """Polls from `start` to `stop`. `info` fetches INFO; `node` is the address of the status document, if any."""

    def __init__(self, info: Callable[[], Mapping[str, str]], node: tuple[str, int] | None) -> None:
        self._info, self._node = info, node
        self._found: list[tuple[float, ServerEvent]] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._lock = threading.RLock()  # the test's own thread polls too, before and after each step
        self.document = self._latest = self._fetch_status()
        self.checkpoints = 0  # finished by all workers together

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> list[tuple[float, ServerEvent]]:
        """Ends the watch and returns the events, with the times of time.monotonic()."""
        self._stop.set()
        self._thread.join(PERIOD_SECONDS * 3)
        return self._found

    def forget_checkpoints(self) -> None:
        """Leaves the checkpoints so far out of the count and the events."""
        with self._lock:
            self._poll_status()
            self.checkpoints = 0
            self._found[:] = [(when, (kind, text)) for when, (kind, text) in self._found if kind != "checkpoint"]

    def waited_seconds(self) -> dict[str, float]:
        """Returns how long the node's clients have waited so far, by reason. It is empty for other servers."""
        document, total = self._poll_status(), dict[str, float]()
        for worker in document.workers if document else ():
            total = {reason: total.get(reason, 0) + seconds for reason, seconds in worker.waited_seconds.items()}
        return total

    def wait_shares_since(self, before: Mapping[str, float]) -> dict[str, float]:
        """Returns each reason's part of the waiting time since `waited_seconds` gave `before`, largest first."""
        now = self.waited_seconds()
        grown = sorted(((now[why] - was, why) for why, was in before.items() if now.get(why, 0) > was), reverse=True)
        whole = sum(seconds for seconds, _ in grown)
        return {why: share for seconds, why in grown if (share := round(seconds / whole, 2))}

    def _run(self) -> None:
        info = {} if self.document else self._fetch_info()
        while not self._stop.wait(PERIOD_SECONDS):
            if self.document:
                self._poll_status()
            elif info:
                facts = self._fetch_info()
                self._record_events(events_from_info(info, facts) if facts else ())
                info = facts or info

    def _poll_status(self) -> StatusDocument | None:
        """Returns the node's status, if it answers, and records what has happened since the last one."""
        with self._lock:
            if self._latest is None or (now := self._fetch_status()) is None:
                return None
            self._record_events(events_from_status(self._latest, now))
            self.checkpoints += finished_checkpoints(self._latest, now).total()
            self._latest = now
            return now

    def _record_events(self, found: Iterator[ServerEvent] | tuple[()]) -> None:
        with self._lock:
            self._found += [(time.monotonic(), one) for one in found]

    def _fetch_info(self) -> Mapping[str, str]:
        with contextlib.suppress(StartError, OSError):  # the server may be down, which a later sample shows
            return self._info()
        return {}

    def _fetch_status(self) -> StatusDocument | None:
        if self._node is None:
            return None
        with contextlib.suppress(StartError, *UNREADABLE):  # the node is down, or refuses access
            return msgspec.json.decode(http_get(*self._node), type=StatusDocument)
        return None
