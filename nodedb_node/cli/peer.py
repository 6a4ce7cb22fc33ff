"""nodedb-node peer: tests the connection to another node. Does I/O: event loop, clock, data directory.

Invariant: the test uses the lanes' own code (transport/ping.py). It does not disturb a node that runs on the directory.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Iterator

import click
import uvloop

from nodedb_node.cli.format import format_duration, replace_control_characters
from nodedb_node.cli.load import load_config
from nodedb_node.cli.start import settings_from_flags
from nodedb_node.clocks.system import wall_s
from nodedb_node.config import ANYWHERE, Config
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.datadir import read_node_identity
from nodedb_node.ids import ClusterId, NodeId, Process, process_name
from nodedb_node.rpc.frame import FRAME_BYTES_MAX, MESSAGE_BYTES_MAX, Kind
from nodedb_node.rpc.hello import ALPN, VERSION_MAX, VERSION_MIN, CloseReason
from nodedb_node.rpc.messages import BODIES, Type
from nodedb_node.transport.credentials.files import CredentialFiles
from nodedb_node.transport.credentials.live import InsecureCredentials, LiveCredentials
from nodedb_node.transport.credentials.reasons import RefusalReason
from nodedb_node.transport.interface import Address
from nodedb_node.transport.ping import Pinger, PingReport, Refused
from nodedb_node.transport.quic import Credentials
from nodedb_node.transport.rdma.devices import Devices


@click.group("peer")
def command() -> None:
    """Test and describe connections to other nodes."""


@command.command("protocol", short_help="Print this build's protocol versions and messages.")
def print_peer_protocol() -> int:
    """Print this build's protocol versions, traffic classes and message types."""
    for line in format_peer_protocol():
        click.echo(line)
    return ExitCode.OK.value


def format_peer_protocol() -> Iterator[str]:
    yield f"protocol {ALPN}, versions {VERSION_MIN}..{VERSION_MAX}"
    for kind in Kind:
        yield f"class {kind.name.lower()}: frames up to {FRAME_BYTES_MAX[kind]} B, messages {MESSAGE_BYTES_MAX[kind]} B"
    for number in Type:
        body = BODIES.get(number)
        yield f"type {number.value} {number.name.lower()}" + (f": {', '.join(body.__struct_fields__)}" if body else "")


def parse_address(text: str) -> Address:
    """Parses HOST:PORT or [V6]:PORT."""
    host, _, port = text.rpartition(":")
    if not host or not port.isdecimal() or not 0 < int(port) < 65536:
        raise click.UsageError(f"{text}: expected HOST:PORT")
    return Address(host.removeprefix("[").removesuffix("]"), int(port))


@command.command("ping", short_help="Connect to a peer and report on it.")
@click.argument("address", metavar="HOST:PORT")
@click.option("--config", "config_file", metavar="FILE", help="TOML configuration file (or set $NODEDB_CONFIG).")
@click.option("--data-dir", metavar="DIR", help="Data directory whose credentials to use (default ./nodedb-data).")
@click.option("--peers", metavar="HOW", help='mtls (default), or "insecure" for no authentication.')
@click.option("--count", default=200, show_default=True, type=click.IntRange(1, 100_000), help="Round trips.")
@click.option(
    "--mib",
    default=64,
    show_default=True,
    type=click.IntRange(0, 1024),
    help="MiB to send as snapshots are sent; 0 skips that.",
)
@click.option("--timeout", default=5.0, show_default=True, help="Seconds to wait for the connection.")
@click.option("--rdma", is_flag=True, help="Also measure RDMA, or say why it cannot be used.")
def ping(
    address: str,
    config_file: str | None,
    data_dir: str | None,
    peers: str | None,
    count: int,
    mib: int,
    timeout: float,
    rdma: bool,
) -> int:
    """Connect to a peer with this node's credentials and report its identity, version and speed. Exits with 69 if
    refused, or if --rdma is given and RDMA does not work."""
    config = load_config(config_file, settings_from_flags({"data_dir": data_dir, "peers": peers}))
    path = os.path.abspath(config.node.data_dir)
    ids = read_node_identity(path)
    cluster_id, node_id = ClusterId(ids.cluster_id), NodeId(ids.node_id)
    credentials = load_node_credentials(path, config.peers.security == "insecure", cluster_id, node_id)

    async def run() -> PingReport:
        target = resolve_address(parse_address(address))
        pinger = Pinger(credentials, cluster_id, node_id, target)
        return await pinger.run(count, mib << 20, timeout, _rdma_devices(config, target).open if rdma else None)

    try:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            report = runner.run(run())
    except Refused as error:
        raise StartError(
            ExitCode.UNAVAILABLE, f"{address}: no session: {explain_connection_failure(str(error))}"
        ) from error
    for line in format_ping_report(report):
        click.echo(line)
    if report.rdma_failure:
        raise StartError(
            ExitCode.UNAVAILABLE, f"no RDMA to {address}: {replace_control_characters(report.rdma_failure)}"
        )
    return ExitCode.OK.value


