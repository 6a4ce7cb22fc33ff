"""nodedb-node export --follow URL: copies a node to Redis, and each changed key again until SIGINT. Does I/O: signals,
the clock and the terminal.

Invariant: it succeeds only if it has read every key from both servers after SIGINT, and found them equal.
"""

from __future__ import annotations

import signal
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, groupby, islice

import click

from nodedb_node.backup.dumpfile import UnsupportedKey
from nodedb_node.cli.format import replace_control_characters
from nodedb_node.cli.import_follow import DIFFERENCES_SHOWN, IN_SYNC_S, on_sigterm, print_message, show_progress
from nodedb_node.client import Connection, Refused
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.follow.changes import ChangedKeys
from nodedb_node.follow.copying import KeyCopier
from nodedb_node.follow.server import Server
from nodedb_node.follow.source import RedisLogin
from nodedb_node.follow.target import TargetNode

BATCH_KEYS = 1000
PAUSE_S = 0.1
NOTICE_S = 0.5  # the time allowed for the notice of a write on another node
BEHIND_S = 10.0
LARGE_PAUSES = 10  # a large collection is copied again after so many times the duration of its copy
COMPARISONS_MAX = 20
AGAIN = "run it again with --discard"

Key = tuple[int, bytes]  # a database and a name
Batches = Iterable[tuple[int, list[bytes]]]


def _connect_to_redis(login: RedisLogin) -> Connection:
    try:
        connection = Connection.to(login.host, login.port)
        if login.user or login.password:
            connection.call(b"AUTH", (login.user or "default").encode(), login.password.encode())
        connection.call(b"PING")
    except (OSError, Refused) as error:
        line = f"no connection to the Redis on {login.host}:{login.port}: {error}"
        raise StartError(ExitCode.UNAVAILABLE, replace_control_characters(line)) from error
    return connection


def _in_batches(keys: Iterable[Key]) -> Iterator[tuple[int, list[bytes]]]:
    for db, run in groupby(sorted(keys), lambda key: key[0]):
        names = (name for _, name in run)
        while batch := [*islice(names, BATCH_KEYS)]:
            yield db, batch


