"""A long recovery logs its progress, and a short one does not."""

from types import SimpleNamespace

from workers.shard import recovery_progress


def test_progress_is_published_at_once_and_logged_every_five_seconds(monkeypatch):
    lines = []
    monkeypatch.setattr(recovery_progress.log, "info", lambda message, **fields: lines.append(tuple(fields.values())))
    metrics = SimpleNamespace(log_read_percent=100, log_replayed_percent=90, now_us=0)
    progress = recovery_progress.RecoveryProgress(metrics, lambda: metrics.now_us)
    progress.on_read(1, 4)
    assert (metrics.log_read_percent, metrics.log_replayed_percent, lines) == (25, 0, [])
    progress.on_read(4, 4)
    for done in range(10):
        metrics.now_us += 1_000_000
        progress.on_replayed(done, 10)
    assert lines == [(100, 40), (100, 90)]
