"""Handles control's messages to a worker, except those about users (workers/acl/access.py)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from msgspec.msgpack import decode, encode

from nodedb_node.membership import documents
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.mirrors import SourceLink
from nodedb_node.native.access import ControlMessage
from nodedb_node.rpc.orders import CheckCollections, ResumeHaltedGroups, Scrub
from workers.runtime.cluster_link import ClusterLink
from workers.shard.check import IntegrityChecker
from workers.shard.cluster_documents import SharedDocumentSync
from workers.shard.splitter import Splitter
from workers.tasks import Tasks

if TYPE_CHECKING:
    from workers.frontend.mirror_requests import MirrorRequestHandler


@dataclass(kw_only=True)
class ControlMessageHandler:
    link: ClusterLink
    documents: SharedDocumentSync | None
    checks: IntegrityChecker
    splitter: Splitter
    follow: Callable[[Cluster], None]
    tell_control: Callable[[int, int, bytes], bool]
    mirror_requests: Callable[[], MirrorRequestHandler]  # builds the handler on demand; most workers never need it
    source: SourceLink | None = field(default=None, init=False)  # the link to the source, if the cluster is a mirror
    knows_source: bool = field(default=False, init=False)  # control has reported whether the cluster is a mirror
    _mirror_requests: MirrorRequestHandler | None = field(default=None, init=False)
    _tasks: Tasks = field(default_factory=Tasks, init=False)

    def dispatch(self, mail: ControlMessage) -> None:
        match mail.type:
            case 0:
                if self.documents is not None:
                    self.documents.resend_all()
                if self.link.reconciler is not None:
                    self.link.reconciler.reporter.force_next_report()
            case documents.REPLACE:
                assert self.documents is not None, "only worker 0 has them"
                self._tasks.start(
                    self.documents.replace(mail.request_id, decode(mail.data, type=documents.ReplaceDocument))
                )
            case documents.FIND_PLACES:
                assert self.documents is not None, "only worker 0 has them"
                self._tasks.start(self.documents.send_barrier_indexes(mail.request_id))
            case documents.FETCH:
                assert self.documents is not None, "only worker 0 has them"
                self.link.open()
                self.link.start_ticking()  # which retries the lane: a new node has no trust file yet
                self._tasks.start(self.documents.send_leader_documents())
            case documents.CHECK:
                self._tasks.start(self._handle_check_request(mail))
            case documents.MIRROR_REQUEST:
                self._tasks.start(self._handle_mirror_request(mail))
            case documents.SPLITS:
                self.splitter.set_requested_splits(decode(mail.data, type=dict[int, int]))
            case documents.SOURCE:
                self.source, self.knows_source = decode(mail.data, type=SourceLink | None), True
            case documents.CLUSTER:
                self.follow(decode(mail.data, type=Cluster))
            case _:
                raise AssertionError(f"control sent a message of type {mail.type}")

    async def _handle_check_request(self, mail: ControlMessage) -> None:
        checked = await self.checks.handle_request(
            decode(mail.data, type=CheckCollections | ResumeHaltedGroups | Scrub)
        )
        self.tell_control(documents.CHECKED, mail.request_id, encode(checked))

    async def _handle_mirror_request(self, mail: ControlMessage) -> None:
        if self._mirror_requests is None:
            self._mirror_requests = self.mirror_requests()
        reply = await self._mirror_requests.answer(mail.data)
        self.tell_control(documents.MIRROR_REPLY, mail.request_id, encode(reply))
