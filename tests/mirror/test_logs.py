"""Which entries a node serves from its log files, to whom, and which segments it keeps."""

import os
import random

from nodedb_node.membership.mirrors import MirroringState, MirrorTlsIdentity
from nodedb_node.mirror import transitions
from nodedb_node.mirror.stream import retention
from nodedb_node.mirror.stream.logfiles import LogFiles
from nodedb_node.mirror.stream.logindex import GroupIndex
from nodedb_node.mirror.stream.records import ENTRY
from nodedb_node.mirror.stream.witness import are_from_different_logs, merge_log_fingerprints
from nodedb_node.native import wal
from tests.seeds import run_seed


def test_only_committed_entries_are_found_whatever_leaders_and_snapshots_do():
    rng = random.Random(run_seed())
    for _ in range(300):
        index, committed, log, term = GroupIndex(), [0], [0], 1  # terms by index
        for _ in range(60):
            drawn = rng.random()
            if drawn < 0.5:
                log.append(term)
                index.add_record(wal.Record(wal.ENTRY, 0, term, len(log) - 1), 0)
            elif drawn < 0.7 and log[-1] == term:
                committed = list(log)
            elif drawn < 0.8:  # another leader, which has only some of the tail
                term += 1
                log = [*log[: rng.randint(len(committed), len(log))], term]
                index.add_record(wal.Record(wal.ENTRY, 0, term, len(log) - 1), 0)
            elif drawn < 0.85:  # a snapshot of another leader, perhaps as long as the log
                term += 1
                log = committed = committed + [term] * rng.randint(1, 4)
                index.add_record(wal.Record(wal.COMPACT, 0, term, len(log) - 1), 0)
            elif drawn < 0.9:
                index.add_record(wal.Record(wal.COMPACT, 0, committed[-1], len(committed) - 1), 0)
            else:
                index.mark_committed(len(committed) - 1, committed[-1])
            found = {number: known[0] for number in range(1, len(log) + 5) if (known := index.find(number))}
            assert found.items() <= dict(enumerate(committed)).items()


def indexed(seeds, first=1):
    """The index of a committed log whose files begin at `first`. Seed 0 stands for an entry without commands."""
    index = GroupIndex()
    for number, seed in list(enumerate(seeds, 1))[first - 1 :]:
        data = ENTRY.pack(8, 0, 0, 0, seed)
        index.add_record(wal.Record(wal.ENTRY, 0, 1, number, data, wal.DATA if seed else wal.NOOP), 0)
    index.mark_committed(len(seeds), 1)
    return index


def test_witnesses_tell_logs_with_the_same_indexes_and_terms_apart():
    rng = random.Random(run_seed())

    def some(count):
        return [rng.choice((0, rng.getrandbits(64))) for _ in range(count)]

    for _ in range(2000):
        shared, lost = some(rng.randint(0, 3)), rng.randint(1, 3)
        old, new = shared + some(lost), shared + some(lost + 1)
        seen = indexed(old).fingerprint_at(len(old))
        assert are_from_different_logs(indexed(new).fingerprint_at(len(old)), seen) == (old != new[:-1])
        shortened = indexed(old, rng.randint(1, len(old))).fingerprint_at(len(old))
        assert not are_from_different_logs(shortened, seen) and not are_from_different_logs(seen, shortened)
        assert (
            merge_log_fingerprints(seen, indexed([*old, 0], len(old) + 1).fingerprint_at(len(old) + 1)).fingerprint
            == seen.fingerprint
        )


class Writer:
    """Writes segments as a worker does."""

    def __init__(self, path):
        self.path, self.number, self.last = path, 0, {}
        self.next_segment()

    def next_segment(self):
        self.number, self.offset = self.number + 1, wal.HEADER_BYTES
        self.file = self.path / f"wal-{self.number:016}"
        self.file.write_bytes(wal.encode_segment_header(wal.SegmentHeader(1, self.number, self.number + 100, 1 << 20)))
        os.truncate(self.file, 1 << 20)

    def append(self, *entries, torn=False):
        """entries: the group, the seed and the size of each."""
        found = []
        for group, seed, size in entries:
            index = self.last.get(group, 0) + 1
            self.last[group] = index - torn
            found.append(wal.Record(wal.ENTRY, group, 1, index, ENTRY.pack(8, 0, 0, 0, seed) + b"x" * size, wal.DATA))
        data, _ = wal.encode_append(found, self.number + 100, 1, 0, self.offset)
        with open(self.file, "r+b") as file:
            file.seek(self.offset)
            file.write(data[:100] if torn else data)
        self.offset += len(data)


def served(files, writer, group, after=0):
    while not files.scan():
        continue
    for one, last in writer.last.items():
        files.groups[one].mark_committed(last, 1)
    return files.entries(group, after, 1 << 30)


def test_a_log_is_followed_through_large_torn_and_kept_appends(tmp_path):
    writer, files = Writer(tmp_path), LogFiles(str(tmp_path))
    retention.start_keeping_segments([str(tmp_path)])
    writer.append((0, 5, 10), (1, 6, 10), (2, 9, 10))
    assert [entry.joined for entry in served(files, writer, 0)] == [((0, 1), (1, 1))]
    assert [entry.joined for entry in served(files, writer, 2)] == [()]
    writer.append((0, 1, 300_000))
    writer.append((0, 1, 1000), torn=True)
    writer.next_segment()
    writer.append((0, 1, 7))
    os.rename(*retention.segment_paths(str(tmp_path), 1))
    for reader in (files, LogFiles(str(tmp_path))):
        assert [len(entry.data) - ENTRY.size for entry in served(reader, writer, 0)] == [10, 300_000, 7]
    assert [files.first_needed_segment(at) for at in ({0: 1, 1: 1, 2: 1}, {0: 2, 1: 1}, {0: 2, 1: 1, 2: 1})] == [
        1,
        1,
        2,
    ]
    retention.delete_segments_before(str(tmp_path), 2)
    assert served(files, writer, 0) == [] and len(served(files, writer, 0, 2)) == 1


def test_a_node_that_has_left_loses_the_secret_of_the_members():
    state = MirroringState(MirrorTlsIdentity(b"certificate", b"key", b"old"), {"a": 1, "b": 2})
    assert transitions.without_departed_nodes(state, ["a", "b", "c"], b"new") == state
    assert transitions.without_departed_nodes(state, ["a"], b"new") == MirroringState(
        MirrorTlsIdentity(b"certificate", b"key", b"new"), {"a": 1}
    )


def test_the_oldest_segments_go_at_the_bound_and_all_go_near_the_floor():
    kept = [retention.KeptSegment(age, str(age), 10) for age in (3, 1, 2)]
    assert retention.segments_over_limit(kept, 30, 200, 100) == []
    assert [one.path for one in retention.segments_over_limit(kept, 15, 200, 100)] == ["1", "2"]
    assert len(retention.segments_over_limit(kept, 30, 199, 100)) == 3
