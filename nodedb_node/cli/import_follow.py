"""nodedb-node import --follow URL: copies a running Redis, and applies its writes until SIGINT. Does I/O: signals,
the clock, temporary files and the terminal.
"""

from __future__ import annotations

import mmap
import os
import signal
import ssl
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from itertools import groupby
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit

import click

from nodedb_node.backup.dumpfile import DumpError, DumpSummary, RdbKey, iter_dump_entries, validate_dump
from nodedb_node.backup.importing import DumpImporter, ImportProgress
from nodedb_node.cli.connect import warn_unless_standalone
from nodedb_node.cli.format import format_bytes, replace_control_characters
from nodedb_node.client import TLS_FILES, TLS_OPTIONS, Connection, Refused, tls_context_of_url
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.follow.changes import ChangedKeys
from nodedb_node.follow.differences import ABSOLUTE_TIMES_SINCE, find_differences
from nodedb_node.follow.late_writes import find_write
from nodedb_node.follow.source import NEW_HISTORY, RedisConnection, RedisLogin, StreamSpool, fetch_redis_info
from nodedb_node.follow.stream import (
    KEYS,
    POSTPONED_BEFORE_MS,
    CannotFollow,
    Command,
    ReplicationStreamParser,
    expiring_hash_commands,
    initial_database_number,
)
from nodedb_node.follow.target import ReplicationPosition, TargetNode, describe_command
from nodedb_node.follow.watch import NodeWatch
from nodedb_node.native.rdb import TIMED_HASHES, RdbReader

BATCH_BYTES = 128 << 10  # the bytes of the stream that one transaction applies
BEHIND_BYTES = 16 << 20
IN_SYNC_S = 1.0  # the follower is in sync if it reaches an offset of Redis this soon after reading it
NEW_COPY = "run it again with --discard, which empties the node and copies everything anew"
GIVE_UP = "if Redis is gone for good, --finish restores the expiry times, which are still postponed"
DIFFERENCES_SHOWN = 100
FIELD_TIMES_SINCE = 12  # the version of Redis 7.4's dumps
UNTRUSTED = "name its CA with ?ssl_ca_certs=FILE, or add ssl_check_hostname=false if it lacks the host's name"
NEEDS_PSYNC = (
    "following needs PSYNC, REPLCONF and INFO: allow them for a user in redis://USER:PASSWORD@HOST:PORT, or, if the "
    "service forbids them, stop the writers and import a dump"
)


def parse_redis_url(url: str) -> RedisLogin:
    try:
        parts = urlsplit(url)
        options, is_tls = dict(parse_qsl(parts.query, keep_blank_values=True)), parts.scheme == "rediss"
        is_known = options.keys() <= {*TLS_OPTIONS} if is_tls else parts.scheme == "redis" and not options
        if is_known and parts.hostname and parts.path in ("", "/"):
            password = unquote(parts.password or "") or os.environ.get("REDISCLI_AUTH", "")
            tls = tls_context_of_url(options) if is_tls else None
            return RedisLogin(parts.hostname, parts.port or 6379, unquote(parts.username or ""), password, tls)
    except OSError as error:
        files = [options[name] for name in TLS_FILES if name in options]
        line = f"{', '.join(files)}: cannot be used for TLS: {error.strerror or error}"
        raise StartError(ExitCode.NO_INPUT, line) from error
    except ValueError as error:
        raise click.UsageError(f"--follow: {error}") from None
    with_tls = f"rediss://... with the optional parameters {', '.join(TLS_OPTIONS)}"
    raise click.UsageError(f"--follow takes redis://[USER:PASSWORD@]HOST[:PORT] or {with_tls}; it copies all databases")


def print_message(text: str) -> None:
    click.echo("\r\x1b[K" * sys.stderr.isatty() + replace_control_characters(text), err=True)


def show_progress(text: str) -> None:
    if sys.stderr.isatty():
        click.echo(f"\r\x1b[K{text}", err=True, nl=False)


def on_sigterm(*_: object) -> None:
    raise KeyboardInterrupt("terminated")


