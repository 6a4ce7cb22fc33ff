"""Replicates a counter on three replicas with nodedb_node.raft, and loses the leader halfway.

The package decides, and its caller does everything else. The numbered comments are the caller's duties.
"""

import random
from collections import deque

from msgspec.structs import replace

from nodedb_node.raft.configuration import initial_configuration
from nodedb_node.raft.core import Raft
from nodedb_node.raft.messages import DATA, LEADER, Append, AppendEntries, GroupConfig, HardState, Restored, Truncate

NODES = [1, 2, 3]
STEP_US = 100_000


class NoLanes:
    """The node shares one heartbeat among all groups of a lane, and reports it here. This example has no lanes."""

    def heard_us(self, peer=None):
        return 0

    watched = acked_us = promised_us = heard_us


class Replica:
    def __init__(self, node, network):
        restored = Restored(configuration=initial_configuration(NODES))  # after a restart: what was stored
        self.raft = Raft(GroupConfig(group=0, node=node), restored, NoLanes(), random.Random(node), now_us=0)
        self.network, self.log, self.hard_state, self.counter = network, [], None, 0

    def flush(self, now_us):
        """Acts on Raft's outputs. It must follow every input."""
        while ready := self.raft.take_ready():
            for record in ready.records:  # 1. Store the records in order. Raft keeps no payloads.
                match record:
                    case Append():
                        self.log += record.entries
                    case Truncate():
                        del self.log[record.last :]
                    case HardState():
                        self.hard_state = record
            self.send(ready.free)
            self.raft.persisted(now_us, ready.number)  # 2. Sync them, say so, and only then send `after`.
            self.send(ready.after)
            if ready.committed:  # 3. Apply what is committed.
                first, last = ready.committed
                self.counter += sum(entry.data for entry in self.log[first - 1 : last] if entry.kind == DATA)
                self.raft.applied_to(last)

    def send(self, messages):
        for message in messages:
            if isinstance(message, AppendEntries):  # 4. Attach the entries that an append names.
                message = replace(message, entries=self.log[message.prev_index : message.last_index])
            self.network.append(message)


class Cluster:
    def __init__(self):
        self.now_us, self.network = 0, deque()
        self.replicas = {node: Replica(node, self.network) for node in NODES}

    def run(self, seconds):
        for _ in range(seconds * 1_000_000 // STEP_US):
            self.now_us += STEP_US
            for replica in self.replicas.values():
                replica.raft.tick(self.now_us)  # 5. Report the time, at the latest at `next_deadline_us()`.
                if replica.raft.role is LEADER:  # 6. Supply heartbeats, or an idle leader is replaced.
                    replica.raft.propose(self.now_us, size_bytes=8, data=0)  # any entry serves as one
                replica.flush(self.now_us)
            while self.network:
                message = self.network.popleft()
                if receiver := self.replicas.get(message.receiver):
                    receiver.raft.step(self.now_us, message)  # 7. Deliver messages. They may be lost.
                    receiver.flush(self.now_us)


if __name__ == "__main__":
    cluster = Cluster()
    for amount in (40, 2):
        cluster.run(seconds=10)
        leader = next(replica.raft for replica in cluster.replicas.values() if replica.raft.role is LEADER)
        leader.propose(cluster.now_us, size_bytes=8, data=amount)
        cluster.run(seconds=1)
        print(f"term {leader.term}:", [replica.counter for replica in cluster.replicas.values()])
        del cluster.replicas[leader.node]
