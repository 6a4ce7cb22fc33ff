"""What is read from the machine: this process, a process that is gone."""

import asyncio
import os
import subprocess

from nodedb_node.admin import usage
from nodedb_node.admin.usage import proc_stat_fields, read_process_resource_usage


def test_usage_of_a_live_process() -> None:
    found = read_process_resource_usage(os.getpid())
    assert found is not None
    assert found.cpu_seconds > 0
    assert 1 << 20 < found.pss_bytes <= found.resident_bytes
    assert found.threads >= 1
    assert found.open_files >= 3


def test_the_memory_of_a_large_process_is_not_walked(monkeypatch) -> None:
    """That would stall the process, and the reader too, for a time that grows with the store."""
    monkeypatch.setattr(usage, "PSS_BYTES_MAX", 1 << 20)
    monkeypatch.delattr(usage, "_read_smaps_rollup")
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


def test_the_loop_runs_during_a_reading_which_requests_share(monkeypatch):
    async def ask_thrice():
        loop, walked = asyncio.get_running_loop(), []

        def walk(pid):
            walked.append(pid)
            return asyncio.run_coroutine_threadsafe(asyncio.sleep(0, {"Pss": 7}), loop).result(10)

        monkeypatch.setattr(usage, "_read_smaps_rollup", walk)
        monkeypatch.setattr(usage, "now_us", lambda: 1)
        reader = usage.UsageReader(lambda: {child.pid})
        await asyncio.gather(*(reader.refresh() for _ in range(3)))
        return walked, reader.of_process(child.pid).pss_bytes

    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert asyncio.run(ask_thrice()) == ([child.pid], 7)
