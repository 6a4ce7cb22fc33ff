"""The series of remote write expire and take any value, while all others keep the meaning that Redis gives them."""

import struct

import pytest

from nodedb_node.membership import levels
from tests.clients.command_harness import Harness
from tests.clients.test_series_model import run

KEY, LABELS = "up:2v2H2R5TbOAuoMWT", ("LABELS", "__name__", "up", "instance", "a:9100", "job", "node")
NOW = 1_000_000  # the harness's time
INVALID = ["-ERR TSDB: invalid value"]


@pytest.fixture(autouse=True)
def without_the_series(harness: Harness) -> None:
    run(harness, "DEL", KEY)


def lifetime_after(harness: Harness, command: str, *words: object) -> int:
    run(harness, command, KEY, *words)
    return run(harness, "PTTL", KEY)


def test_samples_renew_the_expiry_once_its_slack_is_used(harness: Harness) -> None:
    assert lifetime_after(harness, "TS.CREATE", "RETENTION", 1000, *LABELS) == 1100
    times = (5, NOW + 100, NOW + 101, NOW)
    assert [lifetime_after(harness, "TS.MADD", ts, 1) for ts in times] == [1100, 1100, 1201, 1201]
    assert lifetime_after(harness, "TS.MADD", (1 << 63) - 1, 1) > 1 << 47


def test_the_expiry_follows_a_change_of_the_series(harness: Harness) -> None:
    run(harness, "TS.CREATE", KEY, *LABELS)
    assert lifetime_after(harness, "TS.MADD", NOW, 1) == -1
    assert [lifetime_after(harness, "TS.ALTER", "RETENTION", ms) for ms in (500, 100, 0, 10)] == [550, 110, -1, 11]
    assert lifetime_after(harness, "TS.ALTER", "LABELS", "a", "b") == -1  # samples would no longer renew it


def test_a_series_of_an_older_version_joins_in_with_its_next_sample(harness: Harness) -> None:
    harness.level(levels.PROMETHEUS - 1)
    run(harness, "TS.CREATE", KEY, "RETENTION", 1000, *LABELS)
    assert lifetime_after(harness, "TS.MADD", 1, "NaN") == -1 and run(harness, "TS.MADD", KEY, 2, "+Inf") == INVALID
    harness.level(levels.PROMETHEUS)
    assert lifetime_after(harness, "TS.MADD", 2, "+Inf") == 1100
    assert [str(float(value)) for _, value in run(harness, "TS.RANGE", KEY, "-", "+")] == ["nan", "inf"]


def test_a_series_whose_key_only_looks_alike_is_left_alone(harness: Harness) -> None:
    run(harness, "TS.CREATE", KEY, "RETENTION", 1000, *LABELS[:3])
    assert lifetime_after(harness, "TS.MADD", 1, 1) == -1 and run(harness, "TS.MADD", KEY, 2, "+Inf") == INVALID
    run(harness, "PEXPIRE", KEY, 77)
    assert lifetime_after(harness, "TS.ALTER", "RETENTION", 5) == 77


def test_opposite_infinities_add_up_to_the_same_bits_on_every_processor(harness: Harness) -> None:
    run(harness, "TS.CREATE", KEY, "DUPLICATE_POLICY", "SUM", *LABELS)
    run(harness, "TS.MADD", KEY, 1, "+Inf", KEY, 1, "-Inf")
    assert struct.pack("<Q", 0x7FF8 << 48) in harness.run(b"DUMP", KEY.encode())
