"""When a replay waits for the store's file."""

import threading

from workers.shard import preload


def test_only_a_replay_that_reads_many_rows_waits(tmp_path, monkeypatch):
    (tmp_path / "data.mdb").write_bytes(b"x" * 10 * preload.REQUEST_BYTES)
    arrived = threading.Event()
    monkeypatch.setattr(preload, "load_into_page_cache", lambda *_: arrived.wait(60))
    preloader = preload.Preloader(str(tmp_path), 1 << 30)
    preloader.start()
    preloader.wait_if_cheaper(9)
    assert preloader.thread.is_alive()
    threading.Timer(0.05, arrived.set).start()
    preloader.wait_if_cheaper(10)
    assert not preloader.thread.is_alive()
