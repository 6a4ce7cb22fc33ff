"""nodedb-node export --follow URL: copies a node to Redis, and each changed key again until SIGINT. Does I/O: signals,
the clock and the terminal.

Invariant: it succeeds only after a comparison of all keys that found them equal, and during which neither side changed.
"""

from __future__ import annotations

import signal
import time
from collections import Counter
from collections.abc import Callable

import click

from nodedb_node.backup.dumpfile import UnsupportedKey
from nodedb_node.cli.format import replace_control_characters
from nodedb_node.cli.import_follow import DIFFERENCES_SHOWN, IN_SYNC_S, on_sigterm, print_message, show_progress
from nodedb_node.client import Connection, Refused
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.follow.changes import ChangedKeys
from nodedb_node.follow.copying import KeyCopier
from nodedb_node.follow.redis_target import ChangeCounters, TargetRedis
from nodedb_node.follow.source import RedisLogin
from nodedb_node.follow.target import TargetNode
from nodedb_node.follow.watch import Batches, Key, NodeWatch, in_batches

PAUSE_S = 0.1
BEHIND_S = 10.0
LARGE_PAUSES = 10  # a large collection is copied again after so many times the duration of its copy
COMPARISONS_MAX = 20
DISTURBED_MAX = 3  # comparisons during which Redis changes; a save looks like a change
AGAIN = "run it again with --discard"


def _connect_to_redis(login: RedisLogin) -> TargetRedis:
    try:
        return TargetRedis(login)
    except (OSError, Refused) as error:
        line = f"no connection to the Redis on {login.host}:{login.port}: {error}"
        raise StartError(ExitCode.UNAVAILABLE, replace_control_characters(line)) from error


