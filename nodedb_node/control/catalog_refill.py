"""Fills a member's empty catalog from the cluster's shared documents. Does I/O: the rings and the catalog.

With an empty catalog, control would admit clients without a password, and create a CA that no peer trusts. So it does
nothing else meanwhile, and starting workers wait for their users. Worker 0 reaches its peers with the files in tls/.
"""

import select
from contextlib import closing, suppress

import msgspec
from msgspec.structs import replace

from nodedb_node import log
from nodedb_node.control.memory import SharedProcessTable
from nodedb_node.control.usersync import WORKER_0
from nodedb_node.errors import ExitCode, StartError
from nodedb_node.host.boot import BootParams
from nodedb_node.ids import CONTROL
from nodedb_node.membership import documents
from nodedb_node.membership.documents import MetadataDocument, SecurityDocument, UsersDocument, decode_if_same_cluster
from nodedb_node.metadata.catalog import CannotStore, Catalog
from nodedb_node.metadata.securitycatalog import decode_state
from nodedb_node.native.ringset import NativeRingSet, PeerDown
from nodedb_node.transport.credentials.files import CredentialFiles


def refill_catalog(boot: BootParams, memory: SharedProcessTable, catalog: Catalog) -> None:
    """Waits for the leader of group 0. The process must exit afterwards, because it has used up its rings' events."""
    trust = CredentialFiles(boot.data_dir).trust()
    if trust is None and boot.config.peers.security != "insecure":
        line = f"{boot.data_dir} has lost both its catalog and tls/trust, so the node cannot reach its cluster"
        raise StartError(ExitCode.DATA, f"{line}: empty that directory, and let the host join as a new node")
    log.warning("the catalog is empty: the node serves once a majority has sent it the users and certificates")
    with closing(NativeRingSet(memory.shared, CONTROL, boot.bell_fds, boot.config.ring.overflow_bytes)) as rings:
        found = {document.number: document for document in _fetch_documents(rings)}
    if security := decode_if_same_cluster(found[documents.SECURITY].data, boot.cluster_id, SecurityDocument):
        state, store = decode_state(security.rows), catalog.security()
        # Running processes ignore a trust file with a lower generation than the one that they have read.
        store.adopt(
            store.generation(), replace(state, generation=max(state.generation, trust.generation if trust else 0))
        )
    try:
        if users := decode_if_same_cluster(found[documents.USERS].data, boot.cluster_id, UsersDocument):
            catalog.put_users_of_cluster(users.users, users.history)
        catalog.put_documents({number: document.version for number, document in found.items()})
    except CannotStore as error:
        raise StartError(ExitCode.IO, str(error)) from error
    log.info("the catalog is refilled, and control starts again")


def _fetch_documents(rings: NativeRingSet) -> list[MetadataDocument]:
    """Asks worker 0 for the leader's documents, again after each of its restarts."""
    must_ask, poll = True, select.poll()
    poll.register(rings.bell, select.POLLIN)
    while True:
        rings.wake(True)
        while event := rings.event():
            must_ask |= event.peer == WORKER_0
        with suppress(PeerDown):
            must_ask = must_ask and not rings.push(WORKER_0, documents.FETCH, 0, b"")
        for message in iter(rings.next, None):
            if message.type == documents.FETCHED:
                return msgspec.msgpack.decode(message.data, type=list[MetadataDocument])
        rings.publish()
        if rings.sleep():
            poll.poll()
