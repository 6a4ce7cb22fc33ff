"""Debian's PostgreSQL as a private server: a temporary directory, a free loopback port, and no password. Does I/O."""

from __future__ import annotations

import os
import pwd
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import psycopg

from tools.support.node import wait_for
from tools.support.ports import free_ports

HOME = Path("/usr/lib/postgresql")


class RunningPostgres(NamedTuple):
    address: str  # a connection string
    port: int
    pid: int


def installed_versions() -> list[str]:
    return [path.parts[-3] for path in sorted(HOME.glob("*/bin/initdb"))]


@contextmanager
def running_postgresql(binaries: Path, more_settings: Sequence[str] = ()) -> Iterator[RunningPostgres]:
    """PostgreSQL refuses to run as root, so root runs it as nobody."""
    with tempfile.TemporaryDirectory(prefix="postgresql-", dir="/tmp") as directory:  # pytest's own is private
        options: dict[str, Any] = {"cwd": directory, "stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL}
        if os.geteuid() == 0:
            nobody = pwd.getpwnam("nobody")
            os.chown(directory, nobody.pw_uid, nobody.pw_gid)
            options |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
        create = ["--no-sync", "--auth=trust", "--username=test", "--no-locale", "--encoding=UTF8", "data"]
        subprocess.run([binaries / "initdb", *create], check=True, **options)
        port = free_ports(1)
        settings = ["--listen_addresses=127.0.0.1", f"--port={port}", "--unix_socket_directories="]
        settings += ["--timezone=UTC", "--jit=off", "--log_min_messages=panic"]
        server = subprocess.Popen([binaries / "postgres", "-D", "data", *settings, *more_settings], **options)
        address = f"host=127.0.0.1 port={port} user=test dbname=postgres"

        def serves() -> bool:
            assert server.poll() is None, "PostgreSQL has ended"
            with suppress(psycopg.OperationalError), psycopg.connect(address):
                return True
            return False

        try:
            wait_for(serves, "PostgreSQL", 60)
            yield RunningPostgres(address, port, server.pid)
        finally:
            server.send_signal(signal.SIGQUIT)
            server.wait()
