"""nodedb-node status: asks a running node for its status document and shows it. Does I/O: one HTTP request.

Invariant: only the HTTP port is needed, so this works on a node that serves no clients. A missing or invalid reply
gives one line and exit code 69. All output comes from the status document, which --json prints as received.
"""

from __future__ import annotations

import datetime
import os
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator
from typing import NoReturn

import click
import msgspec

from nodedb_node.admin.facts import PeerFacts
from nodedb_node.admin.status import (
    NodeStatus,
    PeerEndpointStatus,
    ProcessStatus,
    RaftGroupStatus,
    SearchIndexStatus,
    SqlTableStatus,
    StatusDocument,
    WorkerStatus,
)
from nodedb_node.cli.format import (
    format_bytes,
    format_duration,
    format_latency_bound,
    format_rate,
    format_table,
    replace_control_characters,
)
from nodedb_node.cli.http import configured_address, http_get, parse_address, read_admin_token, running_node_address
from nodedb_node.cli.load import load_config
from nodedb_node.cli.start import settings_from_flags
from nodedb_node.clocks.hlc import SKEW_MS_MAX
from nodedb_node.errors import UNREADABLE, ExitCode, StartError
from nodedb_node.host.pinplan import format_core_list
from nodedb_node.mirror.texts import format_archive_status, mirror_lines
from nodedb_node.transport.lane import LaneStatus

WATCH_SECONDS = 2


@click.command("status")
@click.option(
    "--config", "config_file", metavar="FILE", help="The node's TOML configuration file (or set $NODEDB_CONFIG)."
)
@click.option("--data-dir", metavar="DIR", help="Use the node that runs on this directory.")
@click.option("--http", "address", metavar="HOST:PORT", help="The node's HTTP address (default 127.0.0.1:6480).")
@click.option("--token-file", metavar="FILE", help="Admin token, for a remote node (default: the local node's).")
@click.option("--ca", metavar="FILE", help="Use HTTPS and trust this CA or self-signed certificate.")
@click.option("--groups", is_flag=True, help="List each Raft group.")
@click.option("--json", "as_json", is_flag=True, help="Print the whole status document.")
@click.option("--watch", is_flag=True, help="Repeat every two seconds; with --json, one document per line.")
def command(
    config_file: str | None,
    data_dir: str | None,
    address: str | None,
    token_file: str | None,
    ca: str | None,
    groups: bool,
    as_json: bool,
    watch: bool,
) -> int:
    """Show what a running node is doing. Exits with 69 if no node answers."""
    config = load_config(config_file, settings_from_flags({"data_dir": data_dir}))

    def fetch_lines() -> list[str]:
        """Fetches the status. It looks up the port and token each time, since a restart may change them."""
        host, port = (
            parse_address(address)
            if address
            else running_node_address(config, asked=data_dir is not None) or configured_address(config)
        )
        trusted = ca or (config.http.tls_cert if not address else "")
        raw = http_get(host, port, read_admin_token(config, token_file), trusted)
        return [raw.decode()] if as_json else format_status(raw, f"{host}:{port}", groups)

    found = fetch_lines()
    if watch:
        watch_status(fetch_lines, found, screen=sys.stdout.isatty() and not as_json)
    for line in found:
        click.echo(line)
    return ExitCode.OK.value


def format_status(raw: bytes, who: str, groups: bool) -> list[str]:
    """Decodes and formats a status document. Raises StartError if it is invalid."""
    try:
        document = msgspec.json.decode(raw, type=StatusDocument)
    except UNREADABLE as error:
        line = f"{who} answers, but not with a status this version knows ({error}); try --json"
        raise StartError(ExitCode.UNAVAILABLE, line) from error
    return [
        replace_control_characters(line)
        for line in (*status_lines(document), *(format_group_table(document) if groups else ()))
    ]


