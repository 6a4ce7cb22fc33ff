"""What a worker tells operators, from figures alone."""

from types import SimpleNamespace

from nodedb_node.native.metrics import histogram_bucket_index
from workers.frontend.local_admin import LocalAdmin
from workers.frontend.requests import ChangeSettings, GetLatencyEvents
from workers.frontend.saved_settings import SavedSettings


def test_slow_syncs_are_events_above_the_threshold() -> None:
    engine = SimpleNamespace(
        **dict.fromkeys(("set_idle_timeout", "set_query_max", "set_slowlog_threshold", "set_notify"), lambda _: None)
    )
    tracking = SimpleNamespace(set_max_keys=lambda _: None)
    local_admin = LocalAdmin(engine, None, tracking, None, 0, None, lambda: 0, None, None, {}, SavedSettings())
    syncs = SimpleNamespace(bucket=[0] * 128)

    def took(*times_us: int) -> dict[str, object]:
        for us in times_us:
            syncs.bucket[histogram_bucket_index(us)] += 1
        local_admin.record_sync_latency(syncs)
        return local_admin.handle_request(GetLatencyEvents())

    assert took(90_000) == {}  # nobody asked
    local_admin.handle_request(ChangeSettings({"latency-monitor-threshold": 50}))
    assert took(90_000) == {}  # since the first look
    assert took(2_000, 49_000) == {}
    (largest, samples) = took(2_000, 90_000, 60_000)["aof-fsync-always"]
    assert 70 <= largest <= 90 and [ms for _, ms in samples] == [largest]
