"""Snapshots by RDMA between the real sender and receiver, on the twin of verbs and in virtual time."""

# Proves: M32

import random
import select
from collections import deque
from types import SimpleNamespace

import msgspec
import pytest

from nodedb_node.ids import NodeId, Process
from nodedb_node.multiraft.snapshot.carrier import AVOID_US, SnapshotCarrier
from nodedb_node.multiraft.snapshot.limits import SendWindow
from nodedb_node.multiraft.snapshot.messages import Chunk, Message, Offer
from nodedb_node.rpc import rdma
from nodedb_node.rpc.frame import Kind
from nodedb_node.rpc.messages import Type
from nodedb_node.rpc.status import OutcomeUnknown, Unsupported
from nodedb_node.rpc.verbs import RdmaError
from nodedb_node.transport.interface import Answer, ReceivedMessage
from nodedb_node.transport.rdma.channel import Writer, decode_reply_or_raise
from nodedb_node.transport.rdma.windows import IDLE_TICKS, WINDOWS_MAX, ReceiveWindows
from tests.multiraft.snapshot.link import LIMITS, Link, manifest_of
from tests.seeds import run_seed
from tests.transport.rdma import twin

DATA = random.Random(1).randbytes(30_500)
PEER, LANE = NodeId("a" * 40), Process(1)
decode = msgspec.msgpack.Decoder(list[Message]).decode


def arrival(body):
    return ReceivedMessage(PEER, LANE, 1, Kind.QUERY, Type.RDMA, body, 7, 0, 1)


def no_device(*_):
    raise RdmaError("no RDMA device")


class RdmaLink(Link):
    """Link with a carrier in front of the sender and windows in front of the receiver. It is their loop and lane."""

    def __init__(self, directory, fault=lambda arrival: None, without=None):
        super().__init__(DATA, limits=LIMITS._replace(stall_us=2_000_000, offers_max=10))
        verbs = twin.Faulty(twin.Twin(directory), fault)
        self.open_pair = lambda *shape: verbs.open(twin.GID, *shape)
        self.sent, self.received = (SimpleNamespace(rdma_bytes=0, rdma_fallbacks=0) for _ in range(2))
        self.directory, self.readers, self.lane, self.ways, self.lane_chunks = directory, {}, deque(), [], []
        sending, receiving = (no_device if without == side else self.open_pair for side in ("sender", "receiver"))
        self.carrier = SnapshotCarrier(self.limits, self, sending, self, self.sent, lambda: self.now_us)
        self.windows = ReceiveWindows(
            receiving, self, self.received, self.rng.randbytes, lambda got: self.receive(got.body)
        )
        self.answer = lambda body: Answer(self.windows.answer(arrival(body)))

    def add_reader(self, fd, callback):
        self.readers[fd] = callback

    def remove_reader(self, fd):
        del self.readers[fd]

    def send_on_lane(self, member, body):
        self.lane_chunks += [message.number for message in decode(body) if isinstance(message, Chunk)]
        self.lane.append(lambda: self.receive(body))

    def ask_rdma(self, member, body, done):
        self.lane.append(lambda: done(self.answer(body)))

    def receive(self, body):
        self.network += [(2, message) for message in decode(body)]

    def post(self, to, message):
        if to == 2:
            self.carrier.send(2, message)
        else:
            self.network.append((to, message))

    def deliver(self):
        if self.network[0][0] == 1:
            self.carrier.on_receiver_reply(2, self.network[0][1])
        super().deliver()

    def drain(self):
        for _ in range(2):  # a read's chunk is among the next outputs
            super().drain()
        while self.lane or (ready := self._ready()):
            (self.lane.popleft() if self.lane else self.readers[ready])()
        if (way := self.carrier.transport_in_use(1, self.manifest.group)).carrier and way not in self.ways[-1:]:
            self.ways.append(way)

    def _ready(self):
        poll = select.poll()
        for fd in self.readers:
            poll.register(fd, select.POLLIN)
        return next((fd for fd, _ in poll.poll(0)), None)

    def transfer(self):
        """Sends a newer snapshot to its end, and checks that it was installed and that nothing is left open."""
        self.manifest = manifest_of(DATA, index=self.applied_index + 1)
        self.finished, self.ways, self.lane_chunks = [], [], []
        self.start()
        self.run()
        assert [row.reason for row in self.finished] == [None] and self.installed[-1] == self.manifest
        assert self.is_closed()

    def is_closed(self):
        self.drain()
        return not self.readers and not list(self.directory.iterdir())

    def begin(self):
        self.start()
        while not self.received.rdma_bytes:
            self.step()