def _rdma_devices(config: Config, target: Address) -> Devices:
    """Returns the RDMA devices for the configured address or, without one, for the local address that reaches the
    peer."""
    if config.peers_bind not in (*ANYWHERE, Config().peers_bind):
        return Devices.of(config)
    with socket.socket(socket.AF_INET6 if ":" in target.host else socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((target.host, target.port))
        except OSError as error:
            raise StartError(ExitCode.UNAVAILABLE, f"{target.host}: {error.strerror}") from error
        return Devices(config.rdma, probe.getsockname()[0])


def explain_connection_failure(failure: str) -> str:
    """Explains a connection failure: which side refused, and what to check."""
    word = failure.partition(":")[0].upper()
    if word in CloseReason.__members__:
        return f"it refused this node, {failure}; compare nodedb-node cert show on both"
    if word.replace("-", "_") in RefusalReason.__members__:
        return f"this node does not accept it, {failure}; is it in this cluster? compare nodedb-node cert show on both"
    return failure


def load_node_credentials(path: str, insecure: bool, cluster_id: ClusterId, node_id: NodeId) -> Credentials:
    """Returns the credentials of the directory's node."""
    if insecure:
        return InsecureCredentials(cluster_id, node_id, wall_s())
    live = LiveCredentials(CredentialFiles(path), wall_s)
    if not live.reload():
        line = f"{path} has no certificate yet: start the node, or run nodedb-node cert init"
        raise StartError(ExitCode.NO_INPUT, line)
    return live


def resolve_address(address: Address) -> Address:
    """Resolves the host to a numeric address, to match the source of incoming datagrams."""
    try:
        found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_DGRAM)
    except OSError as error:
        raise StartError(ExitCode.UNAVAILABLE, f"{address.host}: {error.strerror}") from error
    return Address(str(found[0][4][0]), address.port)


def format_ping_report(report: PingReport) -> Iterator[str]:
    yield f"node {report.peer}, {process_name(Process(report.lane))}, start {report.generation}"
    if report.identity is None:
        yield "certificate NOT checked: insecure mode"
    else:
        ends = format_duration(max(0, report.identity.until_s - wall_s()))
        yield f"certificate {report.identity.name}, expires in {ends}"
    yield f"protocol version {report.version}, software {report.software or '-'}"
    yield f"connected in {report.connect_us / 1000:.1f} ms, datagrams up to {report.datagram_bytes} B"
    p50, p99 = report.quantile(0.5), report.quantile(0.99)
    yield f"round trip of 100 B: p50 {p50:.0f} µs, p99 {p99:.0f} µs, of {len(report.round_trips_us)}"
    if report.bulk_bytes_per_s is not None:
        yield f"bulk {report.bulk_bytes_per_s / 1e6:.0f} MB/s"
    if report.rdma_bytes_per_s is not None:
        yield f"rdma {report.rdma_bytes_per_s / 1e6:.0f} MB/s"
