"""Makes the data directory of a mirror's first node, before its first start. Does I/O.

Invariant: the directory is fenced from the moment that it exists, so the node never takes a write or serves a read of
its own. A token that the source refuses leaves nothing behind.
"""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from nodedb_node.config import Config, host_and_port
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.membership import documents, levels
from nodedb_node.membership.mirrors import MirroringState, MirrorPhase, UpstreamCluster
from nodedb_node.membership.rules import Refused
from nodedb_node.mirror import secure, tokens, transitions
from nodedb_node.mirror.fill import check_key_families_match_source, create_mirror_directory
from nodedb_node.mirror.peers import greet_source
from nodedb_node.mirror.stream import records
from nodedb_node.mirror.stream.records import InternalCommandId
from nodedb_node.partition import VSHARDS

NOTE = "mirror-of"  # a file with the id of the token, so that later starts may have the same options


def initialize_mirror(config: Config, address: str, token: str) -> str:
    """Creates a new mirror's data directory, unless it exists. Returns a message to log. Raises StartError."""
    path = Path(os.path.abspath(config.node.data_dir))
    try:
        access, seed = tokens.parse(token), host_and_port(address)
    except (Refused, ValueError) as error:
        raise StartError(ExitCode.USAGE, f"--mirror and --token: {error}") from error
    note = b"%08x" % access.id
    if (path / "node.json").exists():
        if (path / NOTE).exists() and (path / NOTE).read_bytes().strip() == note:
            return "this directory was made as a mirror, and keeps the role that it has now"
        line = f"{path} already holds a node: use an empty --data-dir, or start it without --mirror and run"
        raise StartError(ExitCode.DATA, f"{line} nodedb-node mirror follow with --discard")
    back_secret = secrets.token_bytes(secure.SECRET_BYTES)
    upstream = UpstreamCluster(
        epoch=secrets.token_hex(8), phase=MirrorPhase.FOLLOWING, access=access, back_secret=back_secret
    )
    upstream = replace(upstream, seed=seed)
    try:
        welcome = asyncio.run(greet_source(upstream, ""))
        state = MirroringState(
            secure.new_tls_identity(), upstream=transitions.accept_source_greeting(upstream, welcome, "", levels.OWN)
        )
    except Refused as error:
        raise StartError(ExitCode.UNAVAILABLE, f"no mirror was made: {error}") from error
    check_key_families_match_source(config, "no mirror was made: the source", welcome.families)

    def commands(cluster_id: str) -> Iterator[bytes]:
        yield records.encode(
            InternalCommandId.STATE_SET,
            0,
            b"%d" % documents.MIRRORS,
            b"0",
            documents.encode_with_cluster_id(cluster_id, state),
        )
        for vshard in range(VSHARDS):
            yield records.encode_fence_command(vshard, 1, b"close")
            yield records.encode_fence_command(vshard, 1, b"load")

    create_mirror_directory(config, commands, welcome, {NOTE: note})
    return f"this node is a new mirror of {address}"
