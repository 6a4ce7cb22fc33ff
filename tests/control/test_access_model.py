"""Nothing that was taken away returns, whatever happens to the nodes. FUZZ_SECONDS runs the model for longer."""

import random
import shutil
from collections import Counter

import lmdb
import pytest

from nodedb_node.metadata import catalog
from tests.control.access_model import Model
from tests.seeds import rounds


@pytest.fixture(autouse=True)
def unsynced_catalogs(monkeypatch):
    """The model kills processes, not machines."""
    open_synced = lmdb.open
    monkeypatch.setattr(lmdb, "open", lambda path, **more: open_synced(path, **more | {"sync": False}))
    monkeypatch.setattr(catalog, "_sync_directory", lambda _: None)


def test_no_removed_right_or_certificate_returns(tmp_path):
    done = Counter()
    for rng in rounds(25):
        seed, folder = rng.getrandbits(32), tmp_path / "nodes"
        folder.mkdir()
        model = Model(random.Random(seed), folder)
        model.trace.append(f"model seed {seed}")
        model.run(150)
        done += model.done
        shutil.rmtree(folder)
    print(dict(done))
    assert done["removals"] and done["invalid certificates"]
