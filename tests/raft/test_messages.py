"""Every message has a handler and survives encoding, and no field value can crash a replica."""

# Proves: R13

import typing

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodedb_node.ids import NodeNumber
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft.core import HANDLERS
from nodedb_node.raft.messages import (
    CONFIG,
    DATA,
    ENTRY_BYTES_MAX,
    TERM_MAX,
    AppendEntries,
    AppendResponse,
    Configuration,
    Entry,
    InstallSnapshot,
    Message,
    RequestVote,
    Role,
    SnapshotResponse,
    TimeoutNow,
    VoteResponse,
)
from tests.raft.group import Group, header

MEMBERS = typing.get_args(Message.__value__)


def test_every_message_has_a_handler() -> None:
    assert set(HANDLERS) == set(MEMBERS)


def test_messages_have_unique_tags_and_the_same_header() -> None:
    tags = [member.__struct_config__.tag for member in MEMBERS]
    assert sorted(tags) == list(range(1, len(MEMBERS) + 1))
    assert len({member.__struct_fields__[:6] for member in MEMBERS}) == 1


@pytest.mark.parametrize("member", MEMBERS, ids=lambda member: member.__name__)
def test_messages_survive_their_encoding(member: type) -> None:
    samples = {int: 7, bool: True, bytes: b"x"}
    hints = {name: getattr(hint, "__value__", hint) for name, hint in typing.get_type_hints(member).items()}
    values = {
        name: samples.get(getattr(hints[name], "__supertype__", hints[name]), ()) for name in member.__struct_fields__
    }
    if member is AppendEntries:
        values |= {"runs": ((3, 2), (5, 4)), "entries": [Entry(2, 1, 3, b"abc")]}
    message = member(**values)
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(message), type=Message) == message


SMALL = st.integers(-1, 8)
NODE = st.integers(0, 4)
HEADER = {"group": st.just(1), "sender": NODE, "sender_replica": st.integers(0, 2), "receiver": st.just(1)}
HEADER |= {"receiver_replica": st.integers(0, 1), "term": SMALL}
ENTRY = st.builds(Entry, term=SMALL, kind=st.integers(0, 3), size_bytes=st.integers(-1, 5), data=st.binary(max_size=3))
ANY = st.one_of(
    st.builds(RequestVote, **HEADER, request=SMALL, last_index=SMALL, last_term=SMALL),
    st.builds(VoteResponse, **HEADER, request=SMALL, removed=st.booleans()),
    st.builds(
        AppendEntries,
        **HEADER,
        request=SMALL,
        prev_index=SMALL,
        prev_term=SMALL,
        last_index=SMALL,
        commit=SMALL,
        acked=SMALL,
        entries=st.lists(ENTRY, max_size=3),
    ),
    st.builds(AppendResponse, **HEADER, request=SMALL, index=SMALL, hint_term=SMALL, hint_index=SMALL),
    st.builds(TimeoutNow, **HEADER),
    st.builds(
        InstallSnapshot,
        **HEADER,
        request=SMALL,
        snapshot_index=SMALL,
        snapshot_term=SMALL,
        config_index=SMALL,
        configuration=st.binary(max_size=8),
    ),
    st.builds(SnapshotResponse, **HEADER, request=SMALL, index=SMALL),
)


@settings(max_examples=300, deadline=None)
@given(st.booleans(), st.lists(ANY, max_size=12))
def test_no_message_is_fatal(leading: bool, messages: list[Message]) -> None:
    """A bad message is dropped or refused, or halts the group with a reason. The invariants still hold."""
    group = Group(3)
    group.elect(1 if leading else 2)
    group.propose(1 if leading else 2, "a")
    group.settle()
    for message in messages:
        group[1].step(group.now_us, message)
        group[1].check_invariants()
        group[1].take_ready()
        group[1].check_invariants()


def wire(message: Message) -> Message:
    """Returns the message as a decoder would: with 64-bit integers, and any value in an untyped field."""
    return typing.cast(Message, msgspec.msgpack.decode(msgspec.msgpack.encode(message), type=Message))


