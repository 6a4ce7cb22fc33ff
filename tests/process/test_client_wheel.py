"""The client wheel, against a real node."""

import subprocess
import sys
import sysconfig
import zipfile

import pytest

from tools import client_wheel

pytestmark = pytest.mark.process

APPLICATION = """
import importlib.util, sys, zarr
from nodedb_node.arrays import Store
assert not importlib.util.find_spec("workers") and not importlib.util.find_spec("nodedb_node._native")
zarr.create_array(Store(sys.argv[1], "cells"), shape=(3,), dtype="int32")[:] = [1, 2, 3]
print(zarr.open_array(Store(sys.argv[1], "cells"))[:].tolist())
"""


def test_an_application_needs_nothing_else_of_the_node(node, tmp_path):
    wheel = client_wheel.build(tmp_path)
    assert wheel.name.endswith("-py3-none-any.whl")
    zipfile.ZipFile(wheel).extractall(tmp_path / "site")
    env = {"PYTHONPATH": f"{tmp_path}/site:{sysconfig.get_path('purelib')}"}
    argv = [sys.executable, "-S", "-c", APPLICATION, f"redis://127.0.0.1:{node.port}"]  # -S hides the checkout
    assert subprocess.check_output(argv, cwd=tmp_path, env=env, text=True) == "[1, 2, 3]\n"
