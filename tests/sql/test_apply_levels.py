"""Definitions that older nodes would misread wait for the end of an upgrade."""

import asyncio
from unittest.mock import Mock

import pytest

from nodedb_node.membership import levels
from workers.engines.sql.ddl.definitions import SchemaDraft
from workers.engines.sql.errors import SqlError
from workers.engines.sql.parse.owned_ddl import parse
from workers.engines.sql.wire import Redefine
from workers.frontend.handlers.sql import AuthorizedCatalog

TYPES = ("time", "interval", "inet", "text[]", "timestamp(0)")


@pytest.mark.parametrize("text", ["CREATE INDEX ON t ((a + 1))", *(f"ALTER TABLE t ADD b {kind}" for kind in TYPES)])
def test_further_types_and_recorded_indexes_wait(text):
    draft, service = SchemaDraft([]), Mock()
    draft.create(parse("CREATE TABLE t (a int, made timestamp(6))"))
    assert not draft.tables[0].needs_further_types
    draft.alter("t", *parse(text).actions)
    service.sidecar.cluster_apply_level = levels.SQL_FURTHER_TYPES - 1
    with pytest.raises(SqlError, match="older nodes"):
        asyncio.run(AuthorizedCatalog(Mock(), service, Mock()).change(Redefine(b"default", draft.tables)))


@pytest.mark.parametrize(
    "text", ["CREATE UNIQUE INDEX ON t (a) WHERE a > 0", "ALTER TABLE t ADD b int GENERATED ALWAYS AS (a) STORED"]
)
def test_computed_columns_and_indexes_wait(text):
    draft, service = SchemaDraft([], orders_indexes=False), Mock()
    draft.create(parse("CREATE TABLE t (a int)"))
    draft.alter("t", *parse(text).actions)
    service.sidecar.cluster_apply_level = levels.SQL_COMPUTED - 1
    with pytest.raises(SqlError, match="older nodes"):
        asyncio.run(AuthorizedCatalog(Mock(), service, Mock()).change(Redefine(b"default", draft.tables)))


@pytest.mark.parametrize("constraint", ["CHECK (a > 0)", "FOREIGN KEY (a) REFERENCES t"])
def test_constraints_that_are_not_valid_wait(constraint):
    draft = SchemaDraft([])
    draft.create(parse("CREATE TABLE t (a int PRIMARY KEY)"))
    draft.alter("t", *parse(f"ALTER TABLE t ADD {constraint} NOT VALID").actions)
    service = Mock()
    service.sidecar.cluster_apply_level = levels.SQL_NOT_VALID - 1
    with pytest.raises(SqlError, match="NOT VALID"):
        asyncio.run(AuthorizedCatalog(Mock(), service, Mock()).change(Redefine(b"default", draft.tables)))
