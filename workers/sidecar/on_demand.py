"""A sidecar process that has no change feed: it starts with the first request, and again with the first one after
its death. It reaches the rows as a client of its worker (workers/sidecar/client.py). Does I/O: it starts a process."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable
from functools import partial
from typing import Any

from nodedb_node import log
from nodedb_node.native.engine import AdoptedKind
from workers.sidecar.acceptor import Acceptor
from workers.sidecar.health import ENDED_AT_START
from workers.sidecar.link import Link, Refused
from workers.sidecar.manager import OwningWorker
from workers.sidecar.spawn import spawn


def _refuse_request(_: bytes) -> None:
    raise Refused("ERR this process has nothing to ask its worker")


class OnDemandSidecar:
    """Manages one worker's on-demand sidecar process of one kind."""

    def __init__(
        self,
        host: OwningWorker,
        module: str,
        kind: str,
        base_bytes: int,
        greeting: Any,
        answer: Callable[[bytes], Any] = _refuse_request,
        records: Callable[[bytes], None] = lambda _: None,
        ended: Callable[[], None] = lambda: None,
    ) -> None:
        """base_bytes: the process's memory without data; greeting: the first request to each new process, whose
        reply is null; answer, records and ended: the callbacks of Link."""
        self._host, self._module, self._kind, self._base_bytes = host, module, kind, base_bytes
        self._greeting, self._answer, self._records, self._on_end = greeting, answer, records, ended
        self._opening: asyncio.Task[Link | Refused] | None = None
        self._acceptor: Acceptor | None = None
        self.link: Link | None = None  # set while the process runs, once it has answered the greeting
        self.starts = 0

    async def ensure_started(self) -> Link:
        """Returns the link to the process, starting it if necessary. Raises Refused if it cannot start."""
        if self.link is not None:
            return self.link
        if self._opening is None:
            self._opening = asyncio.ensure_future(self._try_start())
        outcome = await asyncio.shield(self._opening)
        self._host.sidecar_health.report(self._kind, str(outcome) if isinstance(outcome, Refused) else "")
        if isinstance(outcome, Refused):
            raise Refused(str(outcome))
        return outcome

    async def _try_start(self) -> Link | Refused:
        try:
            self.link = await self._start()
        except Refused as refused:
            return refused
        except OSError as error:
            return Refused(f"TRYAGAIN the {self._kind} process cannot start: {error.strerror}")
        finally:
            self._opening = None
        return self.link

    async def _start(self) -> Link:
        host = self._host
        bytes_max = host.sidecar_memory.data_allowance(self._kind, self._base_bytes)
        link = Link(self._answer, self._records, lambda: self._on_process_exit(pid))
        on_kill = partial(setattr, link, "why")
        reach = AdoptedKind.GRAPHS if self._kind == "graph" else AdoptedKind.SIDECAR
        self._acceptor = self._acceptor or Acceptor(host.loop, host.engine, reach)
        pid, stream = spawn(host, self._module, self._kind, bytes_max, self._base_bytes, on_kill, self._acceptor.door)
        self.starts += 1
        await host.loop.create_unix_connection(lambda: link, sock=stream)
        host.sidecar_health.watch(self._kind, lambda: pid, link)
        link.why = link.why or ENDED_AT_START.format(kind=self._kind)
        await link.call(self._greeting, None)
        link.why = ""
        return link

    def _on_process_exit(self, pid: int) -> None:
        log.warning(f"the {self._kind} process has ended", pid=pid)
        self.link = None
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
        self._on_end()
