"""Writes the engine's events to the node's log, at a bounded rate. Does I/O: the clock."""

from nodedb_node import log
from nodedb_node.clocks.system import now_us
from nodedb_node.lograte import LogRateLimiter
from nodedb_node.native.engine import EVENT_MESSAGES, Engine


class EventLog:
    def __init__(self, engine: Engine) -> None:
        self._engine, self._lines = engine, LogRateLimiter()

    def write_new_events(self) -> None:
        while event := self._engine.next_event():
            suppressed = self._lines.take(event.kind, now_us())
            if suppressed is not None:
                fields: dict[str, object] = {"suppressed": suppressed} if suppressed else {}
                fields |= {"address": event.address} if event.address else {}
                log.warning(EVENT_MESSAGES[event.kind], number=event.conn, value=event.value, what=event.text, **fields)
        for kind, count in self._engine.dropped_events().items():
            self._lines.suppress(kind, count)

    def write_suppressed_counts(self) -> None:
        for kind, suppressed in self._lines.unreported_suppressed_counts(now_us()):
            log.warning(EVENT_MESSAGES[kind], suppressed=suppressed)
