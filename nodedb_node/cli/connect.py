"""Connects a verb to a node's Redis port. World file: the connection and the password file."""

from __future__ import annotations

from nodedb_node.cli.load import load_config
from nodedb_node.cli.status import parse
from nodedb_node.client import Connection, Refused
from nodedb_node.errors import Exit, StartError


def connect(
    address: str | None, config_file: str | None, user: str, password_file: str | None, option: str = "--to"
) -> Connection:
    """`option` is the one that gave the address."""
    clients = load_config(config_file, {}).clients
    host, port = parse(address, option) if address else (clients.bind or "127.0.0.1", clients.port)
    password = _password(password_file) if password_file else None
    try:
        connection = Connection.to(host, port)
        if password is not None:
            connection.must(b"AUTH", user.encode(), password)
    except OSError as error:
        line = f"no node answers on {host}:{port} ({error.strerror or error}); name one with {option} HOST:PORT"
        raise StartError(Exit.UNAVAILABLE, line) from error
    except Refused as error:
        raise StartError(Exit.UNAVAILABLE, f"the node refused the login: {error}") from error
    return connection


def _password(path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.readline().rstrip(b"\r\n")
    except OSError as error:
        raise StartError(Exit.NO_INPUT, f"{path}: cannot be read: {error.strerror}") from error
