"""No reply changes when the SQL process's caches, which are emptied when full, overflow all the time."""

import random
from contextlib import closing

import pytest

from tests.process.node import Node
from tests.process.test_postgresql import again, connected
from tests.process.test_sql_plans import COLUMNS, UNPLANNED, VALUES, outcome, random_statement
from tests.seeds import SEED
from tools.support.node import ROOT

pytestmark = pytest.mark.process
SMALL_CACHES = """
import os, sys

if "workers.engines.sql" in sys.orig_argv:
    from workers.engines.sql import rights_cache
    from workers.engines.sql.parse import scanner
    from workers.engines.sql.pgwire import protocol
    from workers.engines.sql.rewrite import binder, statement

    for module, name, bound in (
        (rights_cache, "ANSWERS_MAX", 1),
        (scanner, "KEPT_CHARS", 100),
        (protocol, "DESCRIPTIONS_MAX", 2),
        (binder, "ANSWERS_MAX", 3),
        (statement, "PREPARED_MAX", 2),
    ):
        assert getattr(module, name) > bound
        setattr(module, name, bound)
    open(os.path.join(os.path.dirname(__file__), "shrunk"), "w").close()
elif "--boot-fd" not in sys.orig_argv:
    from nodedb_node.supervisor import run

    run.ROOT = os.environ["PYTHONPATH"]  # the children's path
"""


def random_statements(rng):
    """Statements recur, so that they meet caches with and without their entries."""
    statements = [f"CREATE TABLE t (id int PRIMARY KEY, {', '.join(VALUES)})", "CREATE INDEX ON t (price)"]
    for number in range(6):
        statements.append(f"INSERT INTO t (id) VALUES ({number})")
        for name in rng.sample([*COLUMNS], 10):
            statements.append(f"UPDATE t SET {name} = {rng.choice(COLUMNS[name][:2])} WHERE id = {number}")
    for _ in range(10):
        recurring = [random_statement(rng).replace("@", rng.choice(["", UNPLANNED])) for _ in range(4)]
        statements += rng.choices(recurring, k=12)
    return statements


def outcomes_on_new_node(directory, statements, env):
    with Node(directory, env=env) as node:
        node.settings["sql.port"] = node.port + 9
        with closing(connected(node.start())) as client:
            again(lambda: client.execute("SELECT 1 FROM range(1)"))
            return [(text, outcome(client, text)) for text in statements]


def test_small_caches_change_no_reply(tmp_path_factory):
    statements = random_statements(random.Random(SEED))
    patches = tmp_path_factory.mktemp("patches")
    (patches / "sitecustomize.py").write_text(SMALL_CACHES)
    expected = outcomes_on_new_node(tmp_path_factory.mktemp("default"), statements, {})
    actual = outcomes_on_new_node(tmp_path_factory.mktemp("small"), statements, {"PYTHONPATH": f"{patches}:{ROOT}"})
    assert (patches / "shrunk").exists()
    assert sum(isinstance(result, tuple) for _, result in expected) > len(statements) / 2  # the others are errors
    assert actual == expected
