"""A new default, check or generated column records its rules and the zone of its constants."""

import msgspec
import pytest

from nodedb_node.membership import levels
from workers.engines.sql.ddl.definitions import DraftContext, SchemaDraft
from workers.engines.sql.parse import owned_ddl
from workers.engines.sql.schema.table import Table

CREATE = """CREATE TABLE t (a int DEFAULT 1, b int GENERATED ALWAYS AS (a + 1) STORED, plain int,
    CONSTRAINT positive CHECK (a > 0))"""


def defined(tables, text, level=levels.OWN):
    draft, statement = SchemaDraft(tables, DraftContext(level, "Asia/Tokyo")), owned_ddl.parse(text)
    if isinstance(statement, owned_ddl.CreateTable):
        draft.create(statement)
    else:
        for name, action in draft.resolve_alter_actions(statement):
            draft.alter(name, action)
    return msgspec.msgpack.decode(msgspec.msgpack.encode(draft.tables[0]), type=Table)


def test_new_rules_wait_for_the_end_of_an_upgrade():
    assert defined([], CREATE).parts_with_former_rules == []
    assert defined([], CREATE, levels.OLDEST).parts_with_former_rules == ["a", "b", "positive"]


@pytest.mark.parametrize(
    ("change", "former"),
    [
        ("ALTER a SET DEFAULT 1", ["b", "positive"]),
        ("DROP CONSTRAINT positive, ADD CHECK (a > 0)", ["a", "b"]),
        ("ADD c int DEFAULT 2 CHECK (c > 0)", ["a", "b", "positive"]),
        ("ADD IF NOT EXISTS a int DEFAULT 2", ["a", "b", "positive"]),
        ("ALTER a SET NOT NULL", ["a", "b", "positive"]),
        ("RENAME a TO z", ["z", "b", "positive"]),
        ("RENAME TO u", ["a", "b", "positive"]),
    ],
)
def test_an_expression_keeps_its_rules_until_it_is_defined_again(change, former):
    assert defined([defined([], CREATE, levels.OLDEST)], f"ALTER TABLE t {change}").parts_with_former_rules == former


@pytest.mark.parametrize(
    ("kind", "expression", "stored"),
    [
        ("timestamptz", "'2026-01-01 10:00'", "'2026-01-01 01:00:00+00'"),
        ("timestamptz", "E'2026-01-01'", "'2025-12-31 15:00:00+00'"),
        ("timestamptz[]", "'{2026-01-01 10:00}'", """'{"2026-01-01 01:00:00+00"}'"""),
        ("text", "'é' || timestamptz '2026-01-01 10:00'", "'é' || timestamptz '2026-01-01 01:00:00+00'"),
        (
            "bool",
            "(now() > '2026-01-01' OR current_date > '2026-01-01')",
            "(now() > '2025-12-31 15:00:00+00' OR current_date > '2026-01-01')",
        ),
        ("timestamptz", "'2026-01-01 10:00+02'", ""),
        ("timestamptz", "'2026-01-01 10:00'::timestamp", ""),
        ("timestamp", "'2026-01-01 10:00'", ""),
        ("text", "'2026-01-01 10:00'", ""),
    ],
)
def test_a_constant_instant_gets_the_offset_of_its_definition(kind, expression, stored):
    assert defined([], f"CREATE TABLE t (a {kind} DEFAULT {expression})").columns[0].default == (stored or expression)
