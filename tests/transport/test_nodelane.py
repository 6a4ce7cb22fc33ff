"""What opening a lane leaves behind in its process, and what its owner does every second."""

import gc
import os
import sys
from types import SimpleNamespace
from typing import Any

import pytest
import uvloop
from msgspec.structs import replace

from nodedb_node._native import lib
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.metadata.catalog import Catalog
from nodedb_node.native.udp import bind_socket
from nodedb_node.transport import nodelane
from nodedb_node.transport.credentials.files import CredentialFiles
from nodedb_node.transport.credentials.renewal import CertificateRenewer
from tests.control.stage import Stage


def test_an_import_leaves_the_interpreter_as_it_was() -> None:
    before = sys.getswitchinterval()
    frozen = gc.get_freeze_count()
    try:
        nodelane._import_libraries()
        assert sys.getswitchinterval() == before and gc.isenabled()
        assert gc.get_freeze_count() > frozen, "collections look at what was imported"
    finally:
        gc.unfreeze()


class Unreadable:
    """Credentials whose files changed and cannot be read, for these reasons."""

    insecure = False

    def __init__(self, *reasons: str) -> None:
        self.reasons = list(reasons)

    def own(self) -> Any:
        return SimpleNamespace(certificate=b"")

    def reload(self) -> bool:
        if reason := self.reasons.pop(0):
            raise StartError(ExitCode.DATA, reason)
        return False


def test_a_failed_certificate_reload_is_logged_once_per_reason(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(nodelane.ProcessTransport, "_copy_metrics", lambda self, endpoint: None)
    lane: Any = nodelane.ProcessTransport(*[None] * 3)  # type: ignore[arg-type]
    lane._stale, lane.credentials = False, Unreadable("a", "a", "b", "b", "", "b")
    for lines in (1, 1, 2, 2, 2, 3):
        lane._maintain(SimpleNamespace(tunnels=None))
        assert len(caplog.records) == lines


def test_a_lane_that_could_not_be_opened_is_opened_with_the_same_certificates(tmp_path, monkeypatch, caplog) -> None:
    """The first attempt has read the credentials, which would tell a second one that nothing has changed."""
    monkeypatch.setattr(nodelane, "RETRY_S", 0)
    monkeypatch.setattr(nodelane, "_import_libraries", lambda: None)  # it would freeze this process's objects
    loop = uvloop.new_event_loop()
    with Stage(tmp_path) as stage, Catalog.open(tmp_path / "catalog") as catalog, bind_socket("127.0.0.1", 0) as sock:
        ids = stage.boot.cluster_id, stage.boot.node_id
        CertificateRenewer(catalog.security(), CredentialFiles(str(tmp_path)), *ids, 86_400).open(nodelane.wall_s())
        closed = 1000  # a descriptor that is not open yet
        metrics = lib.nd_shm_metrics(stage.shared.memory.handle, 0)
        lane = nodelane.ProcessTransport(replace(stage.boot, lane_fd=closed), loop, metrics)

        def attempt() -> None:
            lane.tick()
            loop.run_until_complete(lane._opening)

        attempt()
        assert lane.endpoint is None and "the lane cannot be opened" in caplog.text
        os.dup2(sock.fileno(), closed)
        try:
            attempt()
            assert lane.endpoint.udp.address == sock.getsockname()
        finally:
            lane.close()
            os.close(closed)
            loop.close()
