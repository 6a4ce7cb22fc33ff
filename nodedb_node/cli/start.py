"""nodedb-node start: the node in the foreground. World file: notes the time of the start, and the environment."""

import os
import time

import click
from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.cli.load import load_config
from nodedb_node.config import Config, Sections, host_and_port, strangers
from nodedb_node.errors import Exit, StartError
from nodedb_node.supervisor.run import run


@click.command("start")
@click.option("--config", "config_file", metavar="FILE", help="TOML file; also $NODEDB_CONFIG")
@click.option("--data-dir", metavar="DIR", help="where everything is kept (default ./nodedb-data)")
@click.option("--bind", metavar="ADDRESS", help="address to listen on (default 127.0.0.1)")
@click.option("--port", metavar="N", help="Redis protocol, shared by all workers (default 6379)")
@click.option("--worker-port", metavar="N", help="Redis protocol, worker i on N + i (default 7000)")
@click.option("--http-port", metavar="N", help="health and metrics (default 6480)")
@click.option("--peer-port", metavar="N", help="other nodes, UDP, control process (default 6490)")
@click.option("--peer-worker-port", metavar="N", help="other nodes, UDP, worker i on N + i (default 6500)")
@click.option("--peers", metavar="HOW", help='mtls (default), or "insecure": nobody is checked, anybody can be a peer')
@click.option("--workers", metavar="N", help='worker processes, or "auto" (default: allowed cores - 1)')
@click.option("--cores", metavar="LIST", help="the only cores the node uses, such as 2-5,8 (default: all it may)")
@click.option(
    "--join", metavar="HOST:PORT", help="become a member of this node's cluster; later, look there for the others"
)
@click.option("--zone", metavar="NAME", help="the rack or availability zone; copies of a key go to different zones")
@click.option("--token", metavar="TOKEN", help="what allows it: nodedb-node token create, on a member")
@click.option("--log-level", metavar="LEVEL", help="debug, info, warning or error (default info)")
def command(config_file: str | None, join: str | None, token: str | None, **options: str | None) -> int:
    """Start a node in the foreground. SIGTERM or Ctrl-C drains and stops it; a second one stops it at once."""
    started_us = time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000
    config = load_config(config_file, flags(options))
    log.setup("supervisor", config.log.level, config.log.format)
    for name in strangers(os.environ):
        log.warning("a variable with the node's prefix is no setting and is passed over", name=name)
    if any(part.startswith("~") for part in config.node.data_dir.split("/")):
        log.warning(
            "the data directory is in a folder named ~, not at home: move it there", data_dir=config.node.data_dir
        )
    if join is not None or token is not None:
        config = _join(config, join or "", token or "")
    return run(config, started_us)


def _join(config: Config, address: str, token: str) -> Config:
    """Once in a node's life. In later ones the address is one more where others can be found, and needs no token."""
    member = os.path.exists(os.path.join(config.node.data_dir, "cluster.json"))
    if not address or not (token or member):
        raise StartError(Exit.USAGE, "--join and --token go together: nodedb-node token create prints both")
    from nodedb_node.host.patience import imported

    if not member:
        log.info(imported("nodedb_node.membership.joining").join(config, address, token))
    try:
        host_and_port(address)
    except ValueError as error:
        raise StartError(Exit.USAGE, f"--join: {error}") from error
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


def flags(options: dict[str, str | None]) -> Sections:
    """Options that were given, by section and key."""
    given: Sections = {}
    for option, value in options.items():
        if value is not None:
            section, name = KEYS[option]
            given.setdefault(section, {})[name] = value
    return given
