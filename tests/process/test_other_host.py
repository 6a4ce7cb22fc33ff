"""A node with another processor and locale stores the same as this process does."""

import subprocess

import pytest

from tests.clients.test_any_host import DISTANCES_DIGEST, STORE_DISTANCES, digest
from tests.process.node import node
from tools.support.cluster import OLDER_PROCESSOR

pytestmark = pytest.mark.process


def test_writes_depend_on_neither_the_processor_nor_the_locale(tmp_path):
    if subprocess.run(["localedef", "-i", "tr_TR", "-f", "ISO-8859-9", tmp_path / "tr_TR"]).returncode:
        pytest.skip("the sources of locales are not installed")
    with node(tmp_path, env={"LOCPATH": str(tmp_path), "LC_ALL": "tr_TR", "GLIBC_TUNABLES": OLDER_PROCESSOR}) as one:
        ask = one.client().execute_command
        for command in STORE_DISTANCES:
            ask(*command)
        assert digest(score for _, score in one.client().zrange("{t}far", 0, -1, withscores=True)) == DISTANCES_DIGEST
        ask("TS.CREATE", "{t}all")
        ask("TS.CREATE", "{t}least")
        assert ask("TS.CREATERULE", "{t}all", "{t}least", "AGGREGATION", "MIN", 10)