class RedisExporter:
    """Keeps a Redis close to a node, and makes them equal at the end."""

    def __init__(self, login: RedisLogin, to_node: Callable[[], Connection]) -> None:
        self._to_node = to_node
        self._node, self._redis = TargetNode(to_node, ""), _connect_to_redis(login)
        self._copier = KeyCopier(self._node, self._redis)
        self._stopping = False
        self._reported = set[str]()  # the reasons for which keys could not be copied
        self._resting_until_s = dict[bytes, float]()  # for large collections
        self._postponed = set[bytes]()  # those of them that have changed since their copy

    def run(self, discard: bool) -> None:
        """Follows the node until SIGINT, and compares. Raises StartError unless both are equal then."""
        signal.signal(signal.SIGINT, signal.default_int_handler)  # background jobs start with SIGINT ignored
        signal.signal(signal.SIGTERM, on_sigterm)
        advice = "nothing was copied"
        try:
            if obstacle := self._find_obstacle(discard):
                raise StartError(ExitCode.DATA, obstacle)
            self._warn_of_limits()
            changes = ChangedKeys(self._to_node)
            advice = f"Redis is incomplete: {AGAIN}"
            if discard:
                self._redis.run_idempotent([[b"FLUSHALL", b"ASYNC"]])
            self._counters = self._redis.change_counters()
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
        if not (self._redis.allows(b"DUMP", b"") and self._redis.allows(b"RESTORE")):
            return "Redis must allow RESTORE for the copy, and DUMP for the comparison"
        if not self._redis.has_functions and self._node.libraries():
            return "the node has functions, so Redis must allow FUNCTION"
        if sources := self._node.unfinished_sources():
            return replace_control_characters(f"the node still follows {sources[0]}: finish that import first")
        if not discard and (self._redis.used_databases() or self._redis.libraries()):
            return "Redis already has keys or functions: --discard deletes them all first"
        return ""

    def _warn_of_limits(self) -> None:
        memory = self._redis.info(b"memory")
        if memory.get("maxmemory") != "0" and (policy := memory.get("maxmemory_policy", "noeviction")) != "noeviction":
            print_message(f"warning: Redis has maxmemory-policy {policy}, and the export fails if it evicts a key")
        if not self._redis.has_functions:
            print_message("Redis does not allow FUNCTION, so only keys are copied and compared")

    def _read_counters(self) -> ChangeCounters:
        """Raises StartError if Redis has evicted keys since the last call."""
        before, self._counters = self._counters, self._redis.change_counters()
        if (count := self._counters.evicted_keys - before.evicted_keys) > 0:
            raise StartError(ExitCode.DATA, f"Redis has evicted {count} keys: raise its maxmemory, and {AGAIN}")
        return self._counters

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
            self._read_counters()
            count += len(names)
            show_progress(f"{count} keys copied")
        self._copier.copy_functions()
        while self._copier.large_copy_s:
            name, took_s = self._copier.large_copy_s.popitem()
            self._resting_until_s[name] = time.monotonic() + LARGE_PAUSES * took_s
        return count

    def _follow_until_interrupted(self, changes: ChangedKeys) -> None:
        in_sync, run_id = False, self._counters.run_id
        while not self._stopping:
            began_s, names = time.monotonic(), changes.take()
            if self._read_counters().run_id != run_id or names is None:
                run_id = self._counters.run_id
                if in_sync:
                    print_message("changes were missed, as after a restart, failover or flush; copying all keys again")
                self._copy(self._copier.all_keys())
                in_sync = False
            else:
                names |= self._postponed
                self._postponed = {name for name in names if self._resting_until_s.get(name, 0) > began_s}
                self._copy(in_batches(self._keys_named(names - self._postponed)))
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
        """Copies the last changes, and compares. If that finds more to copy, it compares all keys again."""
        reasons, disturbed = dict[Key, str](), 0  # why keys still differ after another copy
        for _ in range(COMPARISONS_MAX):
            watch = NodeWatch(self._node, changes)
            names, self._postponed = self._postponed | (watch.earlier_names or set()), set()
            self._copy(in_batches(self._keys_named(names) | self._compare(in_batches(watch.consumed_streams))[1]))
            print_message("comparing Redis with the node")
            before = self._read_counters()
            count, differing = self._compare(self._copier.all_keys())
            if (changed := watch.changed_names()) is None:
                print_message("the node has lost track of its changes, as after a failover")
                continue
            _, written = self._compare(in_batches(self._keys_named(changed)))  # an expired key is gone from both
            has_same_functions = self._node.libraries() == self._redis.libraries()
            if self._read_counters() != before:
                if (disturbed := disturbed + 1) == DISTURBED_MAX:
                    raise Refused("Redis is being written by another client: stop it")
                print_message("Redis was written, saved or restarted during the comparison")
            elif written:
                key = UnsupportedKey(*min(written), "it changed")
                raise Refused(f"the node is still being written ({key}): stop the writers")
            elif not has_same_functions:
                raise Refused("the functions changed during the comparison")
            elif differing <= reasons.keys():
                _raise_if_different([UnsupportedKey(*key, reasons[key]) for key in sorted(differing)])
                print_message(f"compared {count} keys: Redis equals the node")
                return
            reasons = self._copy_again(differing | written)
        raise Refused(f"the node or Redis changed during each of {COMPARISONS_MAX} comparisons")

    def _copy_again(self, keys: set[Key]) -> dict[Key, str]:
        """Returns the keys that still differ, each with the reason."""
        failed = {(one.db, one.key): one.why for batch in in_batches(keys) for one in self._copier.copy(*batch)}
        return {key: failed.get(key, "its value differs") for key in self._compare(in_batches(keys))[1]}


def _raise_if_different(keys: list[UnsupportedKey]) -> None:
    for key in keys[:DIFFERENCES_SHOWN]:
        print_message(str(key))
    if keys:
        reasons = "; ".join(f"{why} ({count})" for why, count in Counter(key.why for key in keys).most_common(10))
        line = f"Redis differs from the node in {len(keys)} keys, and all others are equal: {reasons}"
        raise StartError(ExitCode.DATA, replace_control_characters(line))
