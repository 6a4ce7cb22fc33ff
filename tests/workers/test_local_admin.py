"""What a worker tells operators, from figures alone."""

from types import SimpleNamespace

from nodedb_node.native.metrics import bucket_of
from workers.frontend.local_admin import LocalAdmin
from workers.frontend.requests import Change, Latency


def test_slow_syncs_are_events_above_the_threshold() -> None:
    engine = SimpleNamespace(**dict.fromkeys(("set_idle", "set_query_max", "set_slow", "set_notify"), lambda _: None))
    local_admin = LocalAdmin(
        engine, None, SimpleNamespace(limit=lambda _: None), None, 0, None, lambda: 0, None, None, {}
    )
    syncs = SimpleNamespace(bucket=[0] * 128)

    def took(*times_us: int) -> dict[str, object]:
        for us in times_us:
            syncs.bucket[bucket_of(us)] += 1
        local_admin.look_at_syncs(syncs)
        return local_admin.answer(Latency())

    assert took(90_000) == {}  # nobody asked
    local_admin.answer(Change({"latency-monitor-threshold": 50}))
    assert took(90_000) == {}  # since the first look
    assert took(2_000, 49_000) == {}
    (largest, samples) = took(2_000, 90_000, 60_000)["aof-fsync-always"]
    assert 70 <= largest <= 90 and [ms for _, ms in samples] == [largest]
