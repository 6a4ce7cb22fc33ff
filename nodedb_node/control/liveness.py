"""Runs the SWIM failure detector (nodedb_node/membership/swim/) on control's UDP port. Does I/O: the socket and timers.

Invariant: its members are those of the member list, except nodes of a version without SWIM. It changes no list, starts
no election and ends no lease; the planner and the status only read its verdicts. While a node replies, a newer start of
it at another address is refused, because that can only be a copy of its data directory.
"""

from __future__ import annotations

import asyncio
import hashlib
import random
import time
from collections import Counter
from dataclasses import dataclass

from nodedb_node import log
from nodedb_node.admin.facts import MemberLiveness
from nodedb_node.host.boot import BootParams
from nodedb_node.ids import CONTROL
from nodedb_node.membership.cluster import Cluster, Node
from nodedb_node.membership.swim.datagrams import PREFIX, DatagramCodec, DropReason, pair_key_context
from nodedb_node.membership.swim.detector import FailureDetector
from nodedb_node.membership.swim.messages import MemberState
from nodedb_node.metadata.security import SecurityStore
from nodedb_node.rpc import hello
from nodedb_node.transport.credentials.files import CredentialFiles
from nodedb_node.transport.interface import Address
from nodedb_node.transport.quic import Endpoint

START_S = 60.0  # a node that has joined gets this long to start, before its silence is a warning
TIMER_SLACK_S = 0.001  # the loop's timers count whole milliseconds, and must not fire early


@dataclass
class _DuplicateNode:
    life: int
    source: Address
    confirmed: bool = False  # the original has replied since the rival appeared