def test_all_chunks_travel_sealed_by_rdma(tmp_path):
    windows = []
    link = RdmaLink(tmp_path, lambda _: windows.extend(path.read_bytes() for path in tmp_path.glob("*.window")))
    link.transfer()
    assert link.ways == [("rdma", "")] and link.lane_chunks == [] and link.sent.rdma_fallbacks == 0
    assert len(DATA) < link.sent.rdma_bytes == link.received.rdma_bytes
    assert any(map(any, windows)) and not any(DATA[:16] in window for window in windows)


@pytest.mark.parametrize(
    ("fault", "reason"),
    [("stop", "the queue pair failed"), ("damage", "the queue pair failed"), ("lose", "no progress for 2 s")],
)
def test_after_a_fault_the_transfer_continues_by_quic_where_it_was(tmp_path, fault, reason):
    link = RdmaLink(tmp_path, lambda arrival: fault if arrival == 13 else None)
    link.transfer()
    assert [way.carrier for way in link.ways] == ["rdma", "quic"] and link.sent.rdma_fallbacks == 1
    assert reason in link.ways[-1].reason
    assert 9 <= link.lane_chunks[0] <= 16 and link.lane_chunks == list(range(link.lane_chunks[0], 31))


def test_a_peer_gets_quic_for_ten_minutes_after_a_fault(tmp_path):
    faults = iter(["stop"])
    link = RdmaLink(tmp_path, lambda _: next(faults, None))
    link.transfer()
    link.now_us += AVOID_US - 10_000_000
    link.transfer()
    assert link.ways == [("quic", f"RDMA failed recently: the queue pair failed: {twin.UNANSWERED}")]
    link.now_us += 10_000_000
    link.transfer()
    assert link.ways == [("rdma", "")] and link.sent.rdma_fallbacks == 1


@pytest.mark.parametrize("failing", [1, 2], ids=["receiver", "sender"])
def test_a_connection_that_failed_is_not_tried_for_each_snapshot(tmp_path, monkeypatch, failing):
    attempts, real = [], twin.TwinPair.connect

    def connect(pair, peer):
        attempts.append(peer)
        if len(attempts) == failing:
            raise RdmaError("no route")
        real(pair, peer)

    monkeypatch.setattr(twin.TwinPair, "connect", connect)
    link = RdmaLink(tmp_path)
    link.transfer()
    link.transfer()
    assert len(attempts) == failing and "RDMA failed recently" in link.ways[0].reason
    link.now_us += AVOID_US
    link.transfer()
    assert link.ways == [("rdma", "")]


def test_a_repeated_write_is_delivered_once(tmp_path):
    link = RdmaLink(tmp_path, lambda _: "repeat")
    link.transfer()
    assert link.ways == [("rdma", "")] and link.received.rdma_bytes == link.sent.rdma_bytes


def test_a_snapshot_arrives_through_any_mix_of_faults(tmp_path):
    rng = random.Random(run_seed())
    link = RdmaLink(tmp_path, lambda _: rng.choices(["lose", "damage", "stop", "repeat", None], [1, 1, 1, 20, 60])[0])
    for _ in range(30):
        link.transfer()
        link.now_us += AVOID_US


