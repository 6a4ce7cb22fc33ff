"""Unchanged libraries create, migrate and query a schema, and print the same at a node as at PostgreSQL."""

import os
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psycopg
import pytest

from tests.process import installs
from tests.process.node import ROOT, Node, wait_for
from tests.process.postgresql import postgresql, programs
from tests.process.test_postgresql import again, connected
from tools.support.ports import free_ports

pytestmark = pytest.mark.process

PROGRAMS = Path(__file__).resolve().parent / "programs"
PGBOUNCER = ROOT / "build/pgbouncer"  # tools/setup --full unpacks it
POOLS = """[databases]
session = host=127.0.0.1 port={server} user=test dbname=postgres pool_mode=session
transaction = host=127.0.0.1 port={server} user=test dbname=postgres pool_mode=transaction
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
default_pool_size = 1
"""
REFUSED = {"sequelize": {"find or create": "functions are not supported"}}


@pytest.fixture
def ports(tmp_path: Path) -> Iterator[tuple[int, int]]:
    """Those of an empty PostgreSQL and of an empty node."""
    with Node(tmp_path, {"clients.deadline_ms": 120_000}, workers=2) as node, postgresql() as address:
        port = node.settings["sql.port"] = node.port + 9
        node.start()
        with connected(node) as client:
            again(lambda: client.execute("SELECT 1 FROM range(1)"))
        yield int(psycopg.conninfo.conninfo_to_dict(address)["port"]), port


def run(argv: list[object], port: int, directory: Path, **more: object) -> str:
    directory.mkdir(exist_ok=True)
    variables = {"PGHOST": "127.0.0.1", "PGPORT": port, "PGUSER": "test", "PGDATABASE": "postgres"} | more
    environment = os.environ | {name: str(value) for name, value in variables.items()}
    done = subprocess.run(
        [*map(str, argv)], capture_output=True, text=True, timeout=900, cwd=directory, env=environment
    )
    assert done.returncode == 0, f"{done.stdout[-3000:]}{done.stderr[-3000:]}"
    return done.stdout


def installed(name: str) -> tuple[list[object], dict[str, Path]]:
    """The program's command line and environment."""
    if (path := PROGRAMS / f"use_{name}.py").exists():
        return [sys.executable, path], {"PYTHONPATH": installs.python_packages(PROGRAMS / "requirements.txt")}
    if (path := PROGRAMS / f"use_{name}.js").exists():
        return ["node", path], {"NODE_PATH": installs.javascript_packages(PROGRAMS)}
    if (path := PROGRAMS / f"Use{name.title()}.java").exists():
        libraries = installs.java_libraries(PROGRAMS / "pom.xml")
        return ["java", "-XX:TieredStopAtLevel=1", "-Duser.timezone=UTC", "--class-path", libraries, path], {}
    return [installs.go_program(PROGRAMS / f"{name}.go")], {}


@contextmanager
def pgbouncer(server: int, directory: Path) -> Iterator[int]:
    """The port of a PgBouncer before this server."""
    if not (program := PGBOUNCER / "usr/sbin/pgbouncer").exists():
        pytest.skip("no PgBouncer; tools/setup --full unpacks it")
    port, file = free_ports(1), directory / f"{server}.ini"
    file.write_text(POOLS.format(server=server, port=port))
    libraries = {"LD_LIBRARY_PATH": ":".join(map(str, PGBOUNCER.glob("usr/lib/*-linux-gnu")))}
    argv = [program, *["--user=nobody"] * (os.geteuid() == 0), file]  # it refuses to run as root

    def is_listening() -> bool:
        assert process.poll() is None, "PgBouncer has ended"
        with suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
            return True
        return False

    with subprocess.Popen(argv, env=os.environ | libraries) as process:
        try:
            wait_for(is_listening, "PgBouncer")
            yield port
        finally:
            process.kill()


@pytest.mark.parametrize(
    "name", ["django", "alembic", "langgraph", "sequelize", "gorm", "knex", "typeorm", "hibernate"]
)
def test_every_step_has_the_same_result(ports: tuple[int, int], tmp_path: Path, name: str) -> None:
    compare_steps(name, *installed(name), ports, tmp_path)


def test_clients_share_a_connection_through_pgbouncer(ports: tuple[int, int], tmp_path: Path) -> None:
    with ExitStack() as stack:
        pooled = [stack.enter_context(pgbouncer(port, tmp_path)) for port in ports]
        compare_steps("pgbouncer", [sys.executable, PROGRAMS / "use_pgbouncer.py"], {}, pooled, tmp_path)


def compare_steps(name: str, argv: list[object], variables: dict[str, Path], ports: Sequence[int], home: Path) -> None:
    outputs = [run(argv, port, home / str(port), **variables) for port in ports]
    wanted, found = (dict(line.split(": ", 1) for line in output.splitlines()) for output in outputs)
    assert "second start" in wanted and "FAILED" not in outputs[0], outputs[0]
    for step, message in REFUSED.get(name, {}).items():
        assert message in found.pop(step)
        del wanted[step]
    assert found == wanted


def test_a_dump_goes_from_postgresql_to_a_node_and_back(ports: tuple[int, int], tmp_path: Path) -> None:
    def dump(port: int) -> list[str]:
        run([programs() / "pg_dump", "--no-owner", "--file", "dump.sql"], port, tmp_path)
        return [line for line in (tmp_path / "dump.sql").read_text().splitlines() if "restrict " not in line]

    def psql(port: int, *arguments: object) -> None:
        run([programs() / "psql", "--set", "ON_ERROR_STOP=1", *arguments], port, tmp_path)

    real, node = ports
    psql(real, "--file", PROGRAMS / "dumped.sql")
    original = dump(real)
    psql(node, "--file", "dump.sql")
    dump(node)
    psql(real, "--command", 'DROP TABLE "Orders", people; DROP SEQUENCE tickets; DROP TYPE mood', "--file", "dump.sql")
    assert dump(real) == original

    drop = 'DROP TABLE "Orders", people; DROP SEQUENCE tickets; DROP TYPE mood'
    run([programs() / "pg_dump", "--format=custom", "--file", "archive"], real, tmp_path)
    psql(node, "--command", drop)
    run([programs() / "pg_restore", "--no-owner", "--exit-on-error", "--dbname=", "archive"], node, tmp_path)
    run([programs() / "pg_dump", "--no-owner", "--inserts", "--file", "inserts.sql"], node, tmp_path)
    psql(real, "--command", drop, "--file", "inserts.sql")
    assert dump(real) == original