def watch_status(
    look: Callable[[], list[str]], found: list[str], screen: bool, pause_s: float = WATCH_SECONDS
) -> NoReturn:
    """Prints the status after each pause until Ctrl-C, also while the node is down. On a terminal, each output
    replaces the previous one and is cut to the window's size."""
    # KeyboardInterrupt is lost where an exception cannot be raised, as in a destructor. All output is flushed.
    signal.signal(signal.SIGINT, lambda *_: os._exit(130))
    while True:
        if screen:
            width, height = shutil.get_terminal_size()
            click.echo(
                "\x1b[H" + "".join(f"{line[:width]}\x1b[K\n" for line in found[: height - 1]) + "\x1b[J", nl=False
            )
        elif found:
            click.echo("\n".join(found))
        time.sleep(pause_s)
        try:
            found = look()
        except StartError as error:
            line = f"{time.strftime('%H:%M:%S')} {error}"
            found = [line] if screen else []
            if not screen:
                click.echo(line, err=True)


def status_lines(document: StatusDocument) -> Iterator[str]:
    """Formats the status document for the terminal."""
    state = "ready" if document.ready else "NOT READY"
    uptime = format_duration(document.uptime_seconds)
    yield f"nodedb-node {document.version}  {state}, up {uptime}, start {document.generation}, node {document.node_id}"
    yield (
        f"clients {document.clients_host}:{document.clients_port}  http {document.http_host}:{document.http_port}  "
        f"{document.groups} groups, {document.vshards} vShards"
    )
    free, size = format_bytes(document.disk_free_bytes), format_bytes(document.disk_size_bytes)
    yield f"data {document.data_dir}  {free} free of {size}, writes stop at {format_bytes(document.disk_floor_bytes)}"
    yield describe_peer_security(document.peers)
    yield from (f"not ready: {reason}" for reason in document.reasons)
    yield from document.damage
    yield f"limited by: {document.limited_by.name}" + (
        f" ({document.limited_by.detail})" if document.limited_by.name != "none" else ""
    )
    yield from (f"fallback: {text}" for text in document.fallbacks)
    if document.archive.state != "off":
        yield format_archive_status(document.archive)
    if document.mirror.state is not None:
        yield from mirror_lines(document.mirror)
    if document.subsystems:
        ailing = [f"{one.name} {one.state} ({one.detail})" for one in document.subsystems if one.state != "ok"]
        yield f"subsystems: {'; '.join(ailing) or 'all ok'}"
    yield ""
    yield from format_table(PROCESS_COLUMNS, (process_table_row(process) for process in document.processes))
    yield ""
    yield from format_table(WORKER_COLUMNS, (worker_table_row(worker) for worker in document.workers))
    if document.indexes:
        yield ""
        yield from format_table(INDEX_COLUMNS, map(index_table_row, document.indexes))
    if document.tables:
        yield ""
        yield from format_table(TABLE_COLUMNS, map(index_table_row, document.tables))
    if document.graphs:
        yield ""
        yield from format_table(
            GRAPH_COLUMNS, ((one.name, f"{one.nodes:,}", f"{one.edges:,}") for one in document.graphs)
        )
    if arrays := document.arrays:
        yield ""
        yield (
            f"arrays: {arrays.running} processes, {arrays.tiles_read} tiles read, {arrays.tiles_written} written, "
            f"{format_bytes(arrays.pruned_bytes)} pruned, {arrays.prune_errors} errors in pruning"
        )
    if document.lanes:
        yield ""
        yield from format_table(LANE_COLUMNS, (peer_endpoint_table_row(lane) for lane in document.lanes))
        peers = [(lane.process, peer) for lane in document.lanes for peer in lane.peers]
        if peers:
            yield from format_table(PEER_COLUMNS, (peer_table_row(process, peer) for process, peer in peers))

    if document.nodes:
        yield ""
        yield from format_cluster_section(document)
    led = sum(group.role == "leader" for group in document.replicas)
    term = max((group.term for group in document.replicas), default=0)
    yield ""
    yield f"{len(document.replicas)} groups here, {led} led, newest term {term}"
    yield from (f"group {group.group}: {group.reason}" for group in document.replicas if group.reason)
    if document.interval_seconds is not None:
        covered = f"the last {document.interval_seconds:.0f} s"
        yield f"rates and cmd p99 over {covered}; other quantiles since the process started"


