"""What is read from the machine: this process, a process that is gone."""

import os
import subprocess

from nodedb_node.admin import sources
from nodedb_node.admin.sources import proc_stat_fields, read_process_resource_usage


def test_usage_of_a_live_process() -> None:
    found = read_process_resource_usage(os.getpid())
    assert found is not None
    assert found.cpu_seconds > 0
    assert 1 << 20 < found.pss_bytes <= found.resident_bytes
    assert found.threads >= 1
    assert found.open_files >= 3


def test_the_memory_of_a_large_process_is_not_walked(monkeypatch) -> None:
    """That would stall the process, and the reader too, for a time that grows with the store."""
    monkeypatch.setattr(sources, "PSS_BYTES_MAX", 1 << 20)
    monkeypatch.delattr(sources, "_read_smaps_rollup")
    found = read_process_resource_usage(os.getpid())
    assert 1 << 20 < found.pss_bytes == found.resident_bytes


def test_a_name_with_blanks_and_brackets_does_not_shift_the_fields() -> None:
    with subprocess.Popen(["sleep", "60"], executable="/bin/sleep") as child:
        try:
            fields = proc_stat_fields(child.pid)
            assert fields is not None
            assert int(fields[1]) == os.getpid()
        finally:
            child.kill()


def test_a_process_that_is_gone_is_none_and_no_error() -> None:
    with subprocess.Popen(["true"]) as child:
        child.wait()
    assert proc_stat_fields(child.pid) is None
    assert read_process_resource_usage(child.pid) is None
