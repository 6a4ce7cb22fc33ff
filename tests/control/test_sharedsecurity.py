"""What two nodes change of the certificates at the same time is kept of both."""

from typing import Any

import msgspec
from msgspec.structs import replace

from nodedb_node.control.documents import ReplicatedMetadata
from nodedb_node.control.sharedsecurity import SharedSecurity, three_way_merge
from nodedb_node.membership import documents
from nodedb_node.membership.documents import MetadataDocument, SecurityDocument
from nodedb_node.metadata.security import EMPTY, AuthorityRow, NodeRow, SecurityState
from nodedb_node.metadata.securitycatalog import encode_state

KEY, NODE = b"authority/x", b"node/a"


def authority(number: int, **wrapped: bytes) -> bytes:
    row = AuthorityRow(fingerprint=b"x", certificate=b"c", crl=b"%d" % number, crl_number=number, wrapped=wrapped)
    return msgspec.msgpack.encode(row)


def test_keys_sealed_for_two_nodes_at_once_are_kept_for_both_and_removed_ones_stay_so() -> None:
    base, ours = authority(1, a=b"1", z=b"9"), authority(1, a=b"1", b=b"2")
    theirs = authority(2, a=b"1", c=b"3", z=b"9")
    row = msgspec.msgpack.decode(three_way_merge({KEY: base}, {KEY: ours}, {KEY: theirs})[KEY], type=AuthorityRow)
    assert row.wrapped == {"a": b"1", "b": b"2", "c": b"3"} and (row.crl, row.crl_number) == (b"2", 2)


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
