"""What control believes of the documents that the cluster shares."""

import msgspec

from nodedb_node.control.documents import ReplicatedMetadata
from nodedb_node.membership import documents
from nodedb_node.membership.documents import MetadataDocument, UsersDocument

CLUSTER = "c" * 32


def told(version: int, name: bytes) -> bytes:
    users = documents.encode_with_cluster_id(CLUSTER, UsersDocument({name: b"record"}))
    return msgspec.msgpack.encode(MetadataDocument(documents.USERS, version, users))


# Proves: R27
def test_a_replica_that_has_just_started_takes_no_document_back() -> None:
    """It tells of its last checkpoint first: a node let a removed one in again, and shut out the newest."""
    kept: dict[int, int] = {}
    first = ReplicatedMetadata(CLUSTER, lambda *_: True, {}, kept.update)
    first.handle_reports([told(7, b"new")])
    assert kept == {documents.USERS: 7}
    changes: list[int] = []
    second = ReplicatedMetadata(CLUSTER, lambda *_: True, dict(kept), kept.update)
    second.watch(documents.USERS, lambda: changes.append(1))
    for version, name in ((0, b""), (5, b"old"), (6, b"older")):
        second.handle_reports([told(version, name)])
    assert not second.known(documents.USERS) and not changes
    second.handle_reports([told(7, b"new")])
    found = second.read(documents.USERS, UsersDocument)
    assert found is not None and found.users.keys() == {b"new"} and changes
