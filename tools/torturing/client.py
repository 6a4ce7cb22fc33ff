"""A client of the node that sends steps as a pipeline and reports what the node ran."""

import contextlib
import time
from collections import deque
from collections.abc import Sequence

from tools.support.raw import RawConnection, encode
from tools.torturing import ways
from tools.torturing.events import Command, Finding, Inconclusive, Step, Way, format_command
from tools.torturing.ways import ExecutedCommand, RetryStep

RETRY_PAUSE_S = 0.05
KEPT = 20
NOT_STARTED = b"-TRYAGAIN the node has closed the connection after a refusal\r\n"


class Client:
    """One connection. A step that is refused for the moment is sent again after the rest of its pipeline."""

    def __init__(self, port: int, patience_s: float) -> None:
        self._port, self._patience_s = port, patience_s
        self._link: RawConnection | None = None
        self._db, self._resp = 0, 2
        self._may_be_closed = False  # the node has refused a command, and then runs nothing that it does not answer
        self._sent: list[tuple[Step, list[Command]]] = []
        self.kept: deque[tuple[Command, bytes]] = deque(maxlen=KEPT)  # the last ONCE requests, with their replies

    def close(self) -> None:
        if self._link:
            self._link.close()
        self._link = None

    def send(self, steps: Sequence[Step], db: int, resp: int = 2) -> None:
        """Start a pipeline; `receive` must follow."""
        requests = [ways.requests_for_step(step, db) for step in steps]
        self._sent = list(zip(steps, requests, strict=True))
        if self._may_be_closed:
            self.close()
        self._may_be_closed = False
        try:
            if not self._link:
                self._link, self._db, self._resp = RawConnection(self._port, timeout_s=self._patience_s), 0, 2
            for name, wanted, now in ((b"SELECT", db, self._db), (b"HELLO", resp, self._resp)):
                if wanted != now:
                    self._link.send([encode((name, b"%d" % wanted))])
                    self._link.next()
            self._db, self._resp = db, resp
            self._link.send(encode(request) for some in requests for request in some)
        except OSError as error:
            raise Finding("the connection broke", repr(error)) from error

    def receive(self) -> list[ExecutedCommand]:
        """The commands that ran, in their order."""
        ran, refused, why = self._receive()
        deadline = time.monotonic() + self._patience_s
        while refused:
            if time.monotonic() > deadline:
                first = refused[0].commands[0]
                raise Finding("refused for good", f"{why}\n  {refused[0].way.value}: {format_command(first)}", first)
            time.sleep(RETRY_PAUSE_S)
            self.send(refused, self._db, self._resp)
            more, refused, why = self._receive()
            ran += more
        return ran

    def _next_reply(self) -> bytes:
        assert self._link
        try:
            reply = self._link.next()
        except ConnectionError:
            if self._may_be_closed:
                return NOT_STARTED
            raise
        self._may_be_closed |= reply.startswith((b"-UNKNOWN", *ways.RETRYABLE))
        return reply

    def _receive(self) -> tuple[list[ExecutedCommand], list[Step], str]:
        ran: list[ExecutedCommand] = []
        refused, why = [], ""
        for step, requests in self._sent:
            try:
                done = ways.executed_commands(step, self._db, replies := [self._next_reply() for _ in requests])
                if done and step.way is Way.ONCE and self._resp == 2:
                    self.kept.append((requests[0], replies[0]))
                ran += done if self._resp == 2 else [one if one.scripted else one._replace(resp=3) for one in done]
            except RetryStep as retry:
                refused.append(step)
                why = str(retry)
            except (OSError, ValueError) as error:
                kind = "the connection broke" if isinstance(error, ConnectionError) else "no whole reply"
                lines = [f"{error!r}, {step.way.value}", *map(format_command, step.commands)]
                raise Finding(kind, "\n  ".join(lines), step.commands[0]) from error
        return ran, refused, why

    def answered(self) -> list[Step]:
        """In place of `receive` when the node has ended: the steps that it confirmed before."""
        assert self._link
        found = []
        with contextlib.suppress(OSError):
            for step, requests in self._sent:
                with contextlib.suppress(RetryStep, Inconclusive):
                    if ways.executed_commands(step, self._db, [self._link.next() for _ in requests]):
                        found.append(step)
        return found

    def ask(self, commands: Sequence[Command], db: int = 0) -> list[bytes]:
        """The replies to commands whose order does not matter."""
        self.send([Step(Way.PLAIN, (command,)) for command in commands], db)
        found = {ran.command: ran.reply for ran in self.receive()}
        return [found.get(command) or b"-ERR beyond a limit\r\n" for command in commands]

    def call(self, *command: bytes) -> bytes:
        return self.ask([command])[0]
