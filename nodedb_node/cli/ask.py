"""Sends operators' requests to a running node's HTTP port, with its admin token. Does I/O: one HTTP request."""

from __future__ import annotations

import click
import msgspec
from msgspec import Struct

from nodedb_node.admin.status import StatusDocument
from nodedb_node.cli.http import (
    configured_address,
    http_get,
    http_post,
    parse_address,
    read_admin_token,
    running_node_address,
)
from nodedb_node.cli.load import load_config
from nodedb_node.cli.start import settings_from_flags
from nodedb_node.config import Config
from nodedb_node.errors import UNREADABLE, ExitCode, StartError
from nodedb_node.placement.overview import Overview
from nodedb_node.rpc.orders import AnyOrder

node_options = (
    click.option(
        "--config", "config_file", metavar="FILE", help="The node's TOML configuration file (or set $NODEDB_CONFIG)."
    ),
    click.option("--data-dir", metavar="DIR", help="Use the node that runs on this directory."),
    click.option("--http", "address", metavar="HOST:PORT", help="HTTP address of any node of the cluster."),
    click.option(
        "--token-file", metavar="FILE", help="The node's admin token (default: the one in the data directory)."
    ),
    click.option("--ca", metavar="FILE", help="Use HTTPS and trust this CA or self-signed certificate."),
)


class AdminClient(Struct, frozen=True):
    """An HTTP client for the node that the command-line options select."""

    config_file: str | None = None
    data_dir: str | None = None
    address: str | None = None
    token_file: str | None = None
    ca: str | None = None

    def fetch_status(self) -> StatusDocument:
        """Fetches the node's status document. Raises StartError if that fails."""
        return self._get_json("/status", StatusDocument)

    def fetch_overview(self) -> Overview:
        """Fetches the groups and their moves, as all nodes report them now."""
        return self._get_json("/placement", Overview)

    def _get_json[T: Struct](self, path: str, kind: type[T]) -> T:
        config = load_config(self.config_file, settings_from_flags({"data_dir": self.data_dir}))
        host, port = self._http_address(config)
        raw = http_get(host, port, read_admin_token(config, self.token_file), self._ca_file(config), path)
        try:
            return msgspec.json.decode(raw, type=kind)
        except UNREADABLE as error:
            line = f"{host}:{port} answers, but not with a status this version knows ({error})"
            raise StartError(ExitCode.UNAVAILABLE, line) from error

    def _http_address(self, config: Config) -> tuple[str, int]:
        found = running_node_address(config, asked=self.data_dir is not None) if not self.address else None
        return parse_address(self.address) if self.address else found or configured_address(config)

    def _ca_file(self, config: Config) -> str:
        return self.ca or (config.http.tls_cert if not self.address else "")

    def send_request[T: Struct](self, order: AnyOrder, answer: type[T]) -> T:
        """Sends a request and returns its decoded reply. Raises StartError if the node refuses it."""
        config = load_config(self.config_file, settings_from_flags({"data_dir": self.data_dir}))
        host, port = self._http_address(config)
        token = read_admin_token(config, self.token_file)
        if not token:
            line = "this change needs the node's admin token: pass --data-dir or --token-file"
            raise StartError(ExitCode.USAGE, line)
        body = http_post(host, port, token, self._ca_file(config), "/cluster", msgspec.json.encode(order))
        return msgspec.json.decode(body, type=answer)


def with_node_options(function: click.decorators.FC) -> click.decorators.FC:
    """Adds the options that select a node to a subcommand."""
    for option in reversed(node_options):
        function = option(function)
    return function