class LivenessMonitor:
    """One control process's view of which other nodes are alive. `tick` is called every second."""

    def __init__(self, boot: BootParams, cluster: Cluster, security: SecurityStore) -> None:
        self._boot, self._security = boot, security
        self._own = cluster.node_number_for_id(boot.node_id)
        self._codec = DatagramCodec(self._own, boot.life)
        self._detector = FailureDetector(
            self._own, boot.life, boot.config.swim.period_ms * 1000, random.random, _now_us()
        )
        self._endpoint: Endpoint | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._timer_us = 0
        self._nodes: dict[int, Node] = {}
        self._sources: dict[int, Address] = {}  # where each node's last datagram came from
        self._secrets: dict[tuple[str, bytes], bytes] = {}  # cached shared secrets, by (node id, public key)
        self._judged = set[int]()  # nodes that have had a verdict before; only these are logged as "alive again"
        self._rivals: dict[
            int, _DuplicateNode
        ] = {}  # by node number, the latest process that claimed a live node's identity
        self._listed = {node.number for node in boot.others}  # every node that this process has seen in the list
        self._starting: dict[int, float] = {}  # nodes that have joined and not replied yet, and since when
        self.refusals = Counter[str]()  # refused datagrams, by reason
        self.on_members_changed(cluster)

    def on_members_changed(self, cluster: Cluster) -> None:
        """Updates the nodes to probe from the member list."""
        before, self._nodes = self._nodes, {node.number: node for node in cluster.nodes if node.number != self._own}
        self._starting |= dict.fromkeys(self._nodes.keys() - self._listed, time.monotonic())
        self._listed |= self._nodes.keys()
        stays = {number for number, node in self._nodes.items() if node == before.get(number)}
        self._sources = {number: source for number, source in self._sources.items() if number in stays}
        self.tick()

    def open(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        endpoint.listen(PREFIX, self._on_datagram)
        endpoint.hub.sessions.greetings.check_peer = self._refuse_duplicate_node
        self.tick()
        self._on_timer()

    def close(self) -> None:
        self._endpoint = None
        if self._timer is not None:
            self._timer.cancel()

    def tick(self) -> None:
        """Picks up changes in the other nodes' keys and versions."""
        for number in [number for number, since_s in self._starting.items() if time.monotonic() > since_s + START_S]:
            del self._starting[number]
            if (status := self._detector.status(number)) and status.state is not MemberState.ALIVE:
                log.warning(
                    f"a node is {status.state.name.lower()}", node=number, why="it has not started since it joined"
                )
        if self._endpoint is not None:
            self._codec.set_secrets(self._shared_secrets_by_node())
            self._detector.set_members(set(self._nodes))

    def probe_now(self, node_id: str) -> None:
        """Sends the node a liveness probe now."""
        for number in [number for number, node in self._nodes.items() if node.node_id == node_id]:
            self._detector.check(number, _now_us())
        self._send_pending_messages()

    def members(self) -> dict[str, MemberLiveness]:
        """Returns the SWIM status of each other node that has one, by node id."""
        now_us = _now_us()
        return {
            node.node_id: MemberLiveness(
                status.state, (now_us - status.since_us) / 1e6, status.indirect, number in self._starting
            )
            for number, node in self._nodes.items()
            if (status := self._detector.status(number))
        }

    def responsive_node_addresses(self) -> dict[str, Address]:
        """Returns, by node id, the addresses of the nodes that reply to direct probes."""
        return {
            node.node_id: self._address_to_probe(number)
            for number, node in self._nodes.items()
            if self._answers_direct_probes(number)
        }

    def indirectly_reachable_nodes(self) -> tuple[int, ...]:
        """Returns the numbers of the nodes that are alive, but answer only probes relayed by other nodes."""
        known = ((number, self._detector.status(number)) for number in self._nodes)
        return tuple(
            number for number, status in known if status and status.state is MemberState.ALIVE and status.indirect
        )

    def dead(self) -> set[str]:
        return {node_id for node_id, member in self.members().items() if member.state is MemberState.DEAD}

    def replies_elsewhere(self, node_id: str, host: str) -> bool:
        """Whether the node replies to direct probes, at another host than this one."""
        address = self.responsive_node_addresses().get(node_id)
        return address is not None and address.host != host

    def _refuse_duplicate_node(self, peer: hello.Hello, source: Address) -> hello.Refusal | None:
        """Refuses a connection from a copy of a running node. Control processes connect only on demand, so the SWIM
        probes decide whether the original still runs. They say nothing of its workers, whose generations grow alone."""
        if peer.lane != CONTROL:
            return None
        for number, node in self._nodes.items():
            if node.node_id == peer.node_id and self._is_duplicate_node(number, peer.generation, source):
                return hello.duplicate_identity_refusal(
                    str(self._address_to_probe(number)), self._rivals[number].confirmed
                )
        return None

    def _is_duplicate_node(self, number: int, life: int, source: Address) -> bool:
        """Whether this is a newer start of a node that still replies at another address. The node is probed at once, so
        after a real restart the answer changes with that probe's failure."""
        known = self._codec.life(number)
        if not 0 < known < life or not self._answers_direct_probes(number) or source == self._address_to_probe(number):
            return False
        rival = self._rivals.get(number)
        if rival is None or (rival.life, rival.source) != (life, source):
            self._rivals[number] = _DuplicateNode(life, source)
        self._detector.check(number, _now_us())
        self._send_pending_messages()
        return True

    def _shared_secrets_by_node(self) -> dict[int, bytes]:
        """Returns the secret shared with each node, by node number. Unless the cluster is insecure, each derives from
        the two nodes' X25519 (sealing) keys, so no other node can compute it."""
        boot, rows = self._boot, self._security.read().nodes
        insecure, found = boot.config.peers.security == "insecure", {}
        for number, node in self._nodes.items():
            row = rows.get(node.node_id)
            public = row.sealing_key if row and not row.removed_s else b""
            if not (public or insecure):
                continue
            if (node.node_id, public) not in self._secrets:
                purpose = pair_key_context(boot.cluster_id, boot.node_id, node.node_id)
                self._secrets[node.node_id, public] = (
                    hashlib.sha256(purpose).digest()
                    if insecure
                    else CredentialFiles(boot.data_dir).sealing_key().shared_secret(public, purpose)
                )
            found[number] = self._secrets[node.node_id, public]
        return found

    def _on_datagram(self, datagram: bytes, source: Address) -> None:
        found = self._codec.decode(datagram, lambda sender, life: self._is_duplicate_node(sender, life, source))
        if isinstance(found, DropReason):
            if not (found is DropReason.REPLAYED and self._arrives_twice(source)):
                self.refusals[found] += 1
            return
        sender, message = found
        self._starting.pop(sender, None)
        rival = self._rivals.get(sender)
        if rival is not None and not rival.confirmed and self._codec.life(sender) < rival.life:
            rival.confirmed = True
            log.warning("refusing a copy of a node that is still running", node=sender, copy_at=rival.source)
        if self._detector.is_current(message):
            self._record_source_address(sender, source)
        self._detector.receive(sender, message, _now_us())
        self._send_pending_messages((sender, source))

    def _arrives_twice(self, source: Address) -> bool:
        tunnels = self._endpoint.tunnels if self._endpoint else None
        return tunnels is not None and tunnels.doubles_datagrams_of((source.host, source.port))

    def _record_source_address(self, sender: int, source: Address) -> None:
        """Notes a datagram's source. If that address is new, connects to it to exchange addresses (discovery.py)."""
        node = self._nodes[sender]
        if self._endpoint is not None and source != self._sources.get(sender, Address(node.host, node.peers)):
            self._endpoint.hub.dialler.dial_unknown_node(CONTROL, source)
        self._sources[sender] = source

    def _on_timer(self) -> None:
        self._timer = None
        self._detector.tick(_now_us())
        self._send_pending_messages()

    def _send_pending_messages(self, reply_to: tuple[int, Address] | None = None) -> None:
        detector, endpoint = self._detector, self._endpoint
        outbox, changes, detector.outbox, detector.changes = detector.outbox, detector.changes, [], []
        if endpoint is None:
            return
        if self._timer is None or detector.due_us < self._timer_us:
            self._arm_timer(detector.due_us)
        for to, message in outbox:
            if datagram := self._codec.encode(to, message):
                endpoint.send_datagram(
                    reply_to[1] if reply_to and reply_to[0] == to else self._address_to_probe(to), datagram
                )
        for number, state in changes:
            if number in self._starting:
                continue
            if state is not MemberState.ALIVE:
                log.warning(f"a node is {state.name.lower()}", node=number)
            elif number in self._judged:
                log.info("a node is alive again", node=number)
            self._judged.add(number)

    def _address_to_probe(self, number: int) -> Address:
        """Returns where to probe the node: where it last replied from if it still replies, so that a DNS outage does
        not get it declared dead, and otherwise its listed address."""
        listed = Address(self._nodes[number].host, self._nodes[number].peers)
        return self._sources.get(number, listed) if self._answers_direct_probes(number) else listed

    def _answers_direct_probes(self, number: int) -> bool:
        status = self._detector.status(number)
        return status is not None and status.state is MemberState.ALIVE and not status.indirect

    def _arm_timer(self, due_us: int) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_us = due_us
        self._timer = asyncio.get_running_loop().call_later((due_us - _now_us()) / 1e6 + TIMER_SLACK_S, self._on_timer)


def _now_us() -> int:
    return time.monotonic_ns() // 1000