def append(*entries: Entry, term: int = 1, prev: tuple[int, int] = (1, 1)) -> AppendEntries:
    """From node 1 to node 3."""
    return AppendEntries(*header(1, 3, term), 50, *prev, prev[0] + len(entries), 0, 0, (), entries)


def led() -> Group:
    """1 leads {1, 2, 3} in term 1, with one entry."""
    group = Group(3)
    group.elect(1)
    group.take(3)
    return group


def is_dropped(group: Group, message: Message) -> bool:
    """Checks that the message changed nothing and got no response."""
    raft = group[3]
    before = (raft.drops, raft.term, raft.leader, raft.log.last_index, raft.commit, len(raft.configs))
    raft.step(group.now_us, wire(message))
    group.check(3)
    after = (raft.drops, raft.term, raft.leader, raft.log.last_index, raft.commit, len(raft.configs))
    return after == (before[0] + 1, *before[1:]) and raft.take_ready() is None and not raft.halted


@pytest.mark.parametrize("data", [None, "x", 5, [1]], ids=repr)
def test_a_configuration_of_the_wrong_type_halts_only_its_group(data: typing.Any) -> None:
    group = led()
    group[3].step(group.now_us, wire(append(Entry(1, CONFIG, 1, data))))
    assert group[3].halted and group[3].log.last_index == 1


def test_a_configuration_without_voters_is_rejected() -> None:
    """An empty set has a trivial majority, so the replica would elect itself without votes."""
    nobody = Entry(1, CONFIG, 5, configurations.encode(Configuration()))
    group = led()
    group[3].step(group.now_us, wire(append(nobody)))
    assert group[3].halted and group[3].log.last_index == 1
    group.crash(3)
    disk = group.replicas[3].disk
    restored = disk.restored(entries=[*disk.entries, nobody])
    assert group._start(3, 0, disk, restored).raft.halted, "nor found in the log"


@pytest.mark.parametrize("size_bytes", [-1, ENTRY_BYTES_MAX + 1, 1 << 63, (1 << 64) - 1])
def test_an_append_with_an_impossible_entry_size_is_dropped(size_bytes: int) -> None:
    """The log's running total of sizes would overflow in the middle of the append."""
    entry = Entry(1, DATA, size_bytes, b"x")
    assert is_dropped(led(), append(Entry(1, DATA, 1, b"x"), entry, entry))


@pytest.mark.parametrize(
    "message",
    [
        append(Entry(0, DATA, 1, b"x"), prev=(0, 0)),
        append(Entry(2, DATA, 1, b"x"), Entry(1, DATA, 1, b"x"), term=2),
        append(Entry(2, DATA, 1, b"x")),
        append(prev=(1, 0)),
        append(prev=(0, 1)),
        append(term=0, prev=(0, 0)),
    ],
    ids=["zero", "falling", "of a term to come", "zero before", "nothing before", "of no term"],
)
def test_entry_terms_must_ascend_from_one_to_the_leader_s_term(message: AppendEntries) -> None:
    """An entry of term 0 in an empty log would, once compacted, prevent the next start."""
    group = Group(3)
    assert is_dropped(group, message)
    if message.term == 1:
        assert is_dropped(led(), message)


@pytest.mark.parametrize("term", [TERM_MAX + 1, (1 << 64) - 1])
def test_a_term_that_could_overflow_is_dropped(term: int) -> None:
    """The term would be stored, but its successor could not be, so the replica could never campaign."""
    group = led()
    row = (1, 9, 9, False, True)
    for message in (
        RequestVote(*header(1, 3, term), *row),
        VoteResponse(*header(1, 3, term), 1, False, False),
        append(term=term),
        AppendResponse(*header(1, 3, term), 1, True, 1),
        TimeoutNow(*header(1, 3, term)),
        InstallSnapshot(*header(1, 3, term), 1, 5, 1, 0, b""),
        SnapshotResponse(*header(1, 3, term), 1, True, 1),
    ):
        assert is_dropped(group, message), message
    group[1].lane_exception(group.now_us, NodeNumber(3), term)
    assert group[1].role == Role.LEADER and group[1].term == 1
