"""Dispatches a process's incoming messages to their handlers, and answers ECHO and DISCARD itself. Pure.

Invariant: a request of an unknown type is answered `unsupported`, so a newer peer does not wait for its deadline.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial

from nodedb_node.rpc.messages import Type
from nodedb_node.rpc.status import AnyStatus, Unsupported
from nodedb_node.transport.interface import Answer, PeerDown, PeerUp, ReceivedMessage, Transport


class RequestDispatcher:
    """Implements interface.TransportHandlers for a process of a node."""

    def __init__(self) -> None:
        self.transport: Transport | None = None
        self.changed: Callable[[PeerUp | PeerDown], None] = lambda event: None
        self.raft: Callable[[ReceivedMessage], bool] | None = (
            None  # handles one-way messages; false if it knows none such
        )
        self.answers: Mapping[int, Callable[[ReceivedMessage], bytes]] = {}  # by type, handlers that return their reply
        self.later: Mapping[
            int, Callable[[ReceivedMessage, Callable[[bytes], None]], None]
        ] = {}  # handlers that reply later
        self.dropped = 0  # one-way messages of unknown types

    def on_frame(self, arrival: ReceivedMessage) -> None:
        if arrival.id == 0:
            if self.raft is None or not self.raft(arrival):
                self.dropped += 1
            return
        assert self.transport is not None, "set before the endpoint opens"
        if arrival.type in self.later:
            self.later[arrival.type](arrival, partial(self._reply, self.transport, arrival))
            return
        self.transport.reply(arrival, self._compute_reply(arrival))

    def _reply(self, transport: Transport, arrival: ReceivedMessage, body: bytes) -> None:
        transport.reply(arrival, Answer(body))

    def on_peer(self, event: PeerUp | PeerDown) -> None:
        self.changed(event)

    def _compute_reply(self, arrival: ReceivedMessage) -> Answer | AnyStatus:
        match arrival.type:
            case Type.ECHO:
                return Answer(arrival.body)
            case Type.DISCARD:
                return Answer(b"")
            case other if other in self.answers:
                return Answer(self.answers[other](arrival))
            case _:
                return Unsupported(arrival.type)
