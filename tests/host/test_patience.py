"""Imports at a low priority: only they have it."""

import os
import resource
import sys
from pathlib import Path

import pytest

from nodedb_node.host import patience

PROBE = "import os, threading\nniceness = os.getpriority(os.PRIO_PROCESS, threading.get_native_id())\n"


def test_a_module_is_imported_at_a_low_priority_that_this_thread_never_has(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "patience_probe.py").write_text(PROBE)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(resource, "getrlimit", lambda _: (resource.RLIM_INFINITY,) * 2)
    monkeypatch.setattr(patience, "SECONDS", 600)
    before = os.getpriority(os.PRIO_PROCESS, 0)
    probe = patience.import_at_low_priority("patience_probe")
    monkeypatch.delitem(sys.modules, "patience_probe")
    assert probe.niceness == max(before, patience.NICENESS)
    assert os.getpriority(os.PRIO_PROCESS, 0) == before


def test_what_cannot_be_imported_fails_where_it_was_asked_for() -> None:
    with pytest.raises(ModuleNotFoundError, match="no_such_module"):
        patience.import_at_low_priority("nodedb_node.no_such_module")
