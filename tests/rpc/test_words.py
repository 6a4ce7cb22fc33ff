"""Greetings, statuses and types: golden bytes, versions, what is refused, any bytes."""

# Proves: M37

import re
from pathlib import Path

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodedb_node.ids import ClusterId, NodeId, Process
from nodedb_node.rpc import hello, messages, status
from nodedb_node.rpc.hello import (
    CloseReason,
    Hello,
    LocalIdentity,
    Refusal,
    decode_hello,
    negotiate_protocol_version,
    validate,
)
from tests.rpc.test_frame import golden

CLUSTER, ALICE, BOB = ClusterId("c" * 32), NodeId("a" * 40), NodeId("b" * 40)


def local(**other: object) -> LocalIdentity:
    fields = {"cluster_id": CLUSTER, "node_id": ALICE, "generation": 3, "nonce": b"n" * 16, "lane": Process(1)}
    return LocalIdentity(**{**fields, **other})  # type: ignore[arg-type]


def bobs(**other: object) -> Hello:
    return local(node_id=BOB, **other).hello(Process(0))


def test_golden_hello() -> None:
    """The stored greeting has only the first feature, and lacks the last field."""
    greeting = msgspec.structs.replace(local(software="0.1", version_max=1).hello(Process(2)), features=1, bulk=True)
    assert msgspec.msgpack.encode(msgspec.msgpack.decode(hello.encode(greeting))[:-1]) == golden("hello")
    assert decode_hello(golden("hello")) == greeting


STATUSES: list[status.AnyStatus] = [
    status.NotLeader(BOB, 7),
    status.Overloaded(20, "log queue"),
    status.DeadlineExceeded(),
    status.Unsupported(99),
    status.Internal("disk"),
    status.OutcomeUnknown("session ended"),
]


@pytest.mark.parametrize("one", STATUSES, ids=lambda one: type(one).__name__)
def test_golden_status(one: status.AnyStatus) -> None:
    assert status.encode(one) == golden(f"status.{type(one).__name__}")
    assert status.decode(status.encode(one)) == one


@pytest.mark.parametrize("name", ["WrongOwner", "StaleEpoch"])
def test_the_numbers_of_retired_statuses_stay_unused(name: str) -> None:
    assert isinstance(status.decode(golden(f"status.{name}")), status.Internal)


def test_every_status_says_whether_a_retry_is_safe() -> None:
    never = {type(one) for one in STATUSES} - {status.Internal, status.OutcomeUnknown}
    assert set(status.Refused.__args__) == never


@given(st.binary(max_size=64))
def test_any_bytes_are_a_status(raw: bytes) -> None:
    assert isinstance(status.decode(raw), status.Status)


def test_fields_added_by_a_newer_version_are_skipped() -> None:
    raw = msgspec.msgpack.encode([*msgspec.to_builtins(bobs(), builtin_types=(bytes,)), "new field", 5])
    assert decode_hello(raw) == bobs()
    assert status.decode(msgspec.msgpack.encode([6, 5, "new"])) == status.Unsupported(5)


@pytest.mark.parametrize(
    ("ours", "theirs", "version"),
    [((1, 1), (1, 1), 1), ((1, 3), (2, 5), 3), ((2, 4), (1, 2), 2), ((1, 1), (2, 3), None), ((4, 5), (1, 3), None)],
)
def test_the_highest_common_version(ours: tuple[int, int], theirs: tuple[int, int], version: int | None) -> None:
    found = negotiate_protocol_version(
        local(version_min=ours[0], version_max=ours[1]), bobs(version_min=theirs[0], version_max=theirs[1])
    )
    assert found == version if version else isinstance(found, Refusal) and found.why is CloseReason.VERSION


def test_a_greeting_must_match_the_cluster_and_the_certificate() -> None:
    assert validate(local(), bobs(), BOB, BOB) == hello.VERSION_MAX
    assert validate(local(), bobs(), None, None) == hello.VERSION_MAX
    cases = [
        (bobs(cluster_id=ClusterId("d" * 32)), BOB, None, CloseReason.CLUSTER_MISMATCH),
        (bobs(), ALICE, None, CloseReason.IDENTITY),
        (bobs(), BOB, NodeId("e" * 40), CloseReason.IDENTITY),
    ]
    for peer, certified, dialled, why in cases:
        found = validate(local(), peer, certified, dialled)
        assert isinstance(found, Refusal)
        assert found.why is why


@pytest.mark.parametrize(
    "change",
    [
        {"magic": b"HTTP/1.1"},
        {"version_min": 3, "version_max": 2},
        {"version_min": 0},
        {"nonce": b"short"},
        {"generation": 0},
    ],
)
def test_malformed_greetings_are_refused(change: dict[str, object]) -> None:
    found = decode_hello(hello.encode(msgspec.structs.replace(bobs(), **change)))
    assert isinstance(found, Refusal)
    assert found.why is CloseReason.GARBLED


@given(st.binary(max_size=200))
def test_any_bytes_are_a_greeting_or_refused(raw: bytes) -> None:
    assert isinstance(decode_hello(raw), Hello | Refusal)


def test_every_type_of_message_is_described() -> None:
    lanes = (Path(__file__).resolve().parents[2] / "docs/internals/formats/lanes.md").read_text()
    table = lanes[lanes.index("## Types") : lanes.index("## Statuses")]
    described = {
        int(number) for row in re.findall(r"^\| ([\d, ]+) \|", table, re.MULTILINE) for number in row.split(",")
    }
    assert described == set(messages.Type)
