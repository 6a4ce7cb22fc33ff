"""Makes a new data directory whose rows are the result of some internal commands. Does I/O.

Invariant: the directory holds a node only when all commands are applied and synced. A failure leaves nothing behind.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import Protocol

import msgspec
from msgspec.structs import replace

from nodedb_node.backup.newdir import new_data_dir
from nodedb_node.config import Config
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.families import FIXED, Table, families_from_settings
from nodedb_node.host.datadir import DataDir, open_data_dir, replace_file
from nodedb_node.metadata.catalog import Catalog
from nodedb_node.mirror.stream.records import LENGTH
from nodedb_node.supervisor.run import planned_worker_count, run_offline_module

Commands = Callable[[str], Iterable[bytes]]  # returns the encoded commands, given the new cluster's id


class OriginCluster(Protocol):
    """The cluster that the commands come from."""

    @property
    def folders(self) -> tuple[str, ...]:
        """The folders in object storage that hold the time series samples to which the rows refer."""

    @property
    def families(self) -> Table:
        """The key families that determined each command's vShard."""


def check_key_families_match_source(config: Config, source: str, table: Table) -> None:
    """A copy keeps its source's key families. Raises StartError if the settings ask for others."""
    if conflict := families_from_settings(config).conflict(table):
        raise StartError(ExitCode.CONFIG, f"{source} {conflict}; {FIXED}")


def create_restored_directory(
    config: Config, commands: Commands, users: Callable[[], Mapping[bytes, bytes]], origin: OriginCluster
) -> None:
    """Creates the data directory of a restored archive. users() is called after the last command is applied."""
    with new_data_dir(config.node.data_dir) as partial:
        _populate_directory(config, partial, commands, origin)
        if found := users():
            with Catalog.open(Path(partial) / "catalog") as catalog:
                catalog.put_users(sorted(found.items()), [], 1)


def create_mirror_directory(
    config: Config, commands: Commands, origin: OriginCluster, files: Mapping[str, bytes]
) -> None:
    """Makes the directory of a new mirror, with these files in it."""
    with new_data_dir(config.node.data_dir, ExitCode.DATA) as partial:
        _populate_directory(config, partial, commands, origin)
        for name, content in files.items():
            replace_file(partial, name, content)


def _populate_directory(config: Config, path: str, commands: Commands, origin: OriginCluster) -> None:
    with closing(open_data_dir(path, planned_worker_count(config), origin.families)) as data:
        _pipe_commands_to_fill_worker(config, data, commands(data.node.cluster_id))
        node = replace(data.node, folders=(*origin.folders, data.node.cluster_id[:16]))
        replace_file(path, "node.json", msgspec.json.encode(node))


def _pipe_commands_to_fill_worker(config: Config, data: DataDir, commands: Iterable[bytes]) -> None:
    """Pipes the commands to workers/fill.py, each prefixed by its length. A length of 0 marks the end."""
    readable, writable = os.pipe()

    def child() -> int:
        try:
            return run_offline_module("fill", config, data, commands_fd=readable)
        finally:
            os.close(readable)

    with ThreadPoolExecutor(1) as pool:
        ended = pool.submit(child)
        with suppress(BrokenPipeError), open(writable, "wb") as pipe:  # the exit code reports a failure
            for command in commands:
                pipe.write(LENGTH.pack(len(command)))
                pipe.write(command)
            pipe.write(LENGTH.pack(0))
    if ended.result():
        raise StartError(ExitCode.IO, f"the rows could not be written to {data.path}: see the log above")