@pytest.mark.parametrize(
    ("without", "answer", "reason"),
    [
        ("sender", None, "no RDMA device"),
        ("receiver", None, "node 1: no RDMA device"),
        (None, Unsupported(Type.RDMA), "node 1 runs a version without RDMA"),
        (None, OutcomeUnknown(), "node 1 did not answer"),
        (None, Answer(b"\xc1"), "node 1 sent a malformed reply"),
        (None, Answer(rdma.encode(rdma.ReceivedBytes(1))), "has no window"),
    ],
)
def test_without_rdma_on_either_side_the_lane_carries_all_and_the_reason_is_known(tmp_path, without, answer, reason):
    link = RdmaLink(tmp_path, without=without)
    if answer is not None:
        link.answer = lambda _: answer
    link.transfer()
    ((carrier, why),) = link.ways
    assert carrier == "quic" and reason in why
    assert link.lane_chunks == list(range(31)) and (link.sent.rdma_bytes, link.sent.rdma_fallbacks) == (0, 0)


def test_offers_during_a_long_install_are_no_fault(tmp_path):
    link = RdmaLink(tmp_path)
    link.install = lambda manifest, data: None
    link.start()
    while link.now_us < 3 * link.limits.stall_us:
        link.step()
    assert link.ways == [("rdma", "")] and link.sent.rdma_fallbacks == 0 and link.is_closed()


@pytest.mark.parametrize("end", ["sender stops", "lane ends", "writer vanishes", "newer transfer"])
def test_an_unfinished_transfer_leaves_no_window(tmp_path, end):
    link = RdmaLink(tmp_path)
    link.begin()
    link.sender.stop(link.now_us, link.manifest.group)
    if end == "newer transfer":
        link.carrier.send(2, Offer(link.manifest.group, link.term, 2000, link.manifest, 0))
        link.drain()
        assert len(link.readers) == 2
    if end in ("lane ends", "writer vanishes"):
        link.answer = lambda _: OutcomeUnknown()
        link.carrier.peer_down(2)
    if end == "lane ends":
        link.windows.peer_down(PEER, LANE)
    for _ in range(IDLE_TICKS + 1 if end == "writer vanishes" else 0):
        link.windows.tick()
    link.now_us += link.limits.patience_us + 1
    link.carrier.tick()
    assert link.is_closed() and link.sent.rdma_fallbacks == 0


def test_windows_refuse_what_they_cannot_hold_or_understand(tmp_path):
    link = RdmaLink(tmp_path)
    writer = Writer(link.open_pair, 0, Type.SNAPSHOT, 2, 100)

    def refusal(**changes):
        with pytest.raises(RdmaError) as caught:
            decode_reply_or_raise(link.answer(rdma.encode(msgspec.structs.replace(writer.request, **changes))), "peer")
        return str(caught.value)

    assert "do not travel by RDMA" in refusal(carries=Type.COMMANDS)
    assert "too large" in refusal(slot_bytes=1 << 40)
    assert "too large" in refusal(slots=1000)
    assert "malformed" in refusal(slots=0)
    assert "malformed" in refusal(writer=msgspec.structs.replace(writer.request.writer, gid=b"short"))
    assert link.answer(rdma.encode(rdma.GetReceivedBytes(9))).body == rdma.encode(
        rdma.ChannelRefused("the RDMA window has been closed")
    )
    for channel in range(1, WINDOWS_MAX + 1):
        decode_reply_or_raise(
            link.answer(rdma.encode(msgspec.structs.replace(writer.request, channel=channel))), "peer"
        )
    assert "in use" in refusal()
    link.windows.close()
    writer.pair.close()
    assert link.is_closed()


def test_chunks_of_a_grown_window_wait_for_their_slots(tmp_path, monkeypatch):
    monkeypatch.setattr(SendWindow, "chunks", lambda *_: LIMITS.window_chunks_max)
    link = RdmaLink(tmp_path)
    link.transfer()
    assert link.lane_chunks == [] and link.sent.rdma_fallbacks == 0
    assert link.sent_chunks == [*range(link.manifest.chunks)]
