"""The merge against the random source of model.py: as a mirror, across a switch, and as an archive."""

import random

import pytest

from nodedb_node.mirror.replica.comparison import HashComparison, VShardHash
from nodedb_node.mirror.stream import merge, records
from nodedb_node.mirror.stream.merge import LogMerger, MergeBookmark, has_reached_indexes
from nodedb_node.mirror.stream.records import InternalCommandId
from tests.mirror import model
from tests.mirror.model import TOKEN, Receiver, Source, V, Wrong, apply, by_key, key_of, started_source, state
from tests.seeds import run_seed
from workers.commands.table import BY_NAME


@pytest.fixture(autouse=True)
def few_vshards(monkeypatch):
    monkeypatch.setattr(merge, "VSHARDS", V)


def histories(count):
    seed = run_seed()
    return (random.Random(f"{seed} {number}") for number in range(count))


def follow(rng, kind=LogMerger, source=Source):
    receiver = Receiver(started_source(rng, source), kind=kind)
    receiver.live(200)
    receiver.catch_up()
    return receiver


# Proves: M28
def test_every_state_is_consistent_and_the_last_one_is_the_source():
    reordered = 0
    for rng in histories(40):
        receiver = follow(rng)
        assert receiver.merge.queued_bytes == 0 and receiver.merge.complete_until() is not None
        reordered += receiver.rows != receiver.source.rows
    assert reordered > 10  # slices have moved ahead of writes to other keys


def samples(rows, indexes):
    return {vshard: VShardHash(indexes[vshard], hash(by_key(rows[vshard]))) for vshard in range(V)}


def test_a_comparison_finds_exactly_the_vshard_that_differs_while_the_source_writes():
    compared = 0
    for rng in histories(30):
        receiver, wrong = follow(rng), rng.randrange(V)
        source, merged, rows = receiver.source, receiver.merge, receiver.rows
        for _ in range(20):
            source.step()
        comparison = HashComparison(samples(source.rows, source.indexes()), merged.received_indexes())
        rows[wrong].append((0, 0, 0))
        for step in range(400):
            source.step() if step < 40 else source.finish()
            receiver.fetch(rng.choice(list(source.groups)))
            for unit in merged.ready_transactions():
                comparison.save_early_hashes(comparison.vshards_to_hash_before(unit), samples(rows, [0] * V))
                apply(rows, unit.records)
            comparison.compare_hashes(comparison.comparable_vshards(merged.positions()), samples(rows, [0] * V))
        assert not comparison.pending and wrong not in comparison.equal and set(comparison.different) <= {wrong}
        compared += len(comparison.equal) + len(comparison.different)
    assert compared > 25 * V


def test_a_stream_ends_with_the_last_write_before_the_fence():
    for rng in histories(15):
        receiver = Receiver(started_source(rng))
        receiver.live(40)
        receiver.catch_up()
        receiver.live(40)
        receiver.source.fence(b"close")
        receiver.live(100)
        receiver.catch_up()
        assert receiver.merge.mark.ended_for == TOKEN


def test_the_old_source_follows_from_any_indexes_before_the_fence_is_lifted():
    for rng in histories(15):
        source = started_source(rng)
        source.fence(b"close")
        source.finish()
        for _ in range(20):
            source.step()
        mark = MergeBookmark(source.closed(), ready=True, fenced=set(range(V)))
        receiver = Receiver(source, mark, [list(rows) for rows in source.rows])
        source.fence(b"open")
        receiver.live(200)
        receiver.catch_up()


def test_a_later_base_and_the_units_behind_its_indexes_give_every_later_state():
    for rng in histories(15):
        receiver = Receiver(started_source(rng))
        receiver.live(60)
        source, first = receiver.source, len(receiver.units)
        mark = MergeBookmark(source.closed())
        base = source.copy(mark)
        while not (receiver.merge.mark.ready and has_reached_indexes(receiver.merge.positions(), mark.ready_at)):
            receiver.live(1)
        receiver.commit()
        ready = len(receiver.units)
        receiver.live(60)
        receiver.catch_up()
        rows = [[] for _ in range(V)]
        apply(rows, base)
        for number, unit in enumerate(receiver.units[first:], first + 1):
            split = records.split_records(b"".join(record for _, record in unit.records))
            apply(rows, [record for index, record in split if index > mark.copied[record[0]]])
            if number >= ready:
                source.check(rows)
        assert state(rows) == state(source.rows)


