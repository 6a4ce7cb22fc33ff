"""The limited volume of the benchmarks and drills."""

import os
import time
from pathlib import Path

import pytest

from tools.support.volume import LimitedVolume, Limits, unavailable
from tools.support.volume_server import BURST_REQUESTS

pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(unavailable()), reason=unavailable())]


def test_a_volume_keeps_its_data_and_its_limits(tmp_path: Path) -> None:
    data = os.urandom(1 << 20)
    with LimitedVolume(tmp_path / "volume", gib=0.25) as volume, open(volume.path / "file", "w+b", buffering=0) as file:

        def seconds_to_write(limits: Limits, times: int, size: int) -> float:
            volume.limit(limits)
            began = time.monotonic()
            for _ in range(times):
                os.pwrite(file.fileno(), data[:size], 0)
                os.fdatasync(file.fileno())
            return time.monotonic() - began

        assert seconds_to_write(Limits(1e6, 5e6, 0), 1, len(data)) >= 0.2
        assert seconds_to_write(Limits(200, 1e9, 0), 40 + BURST_REQUESTS, 1) >= 0.2
        assert seconds_to_write(Limits(1e6, 1e9, 0.02), 10, 1) >= 0.2
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        before = volume.traffic()
        assert file.read() == data
        assert volume.traffic().since(before).read_bytes >= len(data)
    assert not os.path.ismount(volume.path) and os.listdir(tmp_path) == ["volume"]
