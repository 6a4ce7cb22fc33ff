"""Each worker has an SQL process, so a library that it loads without need costs memory many times."""

import subprocess
import sys

START = """
import importlib, runpy, sys
from workers.sidecar import child
child.run = lambda module: importlib.import_module(module) and print(*sys.modules)
runpy.run_module("workers.engines.sql", run_name="__main__")
"""


def test_an_sql_process_loads_no_large_library_that_it_does_not_use() -> None:
    loaded = {*subprocess.check_output([sys.executable, "-c", START], text=True).split()}
    assert loaded & {"duckdb", "pandas", "cryptography", "pyarrow.fs"} == {"duckdb"}
