"""What two nodes change of the certificates at the same time is kept of both."""

import random
from typing import Any

import msgspec
from msgspec.structs import replace

from nodedb_node.control.documents import ReplicatedMetadata
from nodedb_node.control.sharedsecurity import SharedSecurity, three_way_merge
from nodedb_node.membership import documents
from nodedb_node.membership.documents import MetadataDocument, ReplaceDocument, ReplaceDocumentReply, SecurityDocument
from nodedb_node.metadata.security import EMPTY, AuthorityRow, DropPin, NodeRow, ReencryptCaKey, SecurityState, apply
from nodedb_node.metadata.securitycatalog import encode_state
from tests.seeds import rounds

KEY, NODE = b"authority/x", b"node/a"


def authority(number: int, **wrapped: bytes) -> bytes:
    row = AuthorityRow(fingerprint=b"x", certificate=b"c", crl=b"%d" % number, crl_number=number, wrapped=wrapped)
    return msgspec.msgpack.encode(row)


def test_keys_sealed_for_two_nodes_at_once_are_kept_for_both_and_removed_ones_stay_so() -> None:
    base, ours = authority(1, a=b"1", z=b"9"), authority(1, a=b"1", b=b"2")
    theirs = authority(2, a=b"1", c=b"3", z=b"9")
    row = msgspec.msgpack.decode(three_way_merge({KEY: base}, {KEY: ours}, {KEY: theirs})[KEY], type=AuthorityRow)
    assert row.wrapped == {"a": b"1", "b": b"2", "c": b"3"} and (row.crl, row.crl_number) == (b"2", 2)


def test_a_key_that_was_sealed_again_is_kept_beside_a_new_holder():
    base, ours, theirs = authority(1, a=b"old"), authority(1, a=b"old", b=b"2"), authority(1, a=b"new")
    row = msgspec.msgpack.decode(three_way_merge({KEY: base}, {KEY: ours}, {KEY: theirs})[KEY], type=AuthorityRow)
    assert row.wrapped == {"a": b"new", "b": b"2"}


def test_a_pin_and_an_acknowledgement_of_one_node_do_not_undo_each_other() -> None:
    rows = [NodeRow(node_id="a"), NodeRow(node_id="a", pins=(b"p",)), NodeRow(node_id="a", acknowledged=7)]
    base, ours, theirs = ({NODE: msgspec.msgpack.encode(row)} for row in rows)
    expected = NodeRow(node_id="a", pins=(b"p",), acknowledged=7)
    assert msgspec.msgpack.decode(three_way_merge(base, ours, theirs)[NODE], type=NodeRow) == expected


class Store:
    """A node's own catalog of certificates."""

    def __init__(self, state: SecurityState) -> None:
        self.state = state

    def read(self) -> SecurityState:
        return self.state

    def adopt(self, expected: int, state: SecurityState) -> bool:
        assert expected == self.state.generation
        self.state = state
        return True


def test_a_generation_names_one_state_of_a_node() -> None:
    """Two nodes made generation 5 at once: whoever takes the other's over has to notice that something changed."""

    def known(name: str) -> SecurityState:
        return replace(EMPTY, generation=5, nodes={name: NodeRow(node_id=name, pins=(b"p",))})

    def tell(version: int, state: SecurityState) -> None:
        data = documents.encode_with_cluster_id("c", SecurityDocument(encode_state(state)))
        shared.handle_reports([msgspec.msgpack.encode(MetadataDocument(documents.SECURITY, version, data))])

    shared = ReplicatedMetadata("c", lambda *_: True, {}, lambda _: None)
    store: Any = Store(known("a"))
    security = SharedSecurity(store, shared)
    tell(1, known("a"))
    security.synchronize()
    assert store.state == known("a")
    tell(2, known("b"))
    security.synchronize()
    assert store.state.nodes.keys() == {"b"} and store.state.generation > 5


