"""A snapshot's file reaches the disk one turn at a time."""

import threading
from contextlib import contextmanager

from nodedb_node.host.syscalls import write_back_range
from nodedb_node.multiraft.snapshot import write_back
from nodedb_node.native.background import TURN_BYTES
from tools.support.node import wait_for


def test_each_whole_piece_is_written_once_in_a_turn_of_its_own(tmp_path, monkeypatch):
    events, others = [], set(threading.enumerate())

    @contextmanager
    def turn():
        events.append("begin")
        yield
        events.append("end")

    def write(fd, offset, length):
        write_back_range(fd, offset, length)
        events.append(offset // length)

    monkeypatch.setattr(write_back, "DELAY_S", 0)
    monkeypatch.setattr(write_back, "write_back_range", write)
    monkeypatch.setattr(write_back.background, "turn", turn)
    with open(tmp_path / "snapshot", "wb", buffering=0) as file:
        paced = write_back.PacedWriteBack(file.fileno())
        for _ in range(5):
            file.write(bytes(TURN_BYTES // 2))
            paced.on_written(file.tell())
    wait_for(lambda: events.count("end") == 2, "two turns")
    paced.close()
    wait_for(lambda: set(threading.enumerate()) <= others, "the thread to end")
    assert events == ["begin", 0, "end", "begin", 1, "end"]
