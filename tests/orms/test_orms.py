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
OWN = "JOIN pg_class c ON c.oid = {} WHERE relnamespace = 2200"
CATALOG = {  # each row begins with its name
    "pg_class": "SELECT relname, * FROM pg_class WHERE relnamespace = 2200",
    "pg_attribute": f"SELECT relname || attnum, a.* FROM pg_attribute a {OWN.format('attrelid')} "
    "AND relkind = 'r' AND attnum > 0",
    "pg_index": f"SELECT relname, i.* FROM pg_index i {OWN.format('indexrelid')}",
    "pg_constraint": "SELECT conname, * FROM pg_constraint WHERE connamespace = 2200",
    "pg_type": "SELECT typname, * FROM pg_type WHERE typname IN ('int4', 'date', 'text', '_text', 'numeric', 'mood')",
}
OBJECT_IDS = "oid attrelid atttypid indexrelid indrelid conrelid conindid confrelid"
# These differ in some rows. Most describe PostgreSQL's storage, statistics, operators and internal functions.
UNFILLED = """reltype relfilenode reltoastrelid relispopulated relfrozenxid relminmxid relpartbound relpages reltuples
relreplident relnatts attcacheoff attalign attstorage attlen attbyval attcollation indcollation indclass confupdtype
confdeltype confmatchtype conbin connoinherit conpfeqop conppeqop conffeqop typsubscript typreceive typsend typmodin
typmodout typanalyze typalign typcollation typdefaultbin typdefault typbyval typinput typoutput typstorage
typispreferred typarray"""
REFUSED = {
    "sequelize": {"find or create": "functions are not supported"},
    "gorm": {"float with 16 places": "rounding is not supported"},
}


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


def test_the_catalog_lacks_only_what_these_programs_do_without(ports: tuple[int, int]) -> None:
    def cells(port: int) -> dict[tuple[str, bytes | None, str], bytes | None]:
        with psycopg.connect(host="127.0.0.1", port=port, user="test", dbname="postgres", autocommit=True) as client:
            client.execute((PROGRAMS / "dumped.sql").read_bytes())
            results = {table: client.pgconn.exec_(query.encode()) for table, query in CATALOG.items()}
        assert all(result.ntuples for result in results.values())
        return {
            (table, result.get_value(row, 0), result.fname(column).decode()): result.get_value(row, column)
            for table, result in results.items()
            for row in range(result.ntuples)
            for column in range(1, result.nfields)
        }

    wanted, found = map(cells, ports)
    differing = {key[2] for key, value in wanted.items() if found.get(key, b"missing") != value}
    assert differing - {*OBJECT_IDS.split(), *UNFILLED.split()} == set()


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
