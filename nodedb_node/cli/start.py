"""nodedb-node start: the node in the foreground. Does I/O: notes the time of the start, and the environment."""

import os
import time
from typing import TextIO

import click
from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.cli.load import load_config
from nodedb_node.config import Config, host_and_port
from nodedb_node.config_sources import Sections, unknown_env_variables
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.supervisor.run import run


@click.command("start")
@click.option("--config", "config_file", metavar="FILE", help="TOML configuration file (or set $NODEDB_CONFIG).")
@click.option("--data-dir", metavar="DIR", help="Directory for all of the node's data (default ./nodedb-data).")
@click.option("--bind", metavar="ADDRESS", help="Address to listen on (default 127.0.0.1).")
@click.option("--port", metavar="N", help="Redis port shared by all workers (default 6379).")
@click.option("--worker-port", metavar="N", help="Worker i listens for Redis clients on N + i (default 7000).")
@click.option("--http-port", metavar="N", help="HTTP port for health, metrics and the admin page (default 6480).")
@click.option("--peer-port", metavar="N", help="UDP port of the control process, for other nodes (default 6490).")
@click.option("--peer-worker-port", metavar="N", help="Worker i uses UDP port N + i for other nodes (default 6500).")
@click.option("--peers", metavar="HOW", help='mtls (default), or "insecure", which lets anyone act as a peer.')
@click.option("--workers", metavar="N", help='Number of workers, or "auto" (default: usable cores minus one).')
@click.option("--cores", metavar="LIST", help="Cores that the node may use, such as 2-5,8 (default: all).")
@click.option("--join", metavar="HOST:PORT", help="Join the cluster of this node. At later starts, use it as a seed.")
@click.option("--zone", metavar="NAME", help="Rack or availability zone. A key's replicas go to different zones.")
@click.option("--mirror", metavar="HOST:PORT", help="Become a read-only mirror of the cluster of this node.")
@click.option("--token", metavar="TOKEN", help="From nodedb-node token create, or from nodedb-node mirror token.")
@click.option("--token-file", type=click.File(), metavar="FILE", help="A file with that token; - is standard input.")
@click.option("--log-level", metavar="LEVEL", help="debug, info, warning or error (default info).")
def command(
    config_file: str | None,
    join: str | None,
    mirror: str | None,
    token: str | None,
    token_file: TextIO | None,
    **options: str | None,
) -> int:
    """Start a node in the foreground. SIGTERM or Ctrl-C stops it gracefully; each further signal cuts a wait short."""
    started_us = time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000
    if token_file is not None:
        if token is not None:
            raise click.UsageError("give --token or --token-file, not both")
        token = token_file.readline().strip()
    config = load_config(config_file, settings_from_flags(options))
    log.setup("supervisor", config.log.level, config.log.format)
    for name in unknown_env_variables(os.environ):
        log.warning("ignoring an environment variable that is not a setting", name=name)
    if any(part.startswith("~") for part in config.node.data_dir.split("/")):
        log.warning(
            "the data directory is in a folder literally named ~, not in the home directory: move it there",
            data_dir=config.node.data_dir,
        )
    if mirror is not None:
        if join is not None or token is None:
            raise StartError(
                ExitCode.USAGE, "--mirror needs --token, and no --join: nodedb-node mirror token prints the line"
            )
        from nodedb_node.mirror.replica.founding import initialize_mirror

        log.info(initialize_mirror(config, mirror, token))
    elif join is not None or token is not None:
        config = _join_cluster(config, join or "", token or "")
    if config.peers.secret_file and not _form_cluster(config):
        return ExitCode.OK.value
    return run(config, started_us)


def _form_cluster(config: Config) -> bool:
    """Checks the secret, and finds a cluster for an empty directory. Returns False if it was stopped meanwhile."""
    from nodedb_node.host.secret import derive_key_from_secret_file

    derive_key_from_secret_file(config.peers.secret_file)
    if os.path.exists(os.path.join(config.node.data_dir, "node.json")):
        return True
    from nodedb_node.supervisor.forming import form_cluster

    return form_cluster(config)


def _join_cluster(config: Config, address: str, token: str) -> Config:
    """Joins the cluster at the first start. Later, the address is just another seed, and needs no token."""
    member = os.path.exists(os.path.join(config.node.data_dir, "cluster.json"))
    if not address or not (token or member):
        raise StartError(
            ExitCode.USAGE, "--join and --token must be given together: nodedb-node token create prints both"
        )
    from nodedb_node.host.patience import import_at_low_priority

    if not member:
        log.info(import_at_low_priority("nodedb_node.supervisor.joining").join(config, address, token))
    try:
        host_and_port(address)
    except ValueError as error:
        raise StartError(ExitCode.USAGE, f"--join: {error}") from error
    return replace(config, peers=replace(config.peers, seeds=[*config.peers.seeds, address]))


KEYS = {
    "data_dir": ("node", "data_dir"),
    "bind": ("node", "bind"),
    "zone": ("node", "zone"),
    "port": ("clients", "port"),
    "worker_port": ("clients", "worker_port"),
    "http_port": ("http", "port"),
    "peer_port": ("peers", "port"),
    "peer_worker_port": ("peers", "worker_port"),
    "peers": ("peers", "security"),
    "workers": ("cpu", "workers"),
    "cores": ("cpu", "cores"),
    "log_level": ("log", "level"),
}


def settings_from_flags(options: dict[str, str | None]) -> Sections:
    """Returns the given command-line options as settings, by section and key."""
    given: Sections = {}
    for option, value in options.items():
        if value is not None:
            section, name = KEYS[option]
            given.setdefault(section, {})[name] = value
    return given
