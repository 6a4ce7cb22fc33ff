"""A setting whose packages are missing is refused at the start, and doctor says the same."""

import sys

import pytest
from click.testing import CliRunner

from nodedb_node.cli import doctor
from nodedb_node.cli.load import load_config
from nodedb_node.errors import StartError
from nodedb_node.supervisor.run import run


@pytest.mark.parametrize(
    ("variable", "value", "module", "extra"),
    [("NODEDB_SQL_PORT", "5432", "duckdb", "sql"), ("NODEDB_SERIES_COLD_URL", "file:///old", "obstore", "storage")],
)
def test_the_package_and_the_command_are_named(monkeypatch, tmp_path, variable, value, module, extra):
    monkeypatch.setenv(variable, value)
    monkeypatch.setenv("NODEDB_NODE_DATA_DIR", str(tmp_path / "data"))
    monkeypatch.setitem(sys.modules, module, None)
    monkeypatch.setattr(doctor, "SYNCS", 1)
    with pytest.raises(StartError) as refused:
        run(load_config(None, {}), 0)
    for text in (str(refused.value), CliRunner().invoke(doctor.command).output):
        assert f"not installed: {module}" in text and f"pip install '.[{extra}]'" in text
    assert not (tmp_path / "data").exists()
