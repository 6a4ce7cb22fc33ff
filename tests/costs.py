"""A pytest plugin that lists the files that cost most, and bounds the node starts of a run."""

from collections import Counter

import pytest

from tools.support import starts

FILES_SHOWN = 15


class Costs:
    def __init__(self, starts_max: int | None) -> None:
        self._starts_max = starts_max
        self._seconds, self._starts = Counter[str](), Counter[str]()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self):
        """Runs in the process of the test; the report carries the count to the main one."""
        report = yield
        report.node_starts = starts.take_node_start_count()
        return report

    def pytest_runtest_logreport(self, report) -> None:
        self._seconds[report.fspath] += report.duration
        self._starts[report.fspath] += getattr(report, "node_starts", 0)

    def _too_many_starts(self) -> bool:
        return self._starts_max is not None and self._starts.total() > self._starts_max

    def pytest_sessionfinish(self, session) -> None:
        if self._too_many_starts() and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter) -> None:
        if len(self._seconds) < 2:
            return
        terminalreporter.section("the files that cost most")
        for file, seconds in self._seconds.most_common(FILES_SHOWN):
            terminalreporter.line(f"{seconds:6.0f} s {self._starts[file]:4} node starts  {file}")
        total = f"{self._seconds.total():6.0f} s {self._starts.total():4} node starts  all {len(self._seconds)} files"
        terminalreporter.line(total)
        if self._too_many_starts():
            advice = "share a node, mark the test slow, or take its file out of tests/tiers.py"
            terminalreporter.line(f"FAILED: more than {self._starts_max} node starts: {advice}", red=True)
