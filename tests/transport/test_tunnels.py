"""Lanes over TCP. A filter on the UDP sockets stands for the firewall, so these tests need no root."""

# Proves: N29

import ctypes
import random
import select
import socket
import struct
from contextlib import ExitStack, closing

import pytest

from nodedb_node.native.udp import UdpSocket, bind_socket
from nodedb_node.transport import peer_port, tunnels
from tests.conformance.transport import is_connected, received_bodies, send
from tests.seeds import run_seed
from tests.transport.kit import CARRIERS, NODES, QuicPlayer, QuicStage
from tools.support.ports import free_ports

SO_ATTACH_FILTER = 26


def set_udp(player, passes, bytes_max=65_535):
    """The filter loads the length, jumps if that is too large, and accepts or drops."""
    steps = [(0x80, 0, 0, 0), (0x25, 1, 0, bytes_max), (6, 0, 0, 0xFFFFFFFF * passes), (6, 0, 0, 0)]
    program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    player.endpoint.udp._socket.setsockopt(
        socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(steps), ctypes.addressof(program))
    )


class Stage(QuicStage):
    def start(self, node_id):
        self.players.append(player := QuicPlayer(self, node_id, 1, free_ports(1)))
        player.endpoint.enable_tcp_fallback()
        player.tunnels, player.port = player.endpoint.tunnels, peer_port.PeerPort(*player.endpoint.udp.address)
        player.port.on_tunnel = player.tunnels.accept
        player.port.update(self.loop)
        set_udp(player, False)
        return player

    def close(self):
        for player in self.players:
            player.port.on_tunnel = None
            player.port.update(self.loop)
        super().close()


@pytest.fixture
def stage(monkeypatch):
    monkeypatch.setattr(tunnels, "TICK_S", 0.02)
    monkeypatch.setattr(tunnels, "SILENCE_S", 0.2)
    with closing(Stage(carriers=CARRIERS["ngtcp2 and aioquic"])) as made:
        yield made


def test_a_lane_uses_tcp_until_udp_works_both_ways(stage):
    one, two = stage.start(NODES[0]), stage.start(NODES[1])
    for player, peer in ((one, two), (two, one)):
        player.transport.add_peer(peer.node_id, 0, peer.address)
    stage.run(lambda: one.tunnels.in_use and two.tunnels.in_use)
    set_udp(one, True)
    stage.run(lambda: any(tunnel.peer_hears_udp_s > 0 for tunnel in two.tunnels._tunnels.values()))
    assert one.tunnels._tunnels
    set_udp(two, True)
    stage.run(lambda: not one.tunnels._tunnels and not two.tunnels._tunnels and one.endpoint.connections())


@pytest.mark.parametrize("sender", [0, 1])
def test_a_session_uses_tcp_while_only_small_datagrams_pass(stage, monkeypatch, sender):
    monkeypatch.setattr(tunnels, "STALL_S", 0.1)
    players = [stage.start(node) for node in NODES[:2]]
    one, two = players[sender], players[1 - sender]
    for player, peer in ((one, two), (two, one)):
        set_udp(player, True)
        player.transport.add_peer(peer.node_id, 0, peer.address)
    stage.run(lambda: is_connected(one, two.node_id) and not one.tunnels._tunnels)
    set_udp(two, True, 1180)

    def has_delivered_by_tcp():
        send(one, two.node_id, bytes(2000))
        one.tunnels.dial_stalled_peers()
        return received_bodies(two) and one.tunnels.in_use and two.tunnels.in_use

    stage.run(has_delivered_by_tcp)
    set_udp(two, True)
    stage.run(lambda: not one.tunnels._tunnels and not two.tunnels._tunnels)


def test_small_datagrams_do_not_answer_a_dial(stage):
    one, two = stage.start(NODES[0]), stage.start(NODES[1])
    set_udp(one, True, 1180)
    one.endpoint.listen(b"\0swim", lambda *_: None)
    one.transport.add_peer(two.node_id, 0, two.address)
    stage.run(lambda: two.endpoint.udp.send(one.endpoint.udp.address, b"\0swim!", 6) or one.tunnels.in_use)


def test_a_tunnel_admits_nobody_whom_the_lanes_refuse(stage):
    stage.authority.removed.add(NODES[1])
    one, removed = stage.start(NODES[0]), stage.start(NODES[1])
    removed.transport.add_peer(one.node_id, 0, one.address)
    stage.run(lambda: one.endpoint.refused)
    assert not one.endpoint.connections()


@pytest.mark.parametrize("first", [b"N", peer_port.MAGIC + b"\x05\0noise"])
def test_connections_without_a_session_are_bounded_in_number_and_time(stage, monkeypatch, first):
    for module, name in ((tunnels, "UNUSED"), (peer_port, "SILENT")):
        monkeypatch.setattr(module, f"{name}_MAX", 3)
        monkeypatch.setattr(module, f"{name}_S", 0.3)
    one, ended, most = stage.start(NODES[0]), select.poll(), []

    def have_all_ended():
        most.append(max(len(one.tunnels._tunnels), len(one.port._silent)))
        return len(ended.poll(0)) == 10

    with ExitStack() as stack:
        for _ in range(10):
            stranger = stack.enter_context(socket.create_connection(one.endpoint.udp.address))
            stranger.send(first)
            ended.register(stranger, select.POLLRDHUP)
        stage.run(have_all_ended)
    assert max(most) <= 3


def test_a_full_connection_loses_only_whole_datagrams():
    rng = random.Random(run_seed())
    sent = [rng.randbytes(rng.choice([8, 1200, 65_000])) for _ in range(600)]
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", free_ports(1))))
        ends = stack.enter_context(socket.create_connection(listener.getsockname())), listener.accept()[0]
        one, two = (stack.enter_context(closing(UdpSocket(bind_socket("127.0.0.1", 0), 1 << 16))) for _ in ends)
        ends[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)
        peer, _first = one.attach_tunnel(ends[0].fileno())
        _, _second = two.attach_tunnel(stack.enter_context(ends[1]).fileno())
        for datagram in sent:
            one.send(peer, datagram, len(datagram))
        received = []
        while b"end" not in received:
            one.send(peer, b"end", 3)
            select.select([two], [], [], 0.01)
            received += [datagram for datagram, _ in two.receive()]
    places = [sent.index(datagram) for datagram in received if datagram != b"end"]
    assert places == sorted(set(places)) and 0 < len(places) < len(sent)
