"""A few power cuts in the suite; python -m tests.process.powercut runs as many as one likes."""

# Proves: M45

from __future__ import annotations

import pytest

from tests.process import powercut
from tests.process.loopfs import unavailable
from tests.seeds import run_seed
from tests.storage.rows import BOTH_PAGE_SIZES


# Proves: S3
@pytest.mark.skipif(bool(unavailable()), reason=unavailable() or "-")
@pytest.mark.parametrize("backend", ["thread", "auto"])
@pytest.mark.parametrize("page_bytes", BOTH_PAGE_SIZES)
def test_nothing_acknowledged_is_lost_when_power_goes(backend: str, page_bytes: int) -> None:
    seed = run_seed()
    acked, _, _ = powercut.run(1, seed, settings={"wal.backend": backend, "store.page_bytes": page_bytes})
    assert acked > 0
