"""An archive's objects in a folder and in a bucket."""

import boto3
import pytest
from moto.server import ThreadedMotoServer

from nodedb_node.membership.rules import Refused
from nodedb_node.mirror.archive import layout
from nodedb_node.mirror.archive.layout import ArchiveDamaged, BaseBackupManifest, HistoryHead
from nodedb_node.mirror.archive.shelf import ArchiveStorage, ClaimedStorage, ObjectExists


@pytest.fixture(params=["folder", pytest.param("bucket", marks=pytest.mark.slow)])
def url(request, tmp_path, monkeypatch):
    if request.param == "folder":
        yield f"file://{tmp_path}/archive"
        return
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    endpoint = f"http://127.0.0.1:{server.get_host_and_port()[1]}"
    keys = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
    for name, value in (keys | {"AWS_ENDPOINT_URL": endpoint, "NO_PROXY": "127.0.0.1"}).items():
        monkeypatch.setenv(name, value)
    boto3.client("s3", endpoint_url=endpoint, region_name="us-east-1").create_bucket(Bucket="backups")
    yield "s3://backups/shop"
    server.stop()


def test_a_history_is_listed_excludes_a_second_writer_and_is_deleted(url):
    shelf, name = ArchiveStorage(url, create=True), "1700000000000-0123abcd"
    folder, base = layout.base_backup_folder(name, 5), BaseBackupManifest(8, 1, 10, [], 0, 0, 7)
    shelf.write(layout.base_backup_part_name(folder, 0), b"rows")
    assert [history.bases for history in shelf.histories()] == [[]]
    shelf.write(layout.manifest_name(folder), base)
    shelf.write(layout.head_object_name(name), HistoryHead(0, 9))
    assert shelf.histories() == [(name, [(folder, base)], HistoryHead(0, 9), [])]
    shelf.write(layout.log_object_name(name, 0), "first", new=True)
    with pytest.raises(ObjectExists):
        shelf.write(layout.log_object_name(name, 0), "second", new=True)
    assert shelf.read(layout.log_object_name(name, 0), str) == "first"
    shelf.delete_folder(name)
    assert shelf.histories() == [] and shelf.find(layout.head_object_name(name), HistoryHead) is None


def test_an_object_in_another_place_or_of_a_newer_format_is_refused():
    data = layout.encode("one", 1)
    with pytest.raises(ArchiveDamaged):
        layout.decode("other", data, int)
    with pytest.raises(Refused, match="newer"):
        layout.decode("one", data.replace(b"NDARCH01", b"NDARCH02"), int)


@pytest.mark.parametrize("leaves_mount_point", [False, True])
def test_nothing_is_written_where_a_share_has_vanished(tmp_path, leaves_mount_point):
    folder = tmp_path / "the archive"
    ArchiveStorage(folder.as_uri(), create=True).write(layout.OWNER, 1)
    shelf = ClaimedStorage(folder.as_uri())
    shelf.write("log/1", 1)
    folder.rename(tmp_path / "share")
    if leaves_mount_point:
        folder.mkdir()
    for use in (lambda: shelf.write("log/2", 2), lambda: shelf.read("log/1", int), lambda: ClaimedStorage(shelf.url)):
        with pytest.raises(Refused, match="has vanished"):
            use()
    assert folder.exists() == leaves_mount_point and not [*folder.glob("*")]
