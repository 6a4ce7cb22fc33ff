"""`mirror wait` is often run right after `start`, before the node serves."""

from types import SimpleNamespace

import pytest

from nodedb_node.cli import mirror
from nodedb_node.errors import ExitCode, StartError


@pytest.mark.parametrize(("ready_s", "timeout", "succeeds"), [(10, None, True), (10, 3, False), (100, None, False)])
def test_it_waits_a_limited_time_for_a_starting_node(monkeypatch, ready_s, timeout, succeeds):
    slept = []

    def send_request(client, request, reply_type):
        if sum(slept) < ready_s:
            raise StartError(ExitCode.UNAVAILABLE, "no node runs there")
        return SimpleNamespace(mirror=SimpleNamespace(role="mirror", state="following"), done=True)

    monkeypatch.setattr(mirror, "time", SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append))
    monkeypatch.setattr(mirror, "mirror_lines", lambda status: iter(["following"]))
    monkeypatch.setattr(mirror.AdminClient, "send_request", send_request)
    if succeeds:
        assert mirror.wait_for_mirror_catch_up.callback(timeout) == 0
    else:
        with pytest.raises(StartError, match="no node runs there"):
            mirror.wait_for_mirror_catch_up.callback(timeout)
