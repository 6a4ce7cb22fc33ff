"""Debian's PostgreSQL as a private server: a temporary directory, a free loopback port, and no password."""

import os
import pwd
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import psycopg
import pytest

from tests.process.node import wait_for
from tools.support.ports import free_ports

VERSION = "15"  # the PostgreSQL version that the node reports


def programs() -> Path:
    """The directory of this version's programs. Skips the calling test without it, since other versions differ."""
    home = Path("/usr/lib/postgresql")
    installed = [path.parts[-3] for path in sorted(home.glob("*/bin/initdb"))]
    if VERSION not in installed:
        pytest.skip(f"needs PostgreSQL {VERSION} as a witness, and found {' and '.join(installed) or 'none'}")
    return home / VERSION / "bin"


@contextmanager
def postgresql(binaries: Path | None = None, more_settings: Sequence[str] = ()) -> Iterator[str]:
    """Yields the connection string. PostgreSQL refuses to run as root, so root runs it as nobody."""
    binaries = binaries or programs()
    with tempfile.TemporaryDirectory(prefix="postgresql-", dir="/tmp") as directory:  # pytest's own is private
        options = {"cwd": directory, "stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL}
        if os.geteuid() == 0:
            nobody = pwd.getpwnam("nobody")
            os.chown(directory, nobody.pw_uid, nobody.pw_gid)
            options |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
        create = ["--no-sync", "--auth=trust", "--username=test", "--no-locale", "--encoding=UTF8", "data"]
        subprocess.run([binaries / "initdb", *create], check=True, **options)
        port = free_ports(1)
        settings = ["--listen_addresses=127.0.0.1", f"--port={port}", "--unix_socket_directories=", "--fsync=off"]
        settings += ["--timezone=UTC", "--jit=off", "--shared_buffers=8MB", "--log_min_messages=panic"]
        server = subprocess.Popen([binaries / "postgres", "-D", "data", *settings, *more_settings], **options)
        address = f"host=127.0.0.1 port={port} user=test dbname=postgres"

        def serves() -> bool:
            assert server.poll() is None, "PostgreSQL has ended"
            with suppress(psycopg.OperationalError), psycopg.connect(address):
                return True
            return False

        try:
            wait_for(serves, "PostgreSQL", 60)
            yield address
        finally:
            server.send_signal(signal.SIGQUIT)
            server.wait()
