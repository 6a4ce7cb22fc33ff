"""nodedb-node import --follow URL: copies a running Redis, and applies its writes until SIGINT. World file: signals,
the clock, temporary files and the terminal.
"""

from __future__ import annotations

import mmap
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from urllib.parse import unquote, urlsplit

import click

from nodedb_node.backup.dumpfile import DumpError, check
from nodedb_node.backup.importing import Import, Progress
from nodedb_node.cli.status import bytes_text, printable
from nodedb_node.client import Connection, Refused
from nodedb_node.errors import Exit, StartError
from nodedb_node.follow.source import NEW_HISTORY, Link, Login, Spool, facts
from nodedb_node.follow.stream import CannotFollow, Stream, postponed
from nodedb_node.follow.target import Position, Target
from nodedb_node.native.rdb import Bytes

BATCH_BYTES = 128 << 10  # of the stream, in one transaction
BEHIND_BYTES = 16 << 20
IN_SYNC_S = 1.0  # the follower is in sync if it reaches an offset of Redis this soon after reading it
NEW_COPY = "run it again with --discard, which empties the node and copies everything anew"
NEEDS_PSYNC = (
    "following needs PSYNC, REPLCONF and INFO: allow them for a user in redis://USER:PASSWORD@HOST:PORT, or, if the "
    "service forbids them, stop the writers and import a dump"
)


def login_of(url: str) -> Login:
    try:
        parts = urlsplit(url)
        if parts.scheme == "redis" and parts.hostname and parts.path in ("", "/") and not parts.query:
            password = unquote(parts.password or "") or os.environ.get("REDISCLI_AUTH", "")
            return Login(parts.hostname, parts.port or 6379, unquote(parts.username or ""), password)
    except ValueError as error:
        raise click.UsageError(f"--follow: {error}") from None
    raise click.UsageError("--follow takes redis://[USER:PASSWORD@]HOST[:PORT], without TLS; it copies all databases")


def _say(text: str) -> None:
    click.echo("\r\x1b[K" * sys.stderr.isatty() + printable(text), err=True)


def _show(text: str) -> None:
    if sys.stderr.isatty():
        click.echo(f"\r\x1b[K{text}", err=True, nl=False)


