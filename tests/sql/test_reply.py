"""The SQL command's replies."""

import subprocess
import sys

INSTANT = "2026-01-02 03:04:05.123456789"
WITHOUT_PANDAS = f"""
from nodedb_node.imports import hide_modules
hide_modules("pandas")
import duckdb, pyarrow
from workers.engines.sql.reply import column_values
query = "SELECT t, [t], {{'a': [t]}}, MAP {{1: t}}, array_value(t) FROM (SELECT '{INSTANT}'::TIMESTAMP_NS AS t)"
print([column_values(column)[0] for column in pyarrow.table(duckdb.sql(query)).columns])
"""


def test_nanoseconds_are_kept_without_pandas():
    printed = subprocess.check_output([sys.executable, "-c", WITHOUT_PANDAS], text=True)
    assert printed == f"{[INSTANT, [INSTANT], {'a': [INSTANT]}, [(1, INSTANT)], [INSTANT]]}\n"
