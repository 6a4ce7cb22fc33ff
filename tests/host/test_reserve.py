"""The node's reserve of disk space: made when there is room, given up once, and first of all at a start."""

from pathlib import Path

import pytest

from nodedb_node.host import reserve


@pytest.fixture
def free(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """What the disk says is free."""
    found = [1 << 40]
    monkeypatch.setattr(reserve, "free_bytes", lambda path: found[0])
    return found


def test_it_takes_real_space_and_comes_back_when_there_is_room(tmp_path: Path, free: list[int]) -> None:
    size = reserve.reserve_file_size(1)
    reserve.ensure_reserve_file(str(tmp_path), 1)
    assert (tmp_path / "reserve").stat().st_blocks * 512 >= size
    assert reserve.delete_reserve_file(str(tmp_path)) and not reserve.delete_reserve_file(str(tmp_path))
    free[0] = size
    reserve.ensure_reserve_file(str(tmp_path), 1)
    assert not (tmp_path / "reserve").exists()


def test_a_start_gives_it_up_only_on_a_full_disk(tmp_path: Path, free: list[int]) -> None:
    reserve.ensure_reserve_file(str(tmp_path), 2)
    reserve.free_space_if_disk_full(str(tmp_path), 2)
    assert (tmp_path / "reserve").exists()
    free[0] = 0
    reserve.free_space_if_disk_full(str(tmp_path), 2)
    assert not (tmp_path / "reserve").exists()
