"""Handles control's messages to a worker, except those about users (workers/acl/access.py)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.msgpack import decode, encode

from nodedb_node.membership import documents
from nodedb_node.membership.cluster import Cluster
from nodedb_node.membership.mirrors import SourceLink
from nodedb_node.native.access import Mail
from nodedb_node.rpc.orders import Check, Resume
from workers.tasks import Tasks

if TYPE_CHECKING:
    from workers.frontend.mirror_requests import MirrorRequests
    from workers.worker import Worker


class ControlMail:
    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self.source: SourceLink | None = None  # if the cluster is a mirror
        self.knows_source = False  # control has said whether it is one
        self._mirror_requests: MirrorRequests | None = None
        self._tasks = Tasks()

    def take(self, mail: Mail) -> None:
        worker = self._worker
        match mail.type:
            case 0:
                if worker.documents is not None:
                    worker.documents.begin()
                if worker.link.reconciler is not None:
                    worker.link.reconciler.reporter.begin()
            case documents.REPLACE:
                assert worker.documents is not None, "only worker 0 has them"
                self._tasks.start(worker.documents.replace(mail.request_id, decode(mail.data, type=documents.Replace)))
            case documents.FIND_PLACES:
                assert worker.documents is not None, "only worker 0 has them"
                self._tasks.start(worker.documents.find_places(mail.request_id))
            case documents.CHECK:
                self._tasks.start(self._check(mail))
            case documents.MIRROR_REQUEST:
                self._tasks.start(self._answer_mirror(mail))
            case documents.SPLITS:
                worker.splitter.follow(decode(mail.data, type=dict[int, int]))
            case documents.SOURCE:
                self.source, self.knows_source = decode(mail.data, type=SourceLink | None), True
            case documents.CLUSTER:
                worker.follow(decode(mail.data, type=Cluster))
            case _:
                raise AssertionError(f"control sent a message of type {mail.type}")

    async def _check(self, mail: Mail) -> None:
        checked = await self._worker.checks.carry_out(decode(mail.data, type=Check | Resume))
        self._worker.access.send(documents.CHECKED, mail.request_id, encode(checked))

    async def _answer_mirror(self, mail: Mail) -> None:
        if self._mirror_requests is None:
            from workers.frontend.mirror_requests import MirrorRequests

            self._mirror_requests = MirrorRequests(self._worker)
        reply = await self._mirror_requests.answer(mail.data)
        self._worker.access.send(documents.MIRROR_REPLY, mail.request_id, encode(reply))
