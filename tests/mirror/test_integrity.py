"""Archives whose objects are whole but do not belong together, and the archive of the previous version."""

import re

import pytest
from msgspec.structs import replace

from nodedb_node.mirror.archive import integrity, layout, replay
from nodedb_node.mirror.archive.layout import (
    ArchiveDamaged,
    BaseBackupManifest,
    HistoryHead,
    LogObject,
    NewestHistoryPointer,
)
from nodedb_node.mirror.archive.shelf import ArchiveStorage
from nodedb_node.mirror.texts import parse_time
from tests.old_data import unpack


def old_archive(directory):
    """One range with three log objects, which name no digests. Returns its URL."""
    unpack("archive-v1", directory)
    return f"file://{directory}/archive"


@pytest.fixture
def shelf(tmp_path):
    return ArchiveStorage(old_archive(tmp_path), create=False)


def quiet(*_):
    pass


def damage(shelf):
    return [line for history in shelf.histories() for line in integrity.find_all_damage(shelf, history, quiet)]


def restore(shelf, at_ms=None, command=None):
    return list(replay.ArchiveReplay(shelf, replay.plan_restore(shelf, at_ms, command, quiet)[0]).batches(quiet))


def advised_time(refusal):
    return parse_time(re.search(r"--at (\S+)", str(refusal.value))[1])


def rewrite(shelf, name, kind, **changes):
    return shelf.write(name, replace(shelf.read(name, kind), **changes)).digest


def chained(shelf):
    """Gives the objects the digests that this version writes. Returns the names of the log objects."""
    (history,) = shelf.histories()
    names, digests = [layout.log_object_name(history.name, number) for number in range(3)], [b""]
    for name in names:
        digests.append(rewrite(shelf, name, LogObject, follows=digests[-1]))
    rewrite(shelf, layout.head_object_name(history.name), HistoryHead, digest=digests[-1], has_base=True)
    rewrite(shelf, layout.manifest_name(history.bases[0][0]), BaseBackupManifest, ready_digest=digests[1])
    return names


def test_the_old_format_is_whole_and_can_be_continued(shelf):
    assert damage(shelf) == [] and restore(shelf)
    last, digest = integrity.check_newest_objects(shelf, *shelf.histories())
    assert last.mark.ready and last.mark.witnesses == {} and len(digest) == layout.DIGEST_BYTES


def test_an_old_object_that_repeats_entries_is_refused(shelf):
    (history,) = shelf.histories()
    rewrite(
        shelf,
        layout.log_object_name(history.name, 2),
        LogObject,
        units=shelf.read(layout.log_object_name(history.name, 1), LogObject).units,
    )
    with pytest.raises(ArchiveDamaged, match="does not continue"):
        restore(shelf)


@pytest.mark.parametrize("number", range(3))
def test_an_object_of_another_writer_is_refused(shelf, number):
    names = chained(shelf)
    assert damage(shelf) == [] and restore(shelf)
    rewrite(shelf, names[number], LogObject, users={b"other": b"writer"})
    assert len(damage(shelf)) == 1
    with pytest.raises(ArchiveDamaged, match=r"does not continue|was replaced"):
        restore(shelf)


@pytest.mark.parametrize("pattern", ["*/log/*0", "*/log/*2", "*/base/*/000000", "*/base/*/manifest", "*/head"])
def test_the_check_of_the_head_misses_no_object(shelf, tmp_path, pattern):
    chained(shelf)
    (history,) = shelf.histories()
    next((tmp_path / "archive").glob(pattern)).unlink()
    assert damage(shelf)
    with pytest.raises(ArchiveDamaged, match="is missing"):
        integrity.check_newest_objects(shelf, history)


@pytest.mark.parametrize("manifest", [None, b"NDARCH01 cut short"])
def test_a_restore_does_not_pass_over_a_newer_range_that_is_damaged(shelf, tmp_path, manifest):
    (older,), newer = shelf.histories(), "9000000000000-0123abcd"
    shelf.write(layout.head_object_name(newer), HistoryHead(0, 1))
    assert restore(shelf)  # its first copy is not complete yet
    shelf.write(layout.head_object_name(newer), HistoryHead(0, 1, has_base=True))
    if manifest:
        shelf.write(name := layout.manifest_name(layout.base_backup_folder(newer, 1)), None)
        (tmp_path / "archive" / name).write_bytes(manifest)
    for command in (None, "RPUSH"):
        with pytest.raises(ArchiveDamaged, match=r"manifest.*--at"):
            restore(shelf, command=command)
    assert restore(shelf, older.head.until_ms)


@pytest.mark.parametrize("fault", ["deleted", "emptied", "begun again", "unreadable"])
def test_a_restore_notices_that_the_newest_range_is_gone(shelf, tmp_path, fault):
    (older,), newer = shelf.histories(), "9000000000000-0123abcd"
    for name in ("0000000000001-0123abcd", older.name):  # an earlier version has pruned the first
        shelf.write(layout.NEWEST, NewestHistoryPointer(name))
        assert restore(shelf) and not damage(shelf)
    shelf.write(layout.NEWEST, NewestHistoryPointer(newer))
    if fault == "emptied":
        (tmp_path / "archive" / newer / "log").mkdir(parents=True)
    elif fault == "begun again":
        shelf.write(layout.head_object_name("9000000000001-0123abcd"), HistoryHead(0, 1))
    elif fault == "unreadable":
        (tmp_path / "archive" / layout.NEWEST).write_bytes(b"cut short")
    for command in (None, "RPUSH"):
        with pytest.raises(ArchiveDamaged, match=rf"({newer} is missing|newest is damaged).*--at") as refusal:
            restore(shelf, command=command)
    assert restore(shelf, advised_time(refusal)) and len(damage(shelf)) == 1


def test_a_range_without_its_head_is_restored_only_to_a_given_time(shelf):
    names = chained(shelf)
    (history,) = shelf.histories()
    shelf.delete([layout.head_object_name(history.name), names[2]])
    for command in (None, "RPUSH"):
        with pytest.raises(ArchiveDamaged, match=r"no usable head.*--at") as refusal:
            restore(shelf, command=command)
    assert restore(shelf, advised_time(refusal))


def test_a_range_that_has_only_its_log_is_damaged(shelf):
    (history,) = shelf.histories()
    shelf.delete([layout.head_object_name(history.name), layout.manifest_name(history.bases[0][0])])
    assert "no usable head" in damage(shelf)[0]


def test_a_base_is_not_restored_without_the_log_that_makes_it_consistent(shelf):
    """A copy of a running archive may have a head that is older than the manifest."""
    (history,) = shelf.histories()
    rewrite(shelf, layout.manifest_name(history.bases[0][0]), BaseBackupManifest, ready=3)
    assert "is missing" in damage(shelf)[0]
    with pytest.raises(ArchiveDamaged, match="is missing"):
        restore(shelf)


@pytest.mark.parametrize("number", [1, 2])
def test_the_advised_time_does_without_the_missing_object(shelf, number):
    shelf.delete([chained(shelf)[number]])
    with pytest.raises(ArchiveDamaged, match="does not need it") as refusal:
        restore(shelf)
    assert restore(shelf, advised_time(refusal))
