"""What members are sent: entries from the tail in memory, older ones from the log's files; and who serves clients."""

from types import SimpleNamespace
from typing import Any

import pytest

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.multiraft import wire
from nodedb_node.multiraft.exchange import RaftOutbox
from nodedb_node.multiraft.messages import RaftOutput
from nodedb_node.multiraft.names import MemberMap
from nodedb_node.multiraft.service import LeaderTracker
from nodedb_node.raft.messages import LEADER, AppendEntries, AppendResponse, ReplicaId
from nodedb_node.rpc.frame import Kind

GROUP, PEER = GroupId(3), NodeNumber(2)


def parts(first: int, last: int) -> bytes:
    """Entries as members are sent them; each holds its index."""
    return b"".join(wire.PART.pack(4, 1) + index.to_bytes(4, "little") for index in range(first, last + 1))


class NoGroups:
    def groups(self) -> tuple[GroupId, ...]:
        return ()


class Tail:
    """A machine that keeps the entries from `first` on."""

    def __init__(self, first: int) -> None:
        self.first = first

    def kept_from(self, group: int) -> int:
        return self.first

    def entries_bytes(self, group: int, first: int, last: int) -> int:
        return len(parts(first, last)) if self.first and first >= self.first else 0

    def entries(self, group: int, first: int, last: int, buffer: Any, at: int) -> None:
        data = parts(first, last)
        buffer[at : at + len(data)] = data


class Sent:
    def __init__(self) -> None:
        self.bodies: list[bytes] = []

    def send(self, member: NodeNumber, kind: Kind, body: bytes) -> None:
        assert member == PEER
        self.bodies.append(body)


@pytest.mark.parametrize("kept_from", [0, 1, 3, 5, 6, 7])
def test_what_is_not_yet_in_the_files_is_sent_from_the_tail(kept_from: int) -> None:
    """A member that is behind asks for entries 3 to 6. Those in the tail may still be on their way to the disk."""
    read: list[tuple[int, int]] = []

    def older(group: int, first: int, last: int) -> bytes:
        assert not kept_from or last < kept_from, "these may not be on the disk yet"
        read.append((first, last))
        return parts(first, last)

    members = Sent()
    exchange = RaftOutbox(NoGroups(), Tail(kept_from), older, lambda _: False)
    exchange.connect(members)
    append = AppendEntries(GROUP, NodeNumber(1), ReplicaId(1), PEER, ReplicaId(2), 1, 1, 2, 1, 6, 2, 2, ((3, 1),))
    exchange.queue_output(RaftOutput(1, [], {PEER: [append]}, {}, [], {}, [], []))
    exchange.send(0)
    [found] = [message for body in members.bodies for message in wire.decode_messages(body)]
    assert [int.from_bytes(entry.data, "little") for entry in found.entries] == [3, 4, 5, 6]
    assert len(read) <= 1, "read once, not again for copying"


def test_acknowledgements_wait_while_the_backlog_is_full() -> None:
    members, full = Sent(), {GROUP}
    exchange = RaftOutbox(NoGroups(), Tail(1), lambda *_: b"", full.__contains__)
    exchange.connect(members)
    ends = (NodeNumber(1), ReplicaId(1), PEER, ReplicaId(2))
    responses = [AppendResponse(group, *ends, 1, n, True, n) for n, group in enumerate((GROUP, GROUP, GroupId(4)), 1)]
    exchange.queue_output(RaftOutput(1, [], {}, {PEER: responses}, [], {}, [], []))
    exchange.release_durable_messages(1)
    exchange.send(0)
    full.clear()
    exchange.send(0)
    assert [*map(wire.decode_messages, members.bodies)] == [[responses[2]], [responses[1]]]


def test_an_append_without_entries_does_not_overtake_those_before_it() -> None:
    """The news of a commit follows the entries: a frame of another class may come before them, and be refused."""
    head = (GROUP, NodeNumber(1), ReplicaId(1), PEER, ReplicaId(2), 1)
    entries = AppendEntries(*head, 1, 2, 1, 3, 2, 2, ((3, 1),))
    news = AppendEntries(*head, 2, 3, 1, 3, 3, 2, ())
    tail = Tail(1)

    def fill(group: int, first: int, last: int, buffer: Any, at: int) -> int:
        if buffer is not None:
            tail.entries(group, first, last, buffer, at)
        return tail.entries_bytes(group, first, last)

    for messages in ([entries], [news], [entries, news]):
        [(kind, body)] = wire.encode_frames(messages, fill)
        assert kind == Kind.LOG
        assert [message.request for message in wire.decode_messages(body)] == [m.request for m in messages]


@pytest.mark.parametrize(
    ("known", "removed", "told", "leader"),
    [
        ((4, 1), False, (5, 3), (5, 3)),  # its replica was taken away, and it has not heard of that
        ((4, 1), True, (4, 3), (4, 3)),
        ((4, 0), False, (4, 3), (4, 3)),
        ((4, 1), False, (3, 3), (4, 1)),
        ((4, 1), False, (5, 2), (4, 1)),  # that was itself
    ],
)
def test_the_newest_word_of_a_leader_counts(
    known: tuple[int, int], removed: bool, told: tuple[int, int], leader: tuple[int, int]
) -> None:
    raft = SimpleNamespace(term=known[0], leader=known[1], removed=removed)
    multi = SimpleNamespace(node=NodeNumber(2), names=MemberMap(NodeNumber(1)), groups=tuple, peek=lambda _: raft)
    service = LeaderTracker(multi, lambda *_: None)
    service.add(GROUP)
    service.on_leader_report(GROUP, told[0], NodeNumber(told[1]))
    assert service.leader_of(GROUP) == leader


def test_a_new_leader_s_lease_is_told_as_soon_as_there_is_one() -> None:
    """Clients wait for it: nothing else may happen in the group meanwhile."""
    lease = [0]
    raft = SimpleNamespace(
        members={2: None},
        term=4,
        leader=NodeNumber(2),
        removed=False,
        role=LEADER,
        transfer_to=0,
        lease_until_us=lambda now_us: lease[0],
    )
    served: list[tuple[int, ...]] = []
    multi = SimpleNamespace(node=NodeNumber(2), names=MemberMap(NodeNumber(1)), groups=tuple, peek=lambda _: raft)
    service = LeaderTracker(multi, lambda *row: served.append(row))
    service.add(GROUP)
    for lease[0] in (0, 0, 700, 800):
        service.update_engine(1)
    assert served == [(GROUP, True, 0, 4, 2), (GROUP, True, 700, 4, 2)]
