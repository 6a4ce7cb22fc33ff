"""Programs that make their own tables run unchanged: pandas, SQLAlchemy, Django, pgbench and psql."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator

import psycopg
import pytest

from tests.process import installs
from tests.process.cluster import three_nodes
from tests.process.node import ROOT, Node, wait_for
from tests.process.postgresql import programs
from tests.process.test_postgresql import again
from tools.support.cluster import SQL_PORT_OFFSET

pytestmark = pytest.mark.process

HERE = ROOT / "tests/clients/orm"
DEADLINE_MS = 120_000


def connected(port: int) -> psycopg.Connection:
    return again(lambda: psycopg.connect(host="127.0.0.1", port=port, user="default", autocommit=True))


@pytest.fixture(scope="module")
def two_workers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with Node(tmp_path_factory.mktemp("node"), {"clients.deadline_ms": DEADLINE_MS}, workers=2) as node:
        port = node.settings["sql.port"] = node.port + 9
        node.start()
        connected(port).close()
        yield port


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with three_nodes(tmp_path_factory.mktemp("nodes"), SQL_PORT="1", CLIENTS_DEADLINE_MS=str(DEADLINE_MS)) as nodes:
        wait_for(nodes.leaders_are_balanced, "each node to lead its share", 120)
        connected(port := nodes.port(2, SQL_PORT_OFFSET)).close()
        yield port


@pytest.fixture(params=["two_workers", "cluster"])
def port(request: pytest.FixtureRequest) -> int:
    return request.getfixturevalue(request.param)


def output(*argv: object, **environment: str) -> str:
    done = subprocess.run([*map(str, argv)], capture_output=True, text=True, timeout=600, env=os.environ | environment)
    assert done.returncode == 0, f"{done.stdout[-3000:]}{done.stderr[-3000:]}"
    return done.stdout


def use(port: int, name: str) -> None:
    packages = installs.python_packages(HERE / "requirements.txt")
    output(sys.executable, HERE / "use.py", port, name, PYTHONPATH=str(packages), PGUSER="default")


def client(program: str, port: int, *arguments: str) -> str:
    return output(programs() / program, "-h", "127.0.0.1", "-p", port, "-U", "default", *arguments, PGDATABASE="nodedb")


@pytest.mark.parametrize("name", ["pandas", "sqlalchemy"])
def test_a_program_makes_and_uses_its_tables(port: int, name: str) -> None:
    use(port, name)


def test_django_migrates_and_serves_its_tutorial(two_workers: int) -> None:
    use(two_workers, "django")


def test_pgbench_keeps_its_balances(two_workers: int) -> None:
    client("pgbench", two_workers, "-i")
    options = "--client=8", "--transactions=5", "--random-seed=1"
    report = client("pgbench", two_workers, *options)
    assert "actually processed: 40/40" in report
    sums = [f"(SELECT sum({name[0]}balance) FROM pgbench_{name})" for name in ("accounts", "tellers", "branches")]
    with connected(two_workers) as sql:
        query = f"SELECT count(*), sum(delta), {', '.join(sums)}, (SELECT count(*) FROM pgbench_accounts)"
        count, *totals, accounts = sql.execute(f"{query} FROM pgbench_history").fetchone()
    assert (count, len({*totals}), accounts) == (40, 1, 100_000)


def test_a_rollback_undoes_copy_freeze(two_workers: int) -> None:
    with connected(two_workers) as sql:
        sql.execute("CREATE TABLE frozen (n int)")
        sql.execute("BEGIN")
        with sql.cursor().copy("COPY frozen FROM STDIN WITH (FREEZE on)") as copy:
            copy.write("1\n" * 1_001)
        sql.execute("ROLLBACK")
        assert sql.execute("SELECT count(*) FROM frozen").fetchall() == [(0,)]


def test_the_manuals_transfer_prints_what_it_shows(two_workers: int) -> None:
    session = re.search(r"```text\n(=> CREATE TABLE accounts.*?)```", (ROOT / "docs/sql.md").read_text(), re.DOTALL)[1]
    statement = re.compile(r"^=> (.*)\n", re.MULTILINE)
    printed = client("psql", two_workers, "-X", *(f"--command={text}" for text in statement.findall(session)))
    assert printed.split() == statement.sub("", session).split()


def test_psql_and_the_information_schema_show_constraints(two_workers: int) -> None:
    with connected(two_workers) as sql:
        sql.execute("CREATE TABLE shops (id serial PRIMARY KEY, code char(3) UNIQUE, rent numeric(7, 2) DEFAULT 5)")
        sql.execute("CREATE TABLE tills (shop int NOT NULL REFERENCES shops, cash int CHECK (cash >= 0))")
        keys = "SELECT constraint_type, column_name FROM information_schema.table_constraints JOIN "
        keys += (
            "information_schema.key_column_usage USING (constraint_name, table_name) WHERE table_name = %s ORDER BY 1"
        )
        assert sql.execute(keys, ["shops"]).fetchall() == [("PRIMARY KEY", "id"), ("UNIQUE", "code")]
        parent = (
            "SELECT unique_constraint_name, table_name, column_name FROM information_schema.referential_constraints"
        )
        parent += " JOIN information_schema.constraint_column_usage USING (constraint_name) WHERE table_name = 'shops'"
        assert sql.execute(parent).fetchall() == [("shops_pkey", "shops", "id")]
    shown = re.sub(" +", " ", client("psql", two_workers, "-X", "-c", r"\d shops", "-c", r"\d tills"))
    for line in (
        "id | integer | | not null | nextval('shops_id_seq'::regclass)",
        "code | character(3) |",
        "rent | numeric(7,2) | | | 5",
        '"shops_pkey" PRIMARY KEY, btree (id)',
        '"shops_code_key" UNIQUE CONSTRAINT, btree (code)',
        'TABLE "tills" CONSTRAINT "tills_shop_fkey" FOREIGN KEY (shop) REFERENCES shops(id)',
        '"tills_cash_check" CHECK (cash >= 0)',
    ):
        assert line in shown


@pytest.mark.parametrize(
    "statement",
    ["CALL p()", "CREATE TRIGGER t AFTER INSERT ON u"],
)
def test_missing_features_are_named(two_workers: int, statement: str) -> None:
    with connected(two_workers) as sql, pytest.raises(psycopg.NotSupportedError, match=r"^[a-z]+s are not supported"):
        sql.execute(statement)
