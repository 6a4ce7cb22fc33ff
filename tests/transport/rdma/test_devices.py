"""Which RDMA port a node takes, and what it says when it has none."""

import socket
import sys
import threading
from pathlib import Path

import pytest

from nodedb_node.config import Config, NodeSection, RdmaSection
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.rpc.verbs import Gid, RdmaError
from nodedb_node.supervisor import run
from nodedb_node.transport.rdma import devices
from nodedb_node.transport.rdma.devices import Devices, choose_gid, gid_for_ip_address
from tests.transport.rdma import twin

GIDS = [
    Gid("ib0", 1, 0, 0, gid_for_ip_address("fe80::1")),
    Gid("roce0", 1, 0, 1, gid_for_ip_address("fe80::2")),
    Gid("roce0", 1, 1, 2, gid_for_ip_address("fe80::2")),
    Gid("roce0", 1, 2, 1, gid_for_ip_address("10.0.0.2")),
    Gid("roce0", 1, 3, 2, gid_for_ip_address("10.0.0.2")),
    Gid("roce0", 1, 4, 2, gid_for_ip_address("fd00::2")),
]


@pytest.mark.parametrize(
    ("settings", "host", "wanted"),
    [
        ({}, "10.0.0.2", "roce0 port 1, GID 3 (RoCE v2)"),
        ({}, "fd00::2", "roce0 port 1, GID 4 (RoCE v2)"),
        ({"gid_index": 2}, "10.0.0.2", "roce0 port 1, GID 2 (RoCE v1)"),
        ({"device": "roce0"}, "10.9.9.9", "roce0 port 1, GID 3 (RoCE v2)"),
        ({"device": "ib0"}, "10.0.0.2", "ib0 port 1, GID 0 (InfiniBand)"),
        ({}, "10.9.9.9", "no RDMA device has the address 10.9.9.9"),
        ({"device": "mlx5_0"}, "10.0.0.2", "RDMA device mlx5_0 is not active"),
        ({"device": "ib0", "gid_index": 3}, "10.0.0.2", "there is no GID 3 on ib0"),
    ],
)
def test_the_choice_of_a_port(settings, host, wanted):
    try:
        found = choose_gid(GIDS, RdmaSection(**settings), host, {gid_for_ip_address(host)})
    except RdmaError as error:
        found = error
        assert error.advice
    assert str(found) == wanted


def test_a_node_on_all_addresses_goes_by_the_one_that_it_announces(tmp_path, monkeypatch):
    monkeypatch.setattr(devices, "load", lambda: twin.Twin(tmp_path))
    everywhere = Config(node=NodeSection(bind="0.0.0.0"))
    assert Devices.of(everywhere, twin.HOST).find() == twin.GID
    with pytest.raises(RdmaError, match=r"has the address 0\.0\.0\.0"):
        Devices.of(everywhere).find()
    with pytest.raises(RdmaError, match="mode is off"):
        Devices(RdmaSection("off"), twin.HOST).find()


def test_opening_a_pair_does_not_wait_for_the_name_server(tmp_path, monkeypatch):
    answer = threading.Event()
    monkeypatch.setattr(devices, "load", lambda: twin.Twin(tmp_path))
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: answer.wait(30) and [(0, 0, 0, "", (twin.HOST, 0))])
    named = Devices(RdmaSection(), "node.example")
    with pytest.raises(RdmaError, match="has not been resolved yet"):
        named.open(1, 64, True)
    answer.set()
    assert named.find() == twin.GID
    named.open(1, 64, True).close()


def test_a_missing_library_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "nodedb_node._verbs", None)
    monkeypatch.delitem(sys.modules, "nodedb_node.native.verbs", raising=False)
    with pytest.raises(RdmaError, match="libibverbs is missing"):
        Devices(RdmaSection(), "127.0.0.1").find()


@pytest.mark.skipif(not Path("/usr/include/infiniband/verbs.h").exists(), reason="needs libibverbs-dev")
def test_the_extension_is_built_and_refuses_a_device_that_is_not_there():
    with pytest.raises(RdmaError, match="cannot open a queue pair on gone0"):
        devices.load().open(GIDS[0]._replace(device="gone0"), 1, 1, True)


def test_mode_on_refuses_a_start_without_the_device(tmp_path):
    config = Config(node=NodeSection(str(tmp_path / "data")), rdma=RdmaSection("on", "gone0"))
    with pytest.raises(StartError, match=r'\[rdma\] mode is "on", but: .*the mode to "auto"') as caught:
        run.run(config, 0)
    assert caught.value.code is ExitCode.CONFIG and not (tmp_path / "data").exists()
