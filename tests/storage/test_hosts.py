"""The store on hosts with large pages or another LMDB, and beside a reader in another PID namespace."""

import struct
import subprocess
import sys
from pathlib import Path

import lmdb
import pytest

from nodedb_node.errors import ExitCode, StartError
from nodedb_node.lmdb_format import ForeignFormat
from nodedb_node.metadata.catalog import Catalog
from nodedb_node.native.store import allocated_bytes, lmdb_version
from tests.storage.rows import contents, fill, keys_of_group, open_store
from tests.transport.test_namespaces import absent

GROUP = 3
PAGE_SIZE_AT = 40  # in each of LMDB's two header pages
CONTAINED = ("unshare", "--pid", "--fork", "--kill-child")
WORKER = """
import pathlib, sys
from tests.storage.rows import open_store
with open_store(pathlib.Path(sys.argv[1]), [3]):
    print("open", flush=True)
    sys.stdin.read()
"""
BACKUP = """
import os, sys
from nodedb_node.native.copy import StoreCopy
with StoreCopy(sys.argv[1]) as copy:
    assert copy.stream.read()
    copy.end()
print(os.fork() or os._exit(0))
"""


def test_large_pages_are_refused_unless_lmdb_is_mended(tmp_path: Path) -> None:
    lmdb.open(str(tmp_path), lib_version=0).close()
    header = bytearray((tmp_path / "data.mdb").read_bytes()[:256])
    struct.pack_into("<I", header, PAGE_SIZE_AT, 16384)
    (tmp_path / "data.mdb").write_bytes(2 * header.ljust(16384, b"\0"))
    if lmdb_version() >= (0, 9, 30):
        with open_store(tmp_path, [GROUP]) as store:
            fill(store, GROUP, [(key, key * 50) for key in keys_of_group(GROUP, 100)], 5)
            assert sum(count for count, _ in contents(store, GROUP)) == 100
        return
    with pytest.raises(StartError, match=r"LMDB 0\.9\.\d+ .*nodedb-node compact.* install LMDB") as raised:
        open_store(tmp_path, [GROUP])
    assert raised.value.code is ExitCode.CONFIG


def test_an_error_of_lmdb_is_given_in_its_own_words(tmp_path: Path) -> None:
    (tmp_path / "data.mdb").write_bytes(b"x" * 8192)
    with pytest.raises(StartError, match="MDB_INVALID: File is not an LMDB file"):
        open_store(tmp_path, [GROUP])


@pytest.mark.parametrize("open_it", [lambda path: open_store(path, [GROUP]), Catalog.open], ids=["store", "catalog"])
def test_a_file_of_lmdb_1_is_not_damaged_and_stays_untouched(tmp_path: Path, open_it) -> None:
    lmdb.open(str(tmp_path), lib_version=1).close()
    before = {path: path.read_bytes() for path in tmp_path.iterdir()}
    with pytest.raises(ForeignFormat):
        open_it(tmp_path)
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == before


def test_lmdb_1_is_refused_before_it_creates_a_file(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("nodedb_node.native.store.lmdb_version", lambda: (1, 0, 0))
    with pytest.raises(StartError, match=r"LMDB 1\.0\.0 is loaded"):
        open_store(tmp_path, [GROUP])
    assert not list(tmp_path.iterdir())


def test_a_copy_succeeds_although_a_worker_in_another_container_has_its_process_id(tmp_path: Path) -> None:
    """The worker is process 2, and so is the backup's first reader."""
    if subprocess.run([*CONTAINED, "true"], capture_output=True).returncode:
        absent("no PID namespaces here")
    argv = [*CONTAINED, "sh", "-c", '"$@"; :', "-", sys.executable, "-c", WORKER, str(tmp_path)]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
        assert worker.stdout.readline() == b"open\n"
        next_id = subprocess.check_output([*CONTAINED, sys.executable, "-c", BACKUP, str(tmp_path)])
    assert int(next_id) > 4, "the second reader and its thread had 3 and 4"


def test_space_beyond_the_end_of_a_file_does_not_count(tmp_path: Path) -> None:
    """XFS reserves such space by itself."""
    path = tmp_path / "data.mdb"
    path.write_bytes(b"x" * (1 << 20))
    if subprocess.run(["fallocate", "--keep-size", "--offset=1M", "--length=8M", path]).returncode:
        pytest.skip("this file system reserves no space")
    assert 0 < allocated_bytes(str(path)) <= 1 << 20