def _receive_dump(link: RedisConnection) -> RdbReader:
    try:
        with tempfile.TemporaryFile(prefix="nodedb-follow-") as file:
            link.receive_dump(file, lambda size: show_progress(f"{format_bytes(size)} received"))
            return RdbReader(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
    except (OSError, ValueError) as error:
        raise Refused(f"the dump could not be received into {tempfile.gettempdir()}: {error}") from error


def _not_compared(error: Exception) -> StartError:
    line = f"the node could not be compared with Redis: {error}"
    return StartError(ExitCode.UNAVAILABLE, replace_control_characters(line))


class FollowOptions(NamedTuple):
    replace: bool
    discard: bool
    compare: bool
    finish: bool


class RedisFollower:
    """Copies a running Redis to a node, and then applies its writes."""

    def __init__(self, login: RedisLogin, to_node: Callable[[], Connection], options: FollowOptions) -> None:
        self._login, self._to_node, self._options = login, to_node, options
        self._name = f"{login.host}:{login.port}"
        self._target = TargetNode(to_node, self._name)
        self._position: ReplicationPosition | None = None
        self._stopping = False

    def run(self) -> None:
        """Follows Redis until SIGINT, and then restores the expiry times. Raises StartError."""
        signal.signal(signal.SIGINT, signal.default_int_handler)  # background jobs start with SIGINT ignored
        signal.signal(signal.SIGTERM, on_sigterm)
        try:
            self._position, failure = self._target.load_position(), None
            if self._options.finish:
                failure = self._check_finish_without_redis()
            elif self._position is None or self._position.phase != "finishing" or self._options.discard:
                try:
                    failure = self._follow_until_interrupted(self._start_replication())
                except CannotFollow as error:
                    if self._position is not None:
                        self._restore_expiries()
                    raise StartError(ExitCode.DATA, f"{replace_control_characters(str(error))}; {NEW_COPY}") from error
            else:
                print_message(
                    "this run only restores the expiry times, and does not compare: see what the previous one reported"
                )
            self._restore_expiries()
            if failure is not None:
                raise failure
        except (Refused, KeyboardInterrupt) as error:
            resumes = self._position is not None and self._position.phase != "copying"
            advice = "run it again to continue" if resumes else NEW_COPY if self._position else "nothing was copied"
            line = f"{replace_control_characters(str(error)) or 'interrupted'}; {advice}{self._finish_advice()}"
            raise StartError(ExitCode.TEMPORARY, line) from error

    def _finish_advice(self) -> str:
        return f"; {GIVE_UP}" if self._position is not None and self._position.phase != "finishing" else ""

    def _check_finish_without_redis(self) -> StartError | None:
        if self._position is None:
            raise StartError(
                ExitCode.DATA, f"the node does not follow {self._name}: give the URL that the follower had"
            )
        if self._position.phase == "copying":
            return StartError(
                ExitCode.DATA, "the first copy had not finished, so the node has only some of Redis's keys"
            )
        print_message("the node was not compared with Redis, and lacks any writes after the follower's end")
        return None

    def _start_replication(self) -> StreamSpool:
        old = None if self._options.discard else self._position
        if old is not None and old.phase == "copying":
            raise StartError(ExitCode.DATA, f"an earlier copy has not finished; unless it still runs, {NEW_COPY}")
        shared = old is None and not self._options.discard and not self._target.is_empty()
        if shared and not self._options.replace:
            choices = "--replace overwrites those that Redis has too, and --discard deletes them all first"
            raise StartError(ExitCode.DATA, f"the node already has keys: {choices}")
        try:
            is_cluster = fetch_redis_info(self._login).get("cluster_enabled") == "1"
            link = RedisConnection(self._login)
            history, start = link.psync(*((old.history, old.offset) if old else ("?", 0)))
        except ssl.SSLCertVerificationError as error:
            line = f"the certificate of {self._name} is not trusted ({error.verify_message}); {UNTRUSTED}"
            raise StartError(ExitCode.UNAVAILABLE, line + self._finish_advice()) from error
        except OSError as error:
            line = f"no Redis answers on {self._name}: {error.strerror or error}{self._finish_advice()}"
            raise StartError(ExitCode.UNAVAILABLE, line) from error
        except Refused as error:
            line = f"Redis refused {replace_control_characters(str(error))}; {NEEDS_PSYNC}{self._finish_advice()}"
            raise StartError(ExitCode.UNAVAILABLE, line) from error
        if not is_cluster:
            with self._to_node() as connection:
                warn_unless_standalone(connection)
        if old is None and start is not None:
            return self._full_sync(link, ReplicationPosition("copying", history, start, 0, shared or is_cluster))
        if old is None or start is not None:
            raise CannotFollow(NEW_HISTORY)
        print_message(f"continuing from offset {old.offset}")
        return StreamSpool(self._login, link, history, old.offset)

    def _full_sync(self, link: RedisConnection, position: ReplicationPosition) -> StreamSpool:
        """Copies Redis's dump to the node. The node stays as it is until the whole dump has arrived and is checked."""
        print_message(f"waiting for a dump from {self._name}")
        dump = _receive_dump(link)
        spool = StreamSpool(self._login, link, position.history, position.offset)
        self._load_dump(dump, position)
        self._position = ReplicationPosition(
            "following", position.history, position.offset, initial_database_number(dump), position.shared
        )
        self._target.store_position(self._position)
        return spool

    def _load_dump(self, dump: RdbReader, position: ReplicationPosition) -> None:
        try:
            contents = validate_dump(dump)
            if contents.unsupported:
                first = f"first {contents.first_unsupported}"
                raise DumpError(f"{contents.unsupported} keys cannot be imported, {first}; delete them from Redis")
        except DumpError as error:
            raise StartError(ExitCode.DATA, f"nothing was copied: {error}") from error
        if self._options.discard:
            self._target.flush_all()
        self._target.begin_copy(position)
        self._position = position

        def show_key_count(progress: ImportProgress) -> None:
            show_progress(f"{progress.keys} of {contents.keys} keys")

        try:
            done = DumpImporter(dump, self._to_node(), True, True, show_key_count, None, KEYS.postpone).run()
        except OSError as error:
            raise Refused(f"the connection to the node ended: {error.strerror or error}") from error
        if contents.version >= FIELD_TIMES_SINCE:
            self._postpone_field_expiries(dump)
        print_message(f"copied {done.keys} keys and {contents.libraries} function libraries")
        if contents.modules:
            print_message(
                f"data outside of keys was left out ({', '.join(contents.modules)}): create any search indexes again"
            )

    def _postpone_field_expiries(self, dump: RdbReader) -> None:
        """Rewrites the hashes with expiring fields, since some fields may have expired during the import."""
        timed = (one for one in iter_dump_entries(dump) if isinstance(one, RdbKey) and one.type in TIMED_HASHES)
        for db, hashes in groupby(timed, lambda entry: entry.db):
            later = (one._replace(expire_ms=one.expire_ms and KEYS.postpone(one.expire_ms)) for one in hashes)
            self._target.write_timed_hashes(
                db, (command for one in later for command in expiring_hash_commands(dump, one))
            )

    def _offset_at_redis(self) -> int | None:
        with suppress(OSError, Refused):
            return int(fetch_redis_info(self._login)["master_repl_offset"])
        return None

    def _on_sigint(self, *_: object) -> None:
        self._stopping = True
        signal.signal(signal.SIGINT, signal.default_int_handler)  # a second SIGINT stops at once

    def _apply_next_batch(
        self, spool: StreamSpool, stream: ReplicationStreamParser, bytes_max: int = BATCH_BYTES
    ) -> bool:
        """Applies the next batch. Returns whether any bytes had arrived."""
        assert self._position is not None
        data = spool.read_spooled(bytes_max)
        if units := list(stream.feed(data, time.time_ns() // 1_000_000)):
            self._position = self._target.apply(self._position, units, spool.history)
            spool.applied = self._position.offset
        return bool(data)

    def _follow_until_interrupted(self, spool: StreamSpool) -> StartError | None:
        """Applies Redis's writes until SIGINT, and catches up. Returns an error if the final comparison fails."""
        assert self._position is not None
        stream = ReplicationStreamParser(self._position.offset, self._position.db)
        signal.signal(signal.SIGINT, self._on_sigint)
        in_sync, connected, goal, goal_s = False, True, None, 0.0
        while not self._stopping:
            self._apply_next_batch(spool, stream)
            if connected != (not spool.trouble):
                connected, in_sync, goal = not connected, False, None
                print_message("connected again" if connected else f"lost Redis ({spool.trouble}); trying again")
            if in_sync and spool.received - spool.applied > BEHIND_BYTES:
                in_sync, goal = False, None
                print_message(f"behind by more than {format_bytes(BEHIND_BYTES)}")
            if in_sync or not connected:
                continue
            if goal is not None and spool.applied >= goal and time.monotonic() - goal_s < IN_SYNC_S:
                in_sync = True
                show_progress("")
                click.echo("in sync")
            elif goal is None or spool.applied >= goal:
                goal, goal_s = self._offset_at_redis(), time.monotonic()
            else:
                show_progress(f"catching up, {format_bytes(spool.received - spool.applied)} to go")
        self._apply_remaining_writes(spool, stream)
        return self._compare_with_redis(spool, stream) if self._options.compare else None

    def _apply_remaining_writes(self, spool: StreamSpool, stream: ReplicationStreamParser) -> None:
        goal = self._offset_at_redis()
        while True:
            if goal is not None and spool.applied >= goal and not spool.trouble:
                return
            if not self._apply_next_batch(spool, stream) and (goal is None or spool.trouble):
                latest = self._offset_at_redis()
                if latest is None:
                    print_message(
                        "Redis does not answer: the node has all that it sent, but its last writes may be missing"
                    )
                    return
                goal = latest if goal is None else goal

    def _fetch_comparison_dump(self, spool: StreamSpool, stream: ReplicationStreamParser) -> RdbReader:
        """Fetches a new dump, and applies the stream up to its offset. Raises OSError and Refused."""
        print_message("waiting for a second dump, to compare the node with it")
        offset = None
        while (
            offset is None or offset < stream.received_offset
        ):  # Redis may share a dump that it began for another replica
            with closing(RedisConnection(self._login)) as link:
                history, offset = link.psync("?", 0)
                if history != spool.history:
                    raise Refused("Redis has restarted or failed over")
                dump = _receive_dump(link)
        while stream.received_offset < offset:
            if (
                not self._apply_next_batch(spool, stream, min(BATCH_BYTES, offset - stream.received_offset))
                and spool.trouble
            ):
                fetch_redis_info(self._login)  # raises if Redis is gone
        return dump

    def _compare_with_redis(self, spool: StreamSpool, stream: ReplicationStreamParser) -> StartError | None:
        try:
            dump = self._fetch_comparison_dump(spool, stream)
            contents = validate_dump(dump)
        except (OSError, Refused, DumpError) as error:
            return _not_compared(error)
        watch = None
        with suppress(OSError, Refused):  # the user may lack the right to subscribe
            watch = NodeWatch(self._target, ChangedKeys(self._to_node))
        count = self._print_differences(dump, contents, None)
        if not count:  # whatever may have changed on the node meanwhile is compared again
            count = self._print_differences(dump, contents, watch.changed_names() if watch else None)
        if count:
            return StartError(ExitCode.DATA, f"the node differs from Redis in {count} keys or libraries; {NEW_COPY}")
        try:
            self._refuse_later_writes(spool, stream, contents.version)
        except OSError as error:
            return _not_compared(error)
        print_message(f"compared {contents.keys} keys: the node equals Redis")
        return None

    def _print_differences(self, dump: RdbReader, contents: DumpSummary, only: set[bytes] | None) -> int:
        """Compares the keys with these names, or all, and returns the number of differences."""
        assert self._position is not None

        def show_key_count(keys: int) -> None:
            show_progress(f"{keys} of {contents.keys} keys compared")

        count, shared = 0, self._target.has_other_data(self._position)
        lines = find_differences(dump, contents.version, self._target, shared, show_key_count, only)
        for count, line in enumerate(lines, 1):
            if count <= DIFFERENCES_SHOWN:
                print_message(line)
        return count

    def _refuse_later_writes(self, spool: StreamSpool, stream: ReplicationStreamParser, version: int) -> None:
        """Raises Refused if Redis has had writes since the dump, which are not applied, and OSError if it is gone."""
        info = fetch_redis_info(self._login)
        if info["master_replid"] != spool.history:
            raise ConnectionResetError("Redis has restarted or failed over")

        def later_commands() -> Iterator[tuple[int, Command]]:
            while (missing := int(info["master_repl_offset"]) - stream.received_offset) > 0:
                if not (data := spool.read_spooled(min(BATCH_BYTES, missing))) and spool.trouble:
                    fetch_redis_info(self._login)  # raises if Redis is gone
                yield from (command for unit in stream.feed(data, 0) for command in unit.commands)

        now_ms = int(info.get("server_time_usec", time.time_ns() // 1000)) // 1000
        if version < ABSOLUTE_TIMES_SINCE:  # the node's times are inexact, so any of them may have passed
            now_ms = POSTPONED_BEFORE_MS
        if write := find_write(self._target, later_commands(), now_ms):
            line = f"Redis is still being written ({describe_command(write[1])} in database {write[0]})"
            raise Refused(f"{line}, so the node lacks its latest writes: stop the writers")

    def _restore_expiries(self) -> None:
        assert self._position is not None
        count = self._target.finish(self._position)
        restored = "the last follower restores the expiry times" if count is None else f"{count} expiry times restored"
        print_message(f"stopped at offset {self._position.offset}; {restored}")
        for source in self._target.unfinished_sources() if count is None else ():
            print_message(f"the follower of {source} has not stopped; if it no longer runs, run it with --finish")
