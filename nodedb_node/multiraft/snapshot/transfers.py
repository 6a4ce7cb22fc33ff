"""Connects snapshots to Raft for all groups: when a member needs one, it is made, transferred and installed. Pure.

sender.py and receiver.py move the data; this module decides what Raft is told, and when. It touches no file or store,
but outputs Work.

Invariants: a transfer is valid only in the term in which it started, and is accepted only if Raft has accepted its
offer from the same leader. A group's commits are held back during an install, so the install never overwrites newer
state. Raft is told of an install only when the store holds it durably.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple

import msgspec

from nodedb_node.ids import GroupId, NodeNumber
from nodedb_node.marks import mark
from nodedb_node.multiraft import wal_records
from nodedb_node.multiraft.names import MemberMap
from nodedb_node.multiraft.snapshot import receiver, sender
from nodedb_node.multiraft.snapshot.limits import SnapshotLimits
from nodedb_node.multiraft.snapshot.messages import Chunk, Manifest, Message, Offer, RefusalReason
from nodedb_node.multiraft.snapshot.receiver import DiscardFile, SnapshotReceiver
from nodedb_node.multiraft.snapshot.sender import ReadChunk, SnapshotSender, TransferFinished
from nodedb_node.multiraft.snapshot.work import (
    BuildSnapshot,
    CancelSnapshotBuild,
    InstallReceivedSnapshot,
    ReleaseSnapshot,
    Work,
)
from nodedb_node.raft import configuration as configurations
from nodedb_node.raft.core import Raft
from nodedb_node.raft.messages import InstallSnapshot, LogIndex, Micros, Position, Role
from nodedb_node.raft.progress import SNAPSHOT

COUNT_BITS = 24  # a transfer's id is (process generation << COUNT_BITS) + a counter
# A process's first transfer id is truncated to this many bits, so ids repeat after 2^19 node starts.
FIRST_BITS = 63

Committed = tuple[GroupId, LogIndex, LogIndex]


class PendingInstall(NamedTuple):
    """A snapshot being installed, and the InstallSnapshot message that announced it."""

    manifest: Manifest
    offer: InstallSnapshot


class TransferManager:
    """The snapshot transfers of one process. A `raft` argument is the state of the group concerned."""

    def __init__(
        self,
        limits: SnapshotLimits,
        generation: int,
        rafts: Mapping[GroupId, Raft],
        touch: Callable[[GroupId], None],
        applied: Callable[[GroupId, LogIndex], None],
        now_us: Micros,
        names: MemberMap,
    ) -> None:
        """touch: called with each group whose Raft state was changed. applied: called with the group and index of each
        installed snapshot."""
        self._member = names.member  # maps (group, remote worker process) to that replica's Raft member number
        self.changed = False  # there may be new disk work, messages or commits for take() to return
        self.installing: dict[GroupId, PendingInstall] = {}
        # Called right after Raft has learnt of an install's end, with the store's new position, or None if it failed.
        self.on_install_ended: Callable[[GroupId, Position | None], None] = lambda group, position: None
        self.limits, self._rafts, self._touch, self._applied = limits, rafts, touch, applied
        self._sender = SnapshotSender(limits, _first_transfer_id(generation), now_us)
        self._receiver = SnapshotReceiver(limits)
        self._up: set[NodeNumber] = set()  # connected peers
        # Each peer's queue of groups that need a snapshot. The peer served most recently comes last.
        self._wishes: dict[NodeNumber, dict[GroupId, None]] = {}
        self._making: dict[GroupId, NodeNumber] = {}  # snapshots being made, and the peer that each is for
        self._cuts: dict[GroupId, Manifest] = {}  # each group's newest outgoing snapshot
        self._old: set[Manifest] = set()  # superseded snapshots, kept while transfers still read them
        self._idle: dict[GroupId, Micros] = {}  # groups whose snapshot file no transfer uses → since when
        self._not_before: dict[tuple[GroupId, NodeNumber], Micros] = {}  # earliest retry time that a receiver requested
        self._announced: dict[GroupId, InstallSnapshot] = {}  # the newest InstallSnapshot that Raft here has accepted
        # (sender, offer) of snapshot transfers that arrived before the Raft InstallSnapshot message that announces
        # them.
        self._early: dict[GroupId, tuple[NodeNumber, Offer]] = {}
        self._accepted: dict[GroupId, InstallSnapshot] = {}  # Raft's message for each snapshot being received
        self._held: dict[GroupId, Committed] = {}  # range of entries committed during the group's install
        self._late: list[Committed] = []  # commits held back by an install that has ended; take() returns them
        self._work: list[Work] = []

    # ---- the leader: a member needs a snapshot ----

    def request_snapshot(self, now_us: Micros, raft: Raft, peer: NodeNumber) -> None:
        self.changed = True
        group = raft.group
        self._sender.stop(now_us, group, peer)  # end any earlier transfer; the new offer finds where to resume
        if now_us < self._not_before.get((group, peer), 0):
            self._report_failure_to_raft(now_us, raft, peer)
        elif self._making.get(group) == peer or group in self._wishes.get(peer, ()):
            pass  # the snapshot is already queued, or being made
        elif peer not in self._up or group in self._making or not self._send_existing_snapshot(now_us, raft, peer):
            self._wishes.setdefault(peer, {})[group] = None

    def _start_queued_requests(self, now_us: Micros) -> None:
        """Starts the queued snapshot requests whose transfer can begin now or next. The others wait, because making a
        snapshot costs a file and a scan of the store."""
        for peer in list(self._wishes):
            while peer in self._up and self._sender.has_free_slot(peer, self._making.values()):
                group = next((group for group in self._wishes[peer] if group not in self._making), None)
                if group is None:
                    break
                wishes = self._wishes.pop(peer)
                del wishes[group]
                self._wishes[peer] = wishes
                self._send_or_make_snapshot(now_us, self._rafts[group], peer)
            if not self._wishes[peer]:
                del self._wishes[peer]

    def _send_or_make_snapshot(self, now_us: Micros, raft: Raft, peer: NodeNumber) -> None:
        member = raft.peers.get(self._member(raft.group, peer))
        if member is None or member.flow is not SNAPSHOT:
            mark("multi-snapshot-wish-of-the-past")
        elif not self._send_existing_snapshot(now_us, raft, peer):
            self._making[raft.group] = peer
            self._work.append(BuildSnapshot(raft.group, raft.log.mark_index))

    def _send_existing_snapshot(self, now_us: Micros, raft: Raft, peer: NodeNumber) -> bool:
        """Starts to send the group's newest existing snapshot. Returns False if there is none that is still usable."""
        manifest = self._cuts.get(raft.group)
        if manifest is None or not _is_snapshot_usable(raft, manifest):
            return False
        mark("multi-snapshot-cut-again-used")
        self._start_transfer(now_us, raft, peer, manifest)
        return True

    def on_snapshot_built(self, now_us: Micros, group: GroupId, made: Manifest | None) -> None:
        """Takes a newly made snapshot, or None if making it failed, and starts the transfers that wait for it."""
        self.changed = True
        peers, raft = self._take_waiting_peers(group), self._rafts.get(group)
        manifest = None if made is None or raft is None else _with_raft_configuration(raft, made)
        if manifest is None:
            mark("multi-snapshot-cut-failed")
            if made is not None:
                self._work.append(ReleaseSnapshot(made))
        else:
            self._set_newest_snapshot(group, manifest)
        for peer in peers:
            assert raft is not None, "a group that is gone has nobody waiting"
            if manifest is None:
                self._report_failure_to_raft(now_us, raft, peer)
            else:
                self._start_transfer(now_us, raft, peer, manifest)

    def retained_index(self, now_us: Micros, group: GroupId) -> LogIndex:
        """Returns the index after which log entries are still needed: by responsive followers, or by the receiver of a
        snapshot that is being made or sent."""
        raft = self._rafts[group]
        return raft.log.mark_index if group in self._making else raft.retained_index(now_us)

    def _take_waiting_peers(self, group: GroupId) -> list[NodeNumber]:
        """Dequeues and returns the peers that wait for the group's snapshot, which has just been made."""
        first = [self._making.pop(group)] if group in self._making else []
        others = [peer for peer, wishes in self._wishes.items() if peer in self._up and group in wishes]
        for peer in others:
            del self._wishes[peer][group]
        return first + others

    def _report_failure_to_raft(self, now_us: Micros, raft: Raft, peer: NodeNumber) -> None:
        """Tells Raft that the peer's snapshot failed, so that it asks again after a while."""
        raft.snapshot_failed(now_us, self._member(raft.group, peer))
        self._touch(raft.group)

    def _set_newest_snapshot(self, group: GroupId, manifest: Manifest) -> None:
        before = self._cuts.get(group)
        if before is not None and before != manifest:
            self._old.add(before)
        self._cuts[group] = manifest

    def _start_transfer(self, now_us: Micros, raft: Raft, peer: NodeNumber, manifest: Manifest) -> None:
        member = raft.peers.get(self._member(raft.group, peer))
        if member is None:
            return  # this replica no longer leads, or the peer is no longer a member
        if peer not in self._up:
            mark("multi-snapshot-peer-went")
            self._report_failure_to_raft(now_us, raft, peer)
            return
        number = self._sender.start(now_us, peer, member.replica, raft.term, manifest)
        if number is None:
            mark("multi-snapshot-crowd")
            self._report_failure_to_raft(now_us, raft, peer)
        elif raft.offer_snapshot(now_us, member.node, manifest.index, manifest.entry_term, number) is not None:
            mark("multi-snapshot-not-needed")
            self._sender.stop(now_us, raft.group, peer)
            self._report_failure_to_raft(now_us, raft, peer)
        else:
            self._touch(raft.group)

    def read(self, now_us: Micros, transfer: int, number: int, data: bytes | None) -> None:
        """Takes chunk `number` of an outgoing snapshot, as read from disk. None: the file is gone or damaged."""
        self.changed = True
        if data is None:
            mark("multi-snapshot-unreadable")
            for group in [g for g, manifest in self._cuts.items() if manifest == self._sender.manifest(transfer)]:
                self._retire_snapshot(group)
            self._sender.read_failed(now_us, transfer)
        else:
            self._sender.chunk_read(now_us, transfer, number, data)

    def _retire_snapshot(self, group: GroupId) -> None:
        self._old.add(self._cuts.pop(group))
        self._idle.pop(group, None)

    def stop_outdated_transfers(self, now_us: Micros, raft: Raft) -> None:
        """Stops transfers after a change of role, term or members: only a leader sends, in its term, to members."""
        for peer, term in self._sender.transfers_of_group(raft.group):
            if raft.role is not Role.LEADER or term != raft.term or self._member(raft.group, peer) not in raft.peers:
                mark("multi-transfer-of-the-past")
                self._sender.stop(now_us, raft.group, peer)
                self.changed = True

    def progress(self, group: GroupId, peer: NodeNumber) -> tuple[int, int]:
        """Returns (bytes acknowledged, size) of the group's snapshot for the peer, or zeros if none is being sent."""
        return self._sender.progress(peer, group)

    def set_rate_limit(self, rate_bytes_per_s: int) -> int:
        """Limits the total rate of outgoing transfers, and returns how many are sending chunks."""
        self._sender.set_rate(rate_bytes_per_s)
        return self._sender.count_sending()

    def peer_down(self, now_us: Micros, peer: NodeNumber) -> None:
        self._up.discard(peer)
        self._sender.peer_down(now_us, peer)
        self.changed = True

    def peer_up(self, now_us: Micros, peer: NodeNumber) -> None:
        self._up.add(peer)
        self._sender.peer_up(now_us, peer)
        self.changed = True

    # ---- the receiving member ----

    def restore(self, now_us: Micros, manifest: Manifest, chunks: int) -> None:
        """Keeps a partial snapshot found at start-up, with `chunks` valid leading chunks, unless it is obsolete."""
        self.changed = True
        raft = self._rafts.get(GroupId(manifest.group))
        if raft is None or raft.applied >= manifest.index:
            self._work.append(DiscardFile(manifest))
        else:
            mark("multi-transfer-restored")
            self._receiver.restore(now_us, manifest, chunks)

    def on_install_snapshot(self, now_us: Micros, offer: InstallSnapshot) -> None:
        """Notes that Raft has accepted an InstallSnapshot, and handles the matching Offer if that arrived first."""
        self._announced[offer.group] = offer
        early = self._early.pop(offer.group, None)
        if early is not None:
            mark("multi-transfer-was-early")
            peer, message = early
            self.message(now_us, peer, self._rafts[offer.group], message)

    def message(self, now_us: Micros, peer: NodeNumber, raft: Raft, message: Message) -> None:
        """Handles one snapshot transfer message from `peer`."""
        self.changed = True
        if not isinstance(message, Offer | Chunk):
            self._sender.on_message(now_us, peer, message)
        elif message.term > raft.term:
            mark("multi-transfer-of-the-future")  # this message overtook the Raft message with the new term
            self._save_early_offer(peer, raft, message)
        elif isinstance(message, Offer) and message.replica != raft.replica:
            mark("multi-transfer-for-another-replica")
        elif isinstance(message, Offer) and not self._is_announced(peer, raft, message):
            mark("multi-transfer-not-announced")
            self._save_early_offer(peer, raft, message)
        else:
            if isinstance(message, Offer):
                self._discard_obsolete_partials()
            self._receiver.on_message(now_us, peer, message, raft.term, raft.applied)
            known = self._announced.get(raft.group)
            accepted = isinstance(message, Offer) and self._receiver.manifest(raft.group) == message.manifest
            if accepted and known is not None and known.transfer == message.transfer:
                self._accepted[raft.group] = known

    def _save_early_offer(self, peer: NodeNumber, raft: Raft, message: Offer | Chunk) -> None:
        """Saves an Offer that arrived before Raft's InstallSnapshot, as the sender repeats it only after a timeout."""
        if isinstance(message, Offer):
            self._early[raft.group] = peer, message

    def _discard_obsolete_partials(self) -> None:
        """Discards partial snapshots whose groups have caught up through the log, to make room for other transfers."""
        for group, index in self._receiver.partial_snapshots():
            if self._rafts[GroupId(group)].applied >= index:
                mark("multi-transfer-passed")
                self._receiver.drop_group(group)

    def _is_announced(self, peer: NodeNumber, raft: Raft, offer: Offer) -> bool:
        """Whether the leader has announced exactly this snapshot offer in a Raft InstallSnapshot message. Also true for
        an offer from an old term or of an already applied index, so that its sender still gets a reply."""
        if offer.term < raft.term or offer.manifest.index <= raft.applied:
            return True
        known, manifest = self._announced.get(raft.group), offer.manifest
        member = self._member(raft.group, peer)
        if known is None or (known.sender, known.term, known.transfer) != (member, offer.term, offer.transfer):
            return False
        place = (
            known.snapshot_index,
            known.snapshot_term,
            _pack_configuration(known.config_index, known.configuration),
        )
        return place == (manifest.index, manifest.entry_term, manifest.config)

    def written(self, now_us: Micros, manifest: Manifest, number: int) -> None:
        self.changed = True
        self._receiver.written(now_us, manifest, number)

    def write_failed(self, now_us: Micros, manifest: Manifest, reason: RefusalReason) -> None:
        """Handles a failure to create or write an incoming snapshot's file, because the disk is full or broken."""
        row = self.installing.get(GroupId(manifest.group))
        if row is not None and row.manifest == manifest:  # a duplicate chunk's write failed after the install began
            self.install_failed(now_us, manifest, reason)
            return
        mark("multi-snapshot-not-written")
        self.changed = True
        self._receiver.write_failed(now_us, manifest, reason)

    def installed(self, now_us: Micros, manifest: Manifest) -> None:
        """Handles a durably completed install. An install that was cancelled meanwhile is ignored."""
        group = GroupId(manifest.group)
        row = self.installing.get(group)
        if row is not None and row.manifest == manifest:
            self._end_install(now_us, manifest)
            self._applied(group, manifest.index)
            self.on_install_ended(group, (manifest.index, manifest.entry_term))

    def _end_install(self, now_us: Micros, manifest: Manifest) -> None:
        """Tells Raft that the snapshot is installed, and releases the later commits that were held back meanwhile."""
        group = GroupId(manifest.group)
        self.changed = True
        self._rafts[group].snapshot_installed(now_us, self.installing.pop(group).offer)
        self._touch(group)
        self._receiver.installed(manifest)
        held = self._held.pop(group, None)
        if held is None:
            return
        mark("multi-committed-during-install")
        _, first, last = held
        if last > manifest.index:
            self._late.append((group, max(first, manifest.index + 1), last))

    def install_failed(self, now_us: Micros, manifest: Manifest, reason: RefusalReason) -> None:
        """Tells Raft and the receiver that the install failed, and releases the commits postponed during it."""
        group = GroupId(manifest.group)
        row = self.installing.get(group)
        if row is None or row.manifest != manifest:
            return
        mark("multi-install-failed")
        self.changed = True
        del self.installing[group]
        self._rafts[group].snapshot_refused(now_us, row.offer)
        self._touch(group)
        self._receiver.install_failed(now_us, manifest, reason)
        held = self._held.pop(group, None)
        if held:
            self._late.append(held)
        self.on_install_ended(group, None)

    def defer_commits(self, committed: Committed) -> bool:
        """Holds back the commits, and returns True, if their group is installing a snapshot."""
        if committed[0] not in self.installing:
            return False
        group, first, last = committed
        held = self._held.get(group)
        assert held is None or held[2] + 1 == first, "what is committed comes in order"
        self._held[group] = committed if held is None else (group, held[1], last)
        return True

    # ---- both sides ----

    def drop_group(self, now_us: Micros, group: GroupId) -> None:
        """Cancels all snapshot activity of a group whose replica here is gone."""
        self.changed = True
        self._sender.stop(now_us, group)
        self._receiver.drop_group(group)
        if group in self._making:
            self._work.append(CancelSnapshotBuild(group))
        for table in (self._making, self._announced, self._early, self._accepted, self.installing, self._held):
            table.pop(group, None)
        self._late = [row for row in self._late if row[0] != group]
        for wishes in self._wishes.values():
            wishes.pop(group, None)
        if group in self._cuts:
            self._retire_snapshot(group)

    def tick(self, now_us: Micros) -> None:
        due = self.next_deadline_us()
        if due is None or now_us < due:
            return
        self.changed = True
        self._sender.tick(now_us)
        self._discard_obsolete_partials()
        self._receiver.tick(now_us)
        self._not_before = {row: at for row, at in self._not_before.items() if at > now_us}
        for group, since_us in list(self._idle.items()):
            if now_us >= since_us + self.limits.kept_us:
                self._retire_snapshot(group)

    def next_deadline_us(self) -> Micros | None:
        due_us, received_us = self._sender.next_deadline_us(), self._receiver.next_deadline_us()
        if received_us is not None and (due_us is None or received_us < due_us):
            due_us = received_us
        if self._idle:
            idle_us = min(self._idle.values()) + self.limits.kept_us
            due_us = idle_us if due_us is None or idle_us < due_us else due_us
        return due_us

    def take(self, now_us: Micros, bulk: dict[NodeNumber, list[Message]]) -> tuple[list[Work], list[Committed]]:
        """Returns the work to do, and the commits that an install had held back; adds the messages to send to
        `bulk`."""
        self.changed = False
        self._release_unused_snapshots(now_us)
        self._start_queued_requests(now_us)
        for sent in self._sender.take_outputs():
            if isinstance(sent, sender.SendMessage):
                bulk.setdefault(NodeNumber(sent.peer), []).append(sent.message)
            elif isinstance(sent, ReadChunk):
                self._work.append(sent)
            else:
                self._on_transfer_finished(now_us, sent)
        for done in self._receiver.take_outputs():
            if isinstance(done, receiver.SendMessage):
                bulk.setdefault(NodeNumber(done.peer), []).append(done.message)
            elif isinstance(done, receiver.InstallFile):
                self._install(now_us, done.manifest)
            else:
                self._work.append(done)
        work, self._work = self._work, []
        late, self._late = self._late, []
        return work, late

    def _on_transfer_finished(self, now_us: Micros, row: TransferFinished) -> None:
        group, peer = GroupId(row.manifest.group), NodeNumber(row.peer)
        if row.reason is None:  # success, which the follower reports to the leader in a Raft message of its own
            if group in self._idle and not self._has_other_lagging_member(self._rafts[group], peer):
                self._retire_snapshot(group)  # a file that is deleted soon is never written to the disk
                self._release_unused_snapshots(now_us)
            return
        mark("multi-transfer-ended-without-install")
        if row.retry_us:
            self._not_before[group, peer] = now_us + min(row.retry_us, self.limits.quarantine_us)
        raft = self._rafts.get(group)
        progress = raft.peers.get(self._member(group, peer)) if raft and raft.role is Role.LEADER else None
        if progress is not None and progress.offer is not None and progress.offer.transfer == row.transfer:
            assert raft is not None
            self._report_failure_to_raft(now_us, raft, peer)

    def _has_other_lagging_member(self, raft: Raft, peer: NodeNumber) -> bool:
        served = self._member(raft.group, peer)
        return any(one.match < raft.log.mark_index for member, one in raft.peers.items() if member != served)

    def _install(self, now_us: Micros, manifest: Manifest) -> None:
        group = GroupId(manifest.group)
        raft, offer = self._rafts[group], self._accepted[group]
        assert (offer.snapshot_index, offer.snapshot_term) == (manifest.index, manifest.entry_term)
        self.installing[group] = PendingInstall(manifest, offer)
        if raft.delivered >= manifest.index:  # log replication caught up meanwhile; the snapshot is not needed
            mark("multi-snapshot-passed")
            self._end_install(now_us, manifest)
            return
        carried = wal_records.CheckpointState(
            raft.replica, raft.term, raft.vote, raft.vote_replica, offer.config_index, offer.configuration, True
        )
        self._work.append(InstallReceivedSnapshot(manifest, wal_records.encode_checkpoint_state(carried)))

    def _release_unused_snapshots(self, now_us: Micros) -> None:
        """Deletes superseded snapshots that no transfer reads, and starts the idle timer of unused current ones."""
        if not self._old and not self._cuts:
            return
        used = self._sender.manifests()
        for manifest in sorted(self._old - used, key=lambda row: (row.group, row.index, row.digest)):
            self._work.append(ReleaseSnapshot(manifest))
        self._old &= used
        for group, manifest in self._cuts.items():
            if manifest in used:
                self._idle.pop(group, None)
            else:
                self._idle.setdefault(group, now_us)


def _first_transfer_id(generation: int) -> int:
    """Returns the id of this process's first snapshot transfer, derived from its generation so that a restart does not
    reuse ids. If two generations ever use the same id, their Raft terms still differ."""
    return (generation << COUNT_BITS) % (1 << FIRST_BITS) + 1


def _is_snapshot_usable(raft: Raft, manifest: Manifest) -> bool:
    """Whether the snapshot is usable: its last entry is committed, and the leader's log still has all later entries."""
    return raft.log.term(manifest.index) == manifest.entry_term and manifest.index <= raft.commit


def _with_raft_configuration(raft: Raft, made: Manifest) -> Manifest | None:
    """Returns `made` with the Raft configuration as of its last entry filled in. Returns None if the snapshot is
    unusable: empty, not known to be committed, or older than the start of the leader's log."""
    if made.index == 0 or not _is_snapshot_usable(raft, made):
        return None
    index, configuration = raft.configuration_at(made.index)
    return msgspec.structs.replace(made, config=_pack_configuration(index, configurations.encode(configuration)))


def _pack_configuration(index: LogIndex, configuration: bytes) -> bytes:
    return index.to_bytes(8, "little") + configuration