class NeverWaits(LogMerger):
    def _caught_up_tick(self, group):
        return merge.NEVER


class IgnoresJoins(LogMerger):
    def _groups_merged_together(self, group):
        return [group]


class SlicesInPlace(LogMerger):
    def _emit_transaction(self, tx):
        for (vshard, other), waiting in self._slices.items():
            entry, number = waiting[0]
            lock = self.mark.locks.get(vshard)
            if other == tx and lock and lock.last == tx and lock.time_ms and not lock.early:
                self._emit_transaction_part(vshard, lock.time_ms, entry, number)
                lock.early = True
        return True


class ServesEarly(LogMerger):
    def _check_copy_consistent(self):
        self.mark.ready = True


@pytest.mark.parametrize("kind", [NeverWaits, IgnoresJoins, SlicesInPlace, ServesEarly])
def test_the_model_finds_a_merge_that_lacks_a_rule(kind):
    with pytest.raises(Wrong):
        for seed in range(200):
            follow(random.Random(seed), kind)


class LocksOnlyWrites(Source):
    def covers(self, tx, key):
        return key == key_of(tx)


class LocksGrow(Source):
    def covers(self, tx, key):
        return key in self.keys[tx] and not any(one.tx == tx and not one.slicing for one in self.active)


@pytest.mark.parametrize("source", [LocksOnlyWrites, LocksGrow])
def test_the_merge_needs_locks_that_cover_all_used_keys_from_the_start(source):
    with pytest.raises(Wrong):
        for seed in range(200):
            follow(random.Random(seed), source=source)


def test_the_ids_are_those_of_the_command_table():
    assert {one.word.decode(): int(one) for one in InternalCommandId} == {
        one.word.decode(): BY_NAME[one.word.decode()].id for one in InternalCommandId
    }
    assert model.WRITE not in set(InternalCommandId)


def test_a_slice_does_not_overtake_the_chunks_that_it_installs():
    """The target's clock is ahead, so its chunk has a later time than the other vShard's slice."""

    def logged(name, vshard, *arguments):
        argv = [name.encode(), *arguments]
        words = b"".join(len(word).to_bytes(4, "little") + word for word in argv)
        return records.COMMAND.pack(BY_NAME[name].id, vshard, len(argv)) + words

    def entries(*timed):
        packed = (records.ENTRY.pack(10, 0, 1, time_ms << 16, 0) + command for time_ms, command in timed)
        return [merge.CommittedEntry(index, data) for index, data in enumerate(packed, 1)]

    tx, parts = records.TX.pack(1, 1), records.COMMAND.pack(0, 0, 0) + records.COMMAND.pack(1, 0, 0)
    stage, unlink = logged("nd.stage", 1), logged("unlink", 0, b"a")
    install = logged("nd.install", 1, b"b", b"staged", (2).to_bytes(8, "little"), b"")
    source = logged("nd.claim", 0, tx), logged("nd.order", 0, tx, parts), logged("nd.slice", 0, tx, unlink)
    merged = LogMerger(MergeBookmark({0: merge.GroupLogCursor(0, 1, 0), 1: merge.GroupLogCursor(1, V, 0)}, ready=True))
    merged.add(0, entries(*enumerate(source, 1)), 0)
    merged.add(1, entries((1, logged("nd.claim", 1, tx)), (8, stage), (9, logged("nd.slice", 1, tx, install))), 0)
    units = [[data[records.RECORD.size :] for _, data in unit.records] for unit in merged.ready_transactions()]
    assert units == [[stage], [unlink, install]]