class Follower:
    """One run of the verb."""

    def __init__(self, login: Login, to_node: Callable[[], Connection], replace: bool, discard: bool) -> None:
        self._login, self._to_node, self._replace, self._discard = login, to_node, replace, discard
        self._name = f"{login.host}:{login.port}"
        self._target = Target(to_node, self._name, _say)
        self._position: Position | None = None
        self._stopping = False

    def run(self) -> None:
        """Raises StartError."""
        signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell starts background jobs without it
        try:
            self._position = self._target.position()
            if self._position is None or self._position.phase != "finishing" or self._discard:
                try:
                    self._follow(self._begin())
                except CannotFollow as error:
                    if self._position is not None:
                        self._finish()
                    raise StartError(Exit.DATA, f"{printable(str(error))}; {NEW_COPY}") from error
            self._finish()
        except (Refused, KeyboardInterrupt) as error:
            resumes = self._position is not None and self._position.phase != "copying"
            advice = "run it again to continue" if resumes else NEW_COPY if self._position else "nothing was copied"
            raise StartError(Exit.TEMPORARY, f"{printable(str(error)) or 'interrupted'}; {advice}") from error

    def _begin(self) -> Spool:
        old = None if self._discard else self._position
        if old is not None and old.phase == "copying":
            raise StartError(Exit.DATA, f"an earlier copy has not finished; unless it still runs, {NEW_COPY}")
        shared = old is None and not self._discard and not self._target.is_empty()
        if shared and not self._replace:
            choices = "--replace overwrites those that Redis has too, and --discard deletes them all first"
            raise StartError(Exit.DATA, f"the node already has keys: {choices}")
        try:
            shared |= facts(self._login).get("cluster_enabled") == "1"
            link = Link(self._login)
            history, start = link.psync(*((old.history, old.offset) if old else ("?", 0)))
        except OSError as error:
            line = f"no Redis answers on {self._name}: {error.strerror or error}"
            raise StartError(Exit.UNAVAILABLE, line) from error
        except Refused as error:
            raise StartError(Exit.UNAVAILABLE, f"Redis refused {printable(str(error))}; {NEEDS_PSYNC}") from error
        if old is None and start is not None:
            return self._copy(link, Position("copying", history, start, 0, shared))
        if old is None or start is not None:
            raise CannotFollow(NEW_HISTORY)
        _say(f"continuing from offset {old.offset}")
        return Spool(self._login, link, history, old.offset)

    def _copy(self, link: Link, position: Position) -> Spool:
        """The node stays as it is until the whole dump has arrived and is checked."""
        _say(f"waiting for a dump from {self._name}")
        try:
            with tempfile.TemporaryFile(prefix="nodedb-follow-") as file:
                link.receive_dump(file, lambda size: _show(f"{bytes_text(size)} received"))
                dump = Bytes(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
        except (OSError, ValueError) as error:
            raise Refused(f"the dump could not be received into {tempfile.gettempdir()}: {error}") from error
        spool = Spool(self._login, link, position.history, position.offset)
        self._load(dump, position)
        self._position = Position("following", position.history, position.offset, 0, position.shared)
        self._target.store(self._position)
        return spool

    def _load(self, dump: Bytes, position: Position) -> None:
        try:
            contents = check(dump)
            if contents.unsupported:
                first = f"first {contents.first_unsupported}"
                raise DumpError(f"{contents.unsupported} keys cannot be imported, {first}; delete them from Redis")
        except DumpError as error:
            raise StartError(Exit.DATA, f"nothing was copied: {error}") from error
        if self._discard:
            self._target.discard()
        self._target.store(position)
        self._position = position

        def tell(progress: Progress) -> None:
            _show(f"{progress.keys} of {contents.keys} keys")

        try:
            done = Import(dump, self._to_node(), True, True, tell, None, postponed).run()
        except OSError as error:
            raise Refused(f"the connection to the node ended: {error.strerror or error}") from error
        _say(f"copied {done.keys} keys and {contents.libraries} function libraries")
        if contents.modules:
            _say(f"data outside of keys was left out ({', '.join(contents.modules)}): create any search indexes again")

    def _offset_at_redis(self) -> int | None:
        with suppress(OSError, Refused):
            return int(facts(self._login)["master_repl_offset"])
        return None

    def _interrupt(self, *_: object) -> None:
        self._stopping = True
        signal.signal(signal.SIGINT, signal.default_int_handler)  # a second one does not wait

    def _step(self, spool: Spool, stream: Stream) -> bool:
        """Applies the next batch. Returns whether any bytes had arrived."""
        assert self._position is not None
        data = spool.take(BATCH_BYTES)
        if units := list(stream.feed(data, time.time_ns() // 1_000_000)):
            self._position = self._target.apply(self._position, units, spool.history)
            spool.applied = self._position.offset
        return bool(data)

    def _follow(self, spool: Spool) -> None:
        """Returns after SIGINT, once the node has all that Redis had at that moment."""
        assert self._position is not None
        stream = Stream(self._position.offset, self._position.db)
        signal.signal(signal.SIGINT, self._interrupt)
        in_sync, connected, goal, goal_s = False, True, None, 0.0
        while not self._stopping:
            self._step(spool, stream)
            if connected != (not spool.trouble):
                connected, in_sync, goal = not connected, False, None
                _say("connected again" if connected else f"lost Redis ({spool.trouble}); trying again")
            if in_sync and spool.received - spool.applied > BEHIND_BYTES:
                in_sync, goal = False, None
                _say(f"behind by more than {bytes_text(BEHIND_BYTES)}")
            if in_sync or not connected:
                continue
            if goal is not None and spool.applied >= goal and time.monotonic() - goal_s < IN_SYNC_S:
                in_sync = True
                _show("")
                click.echo("in sync")
            elif goal is None or spool.applied >= goal:
                goal, goal_s = self._offset_at_redis(), time.monotonic()
            else:
                _show(f"catching up, {bytes_text(spool.received - spool.applied)} to go")
        self._drain(spool, stream)

    def _drain(self, spool: Spool, stream: Stream) -> None:
        goal = self._offset_at_redis()
        while True:
            if goal is not None and spool.applied >= goal and not spool.trouble:
                return
            if not self._step(spool, stream) and (goal is None or spool.trouble):
                latest = self._offset_at_redis()
                if latest is None:
                    _say("Redis does not answer: the node has all that it sent, but its last writes may be missing")
                    return
                goal = latest if goal is None else goal

    def _finish(self) -> None:
        assert self._position is not None
        count = self._target.finish(self._position)
        restored = "the last follower restores the expiry times" if count is None else f"{count} expiry times restored"
        _say(f"stopped at offset {self._position.offset}; {restored}")
