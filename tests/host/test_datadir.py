"""Groups of a new directory, and files replaced atomically."""

import os
import re
from pathlib import Path

import pytest

from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host import datadir
from nodedb_node.host.datadir import LockHolder, initial_group_count, lock_holder, open_data_dir, replace_file


@pytest.mark.parametrize(("workers", "groups"), [(1, 8), (2, 8), (3, 16), (4, 16), (5, 32), (64, 256), (256, 1024)])
def test_groups(workers: int, groups: int) -> None:
    assert initial_group_count(workers) == groups


def test_a_directory_keeps_its_layout_whatever_is_asked(tmp_path: Path) -> None:
    first = open_data_dir(str(tmp_path / "d"), 3)
    first.close()
    second = open_data_dir(str(tmp_path / "d"), 1)
    second.close()
    assert second.layout == first.layout and second.layout.workers == 3
    assert second.node.node_id == first.node.node_id and second.node.generation == first.node.generation + 1
    assert sorted(path.name for path in (tmp_path / "d" / "layout-1").iterdir()) == ["worker-0", "worker-1", "worker-2"]


# Proves: S3c
def test_a_power_cut_takes_no_directory_of_a_new_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced, sync = set(), os.fsync

    def noted(fd: int) -> None:
        synced.add(Path(f"/proc/self/fd/{fd}").readlink())
        sync(fd)

    monkeypatch.setattr(os, "fsync", noted)
    open_data_dir(str(tmp_path / "new" / "data"), 2).close()
    made = [path for path in (tmp_path / "new").rglob("*") if path.is_dir()]
    assert len(made) == 8 and {path.parent for path in made} | {tmp_path} <= synced


@pytest.mark.parametrize(("before", "after", "groups"), [(1, 3, 8), (1, 7, 32), (1, 11, 64), (1, 16, 64), (5, 3, 32)])
def test_groups_are_added_for_even_shares(tmp_path: Path, before: int, after: int, groups: int) -> None:
    data = open_data_dir(str(tmp_path), before)
    data.close()
    assert data.next_layout(after)[0].groups == groups


@pytest.mark.parametrize("name", ["node.json", "layout"])
@pytest.mark.parametrize("content", ["", "{", '{"format": "x"}', "null"])
def test_damage_is_said_with_the_file(tmp_path: Path, name: str, content: str) -> None:
    open_data_dir(str(tmp_path), 1).close()
    (tmp_path / name).write_text(content)
    with pytest.raises(StartError, match=f"{name} is damaged") as caught:
        open_data_dir(str(tmp_path), 1)
    assert caught.value.code is ExitCode.DATA


def test_data_without_identity_is_not_taken_over(tmp_path: Path) -> None:
    open_data_dir(str(tmp_path), 1).close()
    (tmp_path / "layout-1" / "worker-0" / "wal" / "1").write_text("data")
    (tmp_path / "node.json").unlink()
    with pytest.raises(StartError, match=r"no node\.json"):
        open_data_dir(str(tmp_path), 1)


def test_a_new_volume_is_a_new_directory(tmp_path: Path) -> None:
    """ext4 makes lost+found; files in it are what a repair saved, perhaps a node's."""
    (tmp_path / "lost+found").mkdir()
    (tmp_path / "lost+found" / "#12").write_text("")
    with pytest.raises(StartError, match=r"'lost\+found' but no node\.json"):
        open_data_dir(str(tmp_path), 1)
    (tmp_path / "lost+found" / "#12").unlink()
    open_data_dir(str(tmp_path), 1).close()


def test_a_write_that_takes_a_part_is_gone_on_with(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write = os.write
    monkeypatch.setattr(os, "write", lambda fd, data: write(fd, data[:3]))
    replace_file(str(tmp_path), "file", b"0123456789")
    assert (tmp_path / "file").read_bytes() == b"0123456789\n"


def test_the_holder_of_a_directory(tmp_path: Path) -> None:
    assert lock_holder(str(tmp_path)) is None
    held = open_data_dir(str(tmp_path), 1)
    assert lock_holder(str(tmp_path)) == LockHolder(str(os.getpid()))
    held.record_http_address("::1", 6480)
    assert lock_holder(str(tmp_path)) == LockHolder(str(os.getpid()), "::1", 6480)
    held.close()
    assert lock_holder(str(tmp_path)) is None


NFS = "30 22 0:25 / / rw - nfs4 server:/x rw\n"


# Proves: S25
def test_no_new_node_on_a_network_file_system_and_a_warning_for_an_old_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    open_data_dir(str(tmp_path / "old"), 1).close()
    assert "network" not in caplog.text
    monkeypatch.setattr(datadir, "read_text", {"/proc/self/mountinfo": NFS}.get)
    with pytest.raises(StartError, match=r"nfs4, a network file system.*choose a local disk with --data-dir") as caught:
        open_data_dir(str(tmp_path / "new"), 1)
    assert caught.value.code is ExitCode.CANT_CREATE and not (tmp_path / "new" / "layout").exists()
    open_data_dir(str(tmp_path / "old"), 1).close()
    assert "network file system" in caplog.text


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("layout", rb'"workers":1', b'"workers":3'),
        ("node.json", rb'"generation":1', b'"generation":3'),
        ("layout", rb".+", b'{"number":3,"workers":1,"groups":8}'),  # older versions wrote no checksum
    ],
)
def test_a_flipped_bit_that_leaves_valid_json_is_refused(tmp_path: Path, name: str, old: bytes, new: bytes) -> None:
    open_data_dir(str(tmp_path), 1).close()
    (tmp_path / name).write_bytes(re.sub(old, new, (tmp_path / name).read_bytes()))
    with pytest.raises(StartError, match=f"{name} is damaged"):
        open_data_dir(str(tmp_path), 1)