def describe_peer_security(facts: PeerFacts) -> str:
    """Describes how peers are authenticated."""
    if facts.insecure:
        return "peers INSECURE: not authenticated, so anyone can act as a node"
    if not facts.certificate_not_after_s:
        return "peers mtls, no certificate yet"
    ends = datetime.datetime.fromtimestamp(facts.certificate_not_after_s, datetime.UTC)
    return f"peers mtls, certificate expires {ends:%Y-%m-%d}, trust generation {facts.trust_generation}"


def format_group_table(document: StatusDocument) -> Iterator[str]:
    """Formats the table of groups."""
    yield ""
    yield from format_table(GROUP_COLUMNS, (group_table_row(group) for group in document.replicas))


GROUP_COLUMNS = ("group", "worker", "role", "term", "leader", "commit", "applied", "last", "cmd/s", "entries/s", "")


def group_table_row(group: RaftGroupStatus) -> tuple[str, ...]:
    numbers = (group.term, group.leader, group.commit, group.applied, group.last)
    rates = (format_rate(group.commands_per_second), format_rate(group.entries_per_second))
    return (str(group.group), str(group.worker), group.role, *map(str, numbers), *rates, group.reason)


PROCESS_COLUMNS = ("process", "state", "pid", "restarts", "cores", "cpu s", "rss", "pss", "last turn")
WORKER_COLUMNS = (
    *("worker", "port", "groups", "clients", "cmd/s", "cmd p99", "per batch", "rows", "in memory", "memory", "dirty"),
    *("wal", "segments", "sync p50", "p99", "stall p99", "checkpoints", "ring full"),
)


NODE_COLUMNS = (
    *("node", "state", "clients", "workers reached", "groups led", "entries behind"),
    *("cmd/s", "disk free", "version", "id", "liveness", "round trip", "loss"),
)


def node_table_row(node: NodeStatus, workers: int) -> tuple[str, ...]:
    told = node.report
    return (
        f"{node.number} (this)" if node.here else str(node.number),
        "NO ANSWER" if told is None else "ready" if told.ready else "NOT READY",
        node.clients,
        f"{node.reached} of {workers}" if node.reached else "NONE",
        str(node.led),
        "-" if node.behind is None else str(node.behind),
        "-" if told is None or told.commands_per_second is None else f"{told.commands_per_second:.0f}",
        format_bytes(told.disk_free_bytes if told else None),
        told.version if told else "-",
        node.node_id[:12],
        f"{node.liveness} for {format_duration(node.liveness_seconds or 0)}" if node.liveness else "-",
        "-" if node.round_trip_us is None else f"{node.round_trip_us / 1000:.1f} ms",
        "-" if node.packet_loss is None else f"{node.packet_loss:.1%}",
    )


def format_cluster_section(document: StatusDocument) -> Iterator[str]:
    """Formats the table of nodes, the remaining fault tolerance, and why any node is not ready."""
    rows = ((*node_table_row(node, node.workers or len(document.workers)), node.zone) for node in document.nodes)
    yield from format_table((*NODE_COLUMNS, "zone" if any(node.zone for node in document.nodes) else ""), rows)
    for node in document.nodes:
        if node.indirect:
            yield f"node {node.number} is alive, but this node cannot reach it: check the network between the two"
        elif node.liveness == "dead":
            yield f"node {node.number} is down: neither this node nor those that it reaches get a reply from it"
    match document.nodes_to_lose:
        case None:
            yield "some groups have no leader that is reachable"
        case 0:
            yield "NO node may fail now, or some keys cannot be written"
        case number:
            yield f"any {number} of {len(document.nodes)} nodes may fail"
    if document.upgrade:
        yield document.upgrade
    for node in document.nodes:
        ahead_ms = node.report.clock_ahead_ms if node.report is not None else 0
        if abs(ahead_ms) > SKEW_MS_MAX:
            off_s, side = abs(ahead_ms) / 1000, "ahead of" if ahead_ms > 0 else "behind"
            off = f"{off_s:.1f} s" if off_s < 60 else format_duration(off_s)
            yield f"node {node.number}'s clock is {off} {side} the other nodes': set it"
    for node in document.nodes:
        if node.report is not None and node.report.reason and not node.here:
            yield f"node {node.number} is not ready: {node.report.reason}"