class RedisExporter:
    """Keeps a Redis close to a node, and makes them equal at the end."""

    def __init__(self, login: RedisLogin, to_node: Callable[[], Connection]) -> None:
        self._to_node = to_node
        self._node, self._redis = TargetNode(to_node, ""), Server(partial(_connect_to_redis, login), "Redis")
        self._copier = KeyCopier(self._node, self._redis)
        self._stopping = False
        self._reported = set[str]()  # the reasons for which keys could not be copied
        self._resting_until_s = dict[bytes, float]()  # for large collections

    def run(self, discard: bool) -> None:
        """Follows the node until SIGINT, and compares. Raises StartError unless both are equal then."""
        signal.signal(signal.SIGINT, signal.default_int_handler)  # background jobs start with SIGINT ignored
        signal.signal(signal.SIGTERM, on_sigterm)
        advice = "nothing was copied"
        try:
            if obstacle := self._find_obstacle(discard):
                raise StartError(ExitCode.DATA, obstacle)
            changes = ChangedKeys(self._to_node)
            advice = f"Redis is incomplete: {AGAIN}"
            if discard:
                self._redis.run_idempotent([[b"FLUSHALL", b"ASYNC"]])
            print_message(f"copied {self._copy(self._copier.all_keys())} keys")
            signal.signal(signal.SIGINT, self._on_sigint)
            self._follow_until_interrupted(changes)
            self._finish(changes)
        except (OSError, Refused, KeyboardInterrupt) as error:
            line = f"{replace_control_characters(str(error)) or 'interrupted'}; {advice}"
            raise StartError(ExitCode.TEMPORARY, line) from error

    def _on_sigint(self, *_: object) -> None:
        self._stopping = True
        signal.signal(signal.SIGINT, signal.default_int_handler)  # a second SIGINT stops at once

    def _find_obstacle(self, discard: bool) -> str:
        ours, theirs = self._node.info(b"server"), self._redis.info()
        if "nodedb_version" in theirs:  # it may be the source under another address
            return "--follow names a node instead of a Redis; to copy to other nodes, use a mirror"
        if "nodedb_version" not in ours or ours["redis_mode"] != "standalone":
            return "--from must name the shared port of a node, which reaches all keys"
        major = int(theirs.get("redis_version", "0").partition(".")[0])
        if theirs.get("cluster_enabled") == "1" or theirs.get("role") != "master" or major < 7:
            return "the target must be a master of Redis 7.0 or newer, and no cluster"
        if sources := self._node.unfinished_sources():
            return replace_control_characters(f"the node still follows {sources[0]}: finish that import first")
        if not discard and (self._redis.used_databases() or self._redis.libraries()):
            return "Redis already has keys or functions: --discard deletes them all first"
        return ""

    def _keys_named(self, names: set[bytes]) -> set[Key]:
        databases = self._node.used_databases() | self._redis.used_databases() if names else ()
        return {(db, name) for db in databases for name in names}

    def _copy(self, batches: Batches) -> int:
        """Copies the keys and all functions, and returns the number of keys."""
        count = 0
        for db, names in batches:
            for failed in self._copier.copy(db, names):
                count -= 1
                if failed.why not in self._reported:
                    self._reported.add(failed.why)
                    print_message(f"left out {failed}")
            count += len(names)
            show_progress(f"{count} keys copied")
        self._copier.copy_functions()
        while self._copier.large_copy_s:
            name, took_s = self._copier.large_copy_s.popitem()
            self._resting_until_s[name] = time.monotonic() + LARGE_PAUSES * took_s
        return count

    def _follow_until_interrupted(self, changes: ChangedKeys) -> None:
        in_sync, postponed = False, set[bytes]()
        while not self._stopping:
            began_s, names = time.monotonic(), changes.take()
            if names is None:
                if in_sync:
                    print_message("changes were missed, as after a failover or a flush; copying all keys again")
                self._copy(self._copier.all_keys())
                in_sync = False
            else:
                names |= postponed
                postponed = {name for name in names if self._resting_until_s.get(name, 0) > began_s}
                self._copy(_in_batches(self._keys_named(names - postponed)))
                took_s = time.monotonic() - began_s
                if took_s > BEHIND_S:
                    in_sync = False
                    print_message(f"behind by {took_s:.0f} s")
                elif took_s < IN_SYNC_S and not in_sync:
                    in_sync = True
                    show_progress("")
                    click.echo("in sync")
            time.sleep(PAUSE_S)

    def _compare(self, batches: Batches) -> tuple[int, set[Key]]:
        """Returns the number of keys, and those that differ."""
        count, differing = 0, set[Key]()
        for db, names in batches:
            differing.update((db, name) for name in self._copier.differing(db, names))
            count += len(names)
            show_progress(f"{count} keys compared")
        return count, differing

    def _finish(self, changes: ChangedKeys) -> None:
        """Copies the last changes, and then whatever the comparison still finds different."""
        for _ in range(COMPARISONS_MAX):
            time.sleep(NOTICE_S)
            self._copy(_in_batches(self._keys_named(changes.take() or set())))
            print_message("comparing Redis with the node")
            count, differing = self._compare(self._copier.all_keys())
            failed = chain.from_iterable(self._copier.copy(*batch) for batch in _in_batches(differing))
            reasons = {(one.db, one.key): one.why for one in failed}
            _, differing = self._compare(_in_batches(differing))
            time.sleep(NOTICE_S)
            if (names := changes.take()) is not None:
                break
        else:
            raise Refused("the node keeps losing track of changes, so the comparison proves nothing")
        for key in self._compare(_in_batches(self._keys_named(names)))[1]:  # an expired key is gone from both
            raise Refused(f"the node is still being written ({UnsupportedKey(*key, 'it changed')}): stop the writers")
        if self._node.libraries() != self._redis.libraries():
            raise Refused("the functions changed during the comparison")
        _raise_if_different([UnsupportedKey(*key, reasons.get(key, "its value differs")) for key in sorted(differing)])
        print_message(f"compared {count} keys: Redis equals the node")


def _raise_if_different(keys: list[UnsupportedKey]) -> None:
    for key in keys[:DIFFERENCES_SHOWN]:
        print_message(str(key))
    if keys:
        reasons = "; ".join(f"{why} ({count})" for why, count in Counter(key.why for key in keys).most_common(10))
        line = f"Redis differs from the node in {len(keys)} keys, and all others are equal: {reasons}"
        raise StartError(ExitCode.DATA, replace_control_characters(line))