class Member:
    """A node whose requests and replies wait in lists until the test delivers them."""

    def __init__(self, cluster, state):
        self.cluster, self.store, self.requests, self.replies = cluster, Store(state), [], []
        self.metadata = ReplicatedMetadata("c", self.send, {}, lambda _: None)
        self.security = SharedSecurity(self.store, self.metadata)
        self.receive()
        self.security.synchronize()

    def send(self, kind, request, data):
        self.requests.append((request, msgspec.msgpack.decode(data, type=ReplaceDocument)))
        return True

    def commit(self):
        while self.requests:
            request, replacement = self.requests.pop()
            is_done = replacement.expected == self.cluster.document.version
            if is_done:
                self.cluster.document = MetadataDocument(documents.SECURITY, replacement.expected + 1, replacement.data)
            self.replies.append((request, msgspec.msgpack.encode(ReplaceDocumentReply(is_done))))

    def receive(self):
        self.metadata.handle_reports([msgspec.msgpack.encode(self.cluster.document)])
        while self.replies:
            self.metadata.handle_message(documents.REPLACED, *self.replies.pop())

    def exchange(self):
        self.receive()
        self.security.synchronize()
        self.commit()

    def reseal(self, rng):
        self.store.state = apply(self.store.state, ReencryptCaKey(b"x", {"a": rng.randbytes(4)}))

    def add_pin(self, pin):
        state = self.store.state
        row = replace(state.nodes["a"], pins=(*state.nodes["a"].pins, pin))
        self.store.state = replace(state, generation=state.generation + 1, nodes={"a": row})


class Cluster:
    def __init__(self):
        row = msgspec.msgpack.decode(authority(1, a=b"1"), type=AuthorityRow)
        nodes = {"a": NodeRow(node_id="a", sealing_key=b"k")}
        state = replace(EMPTY, generation=1, authorities={b"x": row}, nodes=nodes)
        data = documents.encode_with_cluster_id("c", SecurityDocument(encode_state(state)))
        self.document = MetadataDocument(documents.SECURITY, 1, data)
        self.members = [Member(self, state) for _ in range(3)]

    def settle(self):
        """Lets the members take turns, as their timers do, and checks that they stop writing."""
        for member in self.members * 4:
            member.exchange()
        version = self.document.version
        for member in self.members:
            member.exchange()
        assert self.document.version == version
        assert all(member.store.state.authorities == self.members[0].store.state.authorities for member in self.members)


def test_two_nodes_that_changed_one_value_stop_replacing_each_others():
    cluster, rng = Cluster(), random.Random(1)
    for member in cluster.members[:2]:
        member.reseal(rng)
    cluster.settle()


def test_a_pin_stays_dropped_although_its_author_never_saw_it_in_the_replicated_copy():
    cluster = Cluster()
    author, other, _ = cluster.members
    author.add_pin(b"p")
    author.exchange()
    other.exchange()
    other.store.state = apply(other.store.state, DropPin("a", b"p"))
    other.exchange()
    cluster.settle()
    assert [member.store.state.nodes["a"].pins for member in cluster.members] == [(), (), ()]


def test_random_changes_are_all_kept_and_the_nodes_then_stop_writing():
    for rng in rounds(200):
        cluster, pins = Cluster(), set()
        for _ in range(40):
            member, chance = rng.choice(cluster.members), rng.random()
            known_pins = member.store.state.nodes["a"].pins
            if chance < 0.1:
                member.reseal(rng)
            elif chance < 0.2:
                pin = rng.randbytes(8)
                member.add_pin(pin)
                pins.add(pin)
            elif chance < 0.3 and known_pins:
                pin = rng.choice(known_pins)
                member.store.state = apply(member.store.state, DropPin("a", pin))
                pins.discard(pin)
            else:
                rng.choice([member.receive, member.security.synchronize, member.commit, member.exchange])()
        cluster.settle()
        assert [set(member.store.state.nodes["a"].pins) for member in cluster.members] == [pins] * 3
