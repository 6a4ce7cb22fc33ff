"""Connects a subcommand to a node's Redis port. Does I/O: the connection, the password file and the certificates."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, fields
from functools import wraps
from typing import Any

import click

from nodedb_node.cli.http import ANY_ADDRESS, parse_address
from nodedb_node.cli.load import load_config
from nodedb_node.client import Connection, Refused, tls_context
from nodedb_node.errors import ExitCode, StartError

Verb = Callable[..., int]

CONFIG_HELP = "The node's TOML configuration file (or set $NODEDB_CONFIG)."
NOT_STANDALONE = (
    "note: [clients] standalone is off, so programs that ask take the node for a Redis Cluster, and may not find the "
    "data of a single Redis; set it on every node"
)


@dataclass(frozen=True, slots=True)
class LoginOptions:
    """The options that name a node and log in to it."""

    address: str | None
    config_file: str | None
    data_dir: str | None
    user: str
    password_file: str | None
    tls: bool
    ca: str | None
    cert: str | None
    cert_key: str | None


def with_login_options(option: str, user_help: str) -> Callable[[Verb], Verb]:
    """Adds the LoginOptions options to a subcommand, and passes it a connect function, `to_node`. `option` is the name
    of the address option."""
    options = [
        click.option(option, "address", metavar="HOST:PORT", help="The node's Redis address (default: as configured)."),
        click.option("--config", "config_file", metavar="FILE", help=CONFIG_HELP),
        click.option("--data-dir", metavar="DIR", help="The data directory of a running node, instead of its address."),
        click.option("--user", default="default", show_default=True, help=user_help),
        click.option("--password-file", metavar="FILE", help="File whose first line is that user's password."),
        click.option("--tls", is_flag=True, help="Connect to the node with TLS; --ca and --cert imply it."),
        click.option("--ca", metavar="FILE", help="The CA of the node's certificate (default: the system's)."),
        click.option("--cert", metavar="FILE", help="A client certificate, if the node asks for one."),
        click.option("--cert-key", metavar="FILE", help="Its private key, unless that is in the same file."),
    ]

    def decorate(verb: Verb) -> Verb:
        @wraps(verb)
        def with_node(**given: Any) -> int:
            login = LoginOptions(*(given.pop(field.name) for field in fields(LoginOptions)))
            if login.cert_key and not login.cert:
                raise click.UsageError("--cert-key needs --cert")
            if login.address and login.data_dir:
                raise click.UsageError(f"{option} and --data-dir both name the node: give one of the two")
            return verb(to_node=lambda: connect(login, option), **given)

        decorated: Verb = with_node
        for add in reversed(options):
            decorated = add(decorated)
        return decorated

    return decorate


def connect(login: LoginOptions, option: str) -> Connection:
    """Connects and logs in to the node. What the options leave open comes from the configuration."""
    clients = load_config(login.config_file, {}).clients
    tls, own_cert = bool(login.tls or login.ca or login.cert), ""
    if login.address:
        host, port = parse_address(login.address, option)
    else:
        tls = tls or clients.tls == "only"
        host, port = clients.bind or "127.0.0.1", clients.port
        if login.data_dir:
            host, port = _address_of_running_node(login, option)
        port = clients.tls_port if tls and clients.tls == "both" else port
        own_cert = clients.tls_cert
    context = _tls_context(login, own_cert) if tls else None
    no_password = None if login.user == "default" else b""  # AUTH accepts any password of a user who has none
    password = _read_password(login.password_file) if login.password_file else no_password
    connection = None
    try:
        connection = Connection.to(host, port, context)
        _authenticate(connection, login.user, password)
        return connection
    except (OSError, Refused) as error:
        if connection is not None:
            connection.close()
        line = _explain_connect_error(error, f"{host}:{port}", option, tls, connection is not None)
        raise StartError(ExitCode.UNAVAILABLE, line) from error


def _address_of_running_node(login: LoginOptions, option: str) -> tuple[str, int]:
    from nodedb_node.cli.ask import AdminClient

    try:
        status = AdminClient(login.config_file, login.data_dir).fetch_status()
    except StartError as error:  # its advice is about options that these subcommands lack
        line = f"{str(error).partition('; ')[0]}; name the node with {option} HOST:PORT"
        raise StartError(ExitCode.UNAVAILABLE, line) from error
    return ANY_ADDRESS.get(status.clients_host, status.clients_host), status.clients_port


def warn_unless_standalone(connection: Connection) -> None:
    """Tells a user who comes from a single Redis if the node's port shows a cluster."""
    with suppress(OSError, Refused):  # the user may lack the right to INFO
        if b"cluster_enabled:1" in connection.call(b"INFO", b"cluster"):
            click.echo(NOT_STANDALONE, err=True)


def _authenticate(connection: Connection, user: str, password: bytes | None) -> None:
    try:
        connection.call(*([b"PING"] if password is None else [b"AUTH", user.encode(), password]))
    except Refused as error:
        if password is not None or not str(error).startswith(("NOPERM", "LOADING")):
            raise


def _explain_connect_error(error: OSError | Refused, where: str, option: str, tls: bool, was_connected: bool) -> str:
    if isinstance(error, Refused):
        advice = "; give the password with --password-file" * str(error).startswith(("NOAUTH", "WRONGPASS"))
        return f"the node refused the login: {error}{advice}"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the certificate of {where} is not trusted ({error.verify_message}); check --ca and {option}"
    reason = error.strerror or error
    if tls and not isinstance(error, ConnectionRefusedError):
        return f"no TLS connection to {where} ({reason}); check the port, or add --cert if the node asks for one"
    advice = "if the node has only TLS, add --tls" if was_connected else f"name one with {option} HOST:PORT"
    return f"no node answers on {where} ({reason}); {advice}"


def _tls_context(login: LoginOptions, own_cert: str) -> ssl.SSLContext:
    """Builds the TLS context. Without --ca, the certificate in the node's own configuration is trusted, whatever names
    it has."""
    try:
        context = tls_context(login.ca or own_cert, login.cert or "", login.cert_key or "")
    except OSError as error:
        files = ", ".join(filter(None, (login.ca or own_cert, login.cert, login.cert_key)))
        raise StartError(ExitCode.NO_INPUT, f"{files}: cannot be used for TLS: {error.strerror or error}") from error
    if own_cert and not login.ca:
        context.check_hostname = False
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def _read_password(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.readline().rstrip(b"\r\n")
    except OSError as error:
        raise StartError(ExitCode.NO_INPUT, f"{path}: cannot be read: {error.strerror}") from error