LANE_COLUMNS = ("lane", "address", "carried by", "peers checked", "sessions", "datagrams up to", "in", "out", "refused")
PEER_COLUMNS = ("peer of", "node", "its lane", "address", "state", "generation", "version", "queued", "why")


def peer_endpoint_table_row(lane: PeerEndpointStatus) -> tuple[str, ...]:
    return (
        lane.process,
        f"{lane.host}:{lane.port}",
        lane.carrier,
        "NO" if lane.insecure else "yes",
        str(lane.sessions),
        format_bytes(lane.datagram_bytes or None),
        format_bytes(lane.bytes_in),
        format_bytes(lane.bytes_out),
        str(lane.refused_peers),
    )


def peer_table_row(process: str, peer: LaneStatus) -> tuple[str, ...]:
    return (
        process,
        peer.peer[:12],
        str(peer.lane),
        peer.address or "-",
        "up" if peer.up else "down",
        str(peer.generation),
        str(peer.version),
        format_bytes(peer.queued_bytes),
        "-" if peer.up else peer.last_failure or "-",
    )


def process_table_row(process: ProcessStatus) -> tuple[str, ...]:
    return (
        process.name,
        process.state,
        str(process.pid or "-"),
        str(process.restarts),
        format_core_list(process.cores) if process.cores else "-",
        "-" if process.cpu_seconds is None else f"{process.cpu_seconds:.1f}",
        format_bytes(process.resident_bytes),
        format_bytes(process.pss_bytes),
        "-" if process.heartbeat_age_ms is None else f"{process.heartbeat_age_ms} ms ago",
    )


def worker_table_row(worker: WorkerStatus) -> tuple[str, ...]:
    return (
        str(worker.worker),
        str(worker.port or "-"),
        str(worker.groups),
        str(worker.connections),
        format_rate(worker.commands_per_second),
        format_latency_bound(worker.recent.command_us_p99 if worker.recent else 0),
        "-" if worker.batch_commands_mean is None else f"{worker.batch_commands_mean:.1f}",
        str(worker.rows),
        str(worker.resident_rows),
        format_bytes(worker.memory_bytes),
        format_bytes(worker.dirty_bytes),
        worker.wal_backend,
        f"{worker.wal_segments} ({format_bytes(worker.wal_bytes)})",
        format_latency_bound(worker.wal_sync_us_p50),
        format_latency_bound(worker.wal_sync_us_p99),
        format_latency_bound(worker.loop_stall_us_p99),
        str(worker.checkpoints),
        str(worker.ring_full),
    )


INDEX_COLUMNS = ("search index", "state", "documents", "refused", "memory", "scanned", "")


GRAPH_COLUMNS = ("graph", "nodes", "relationships")
TABLE_COLUMNS = ("sql table", "state", "rows", "refused", "memory", "scanned", "")


def index_table_row(index: SearchIndexStatus | SqlTableStatus) -> tuple[str, ...]:
    held = index.documents if isinstance(index, SearchIndexStatus) else index.rows
    figures = (str(held), str(index.refused), format_bytes(index.bytes), f"{index.scanned_percent:.0f} %")
    return (index.name, index.state, *figures, index.reason)
