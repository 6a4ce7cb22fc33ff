"""Draws the events of a round from a seed.

A round starts with an empty database and has a few phases, each of which ends with a disruption. The commands of a
batch mostly share a family of keys and a type, so that neighbours depend on each other and a wrong order shows.
"""

import random
from collections.abc import Iterator

from tests.clients import reference
from tools.torturing import bulk, classic, extended, keys
from tools.torturing.events import (
    DATABASES,
    Arrays,
    Audit,
    Batch,
    Command,
    Declare,
    Disruption,
    Drain,
    Event,
    Expiry,
    Full,
    Listen,
    Step,
    Way,
)
from tools.torturing.subject import DISRUPTIONS, TOTAL
from tools.torturing.ways import is_read_only_command, is_write_command

PHASES = 3
AUDITS = 3  # of all keys, in a phase
BATCHES = 120  # between two of them
# Ways whose steps share log appends in a pipeline, as nothing between them waits for the connection to be idle.
UNINTERRUPTED_WAYS: tuple[tuple[Way, ...], ...] = (
    (Way.PLAIN,),
    (Way.SCRIPT,),
    (Way.PLAIN, Way.MULTI, Way.ONCE),
    (Way.PLAIN, Way.MULTI, Way.SCRIPT, Way.SCRIPT_IN_MULTI, Way.FAILING_SCRIPT, Way.UNDONE_SCRIPT),
)
BATCH_STEPS = (1, 1, 4, 12, 30, 60)
STEP_COMMANDS = (1, 1, 2, 2, 3, 6)
WAYS = {
    Way.PLAIN: 40,
    Way.ONCE: 4,
    Way.MULTI: 10,
    Way.WATCHED: 2,
    Way.ABORTED: 1,
    Way.SCRIPT: 14,
    Way.READ_SCRIPT: 4,
    Way.FUNCTION: 2,
    Way.FAILING_SCRIPT: 4,
    Way.UNDONE_SCRIPT: 1,
    Way.SCRIPT_IN_MULTI: 6,
}
WRITING_WAYS = (Way.PLAIN, Way.ONCE, Way.MULTI, Way.SCRIPT, Way.FAILING_SCRIPT, Way.UNDONE_SCRIPT)
FULL_WAYS = (Way.MULTI, Way.SCRIPT, Way.UNDONE_SCRIPT, Way.SCRIPT_IN_MULTI)  # above maxmemory
FULL_BATCHES, FULL_STEPS = 6, 15
MIXED_KEYS = (*classic.MIXED_KEYS, *bulk.DOCUMENTS[:3], b"{t}text0", b"{t}text1")
EXTENDED_MIXED_KEYS = (*extended.KEYS, *MIXED_KEYS[::3])


def _send_mode_for_command(command: Command, once: bool) -> Way:
    if classic.needs_transaction(command):
        return Way.MULTI
    return Way.ONCE if once and is_write_command(command) else Way.PLAIN


def _needs_no_reply(command: Command) -> bool:
    """Whether the witness can repeat the command without knowing the node's reply."""
    return command[0].upper() != b"SPOP"


class RoundGenerator:
    """The events of one round."""

    def __init__(self, seed: int, number: int, nodes: int, redis: str = reference.VERSION) -> None:
        self._rng, self._redis = random.Random(f"{seed} {number}"), redis
        self._families, self._nodes = keys.key_families_for_round(number), nodes
        self._disruptions = random.Random(seed).sample(list(DISRUPTIONS[nodes]), len(DISRUPTIONS[nodes]))
        self._once = False  # whether commands may be sent behind ONCE
        self._bulk = bulk.LargeValueCommands(self._rng)
        self._extended = extended.ExtendedTypeCommands(self._rng, self._bulk)
        self._number = number
        self._family, self._kind = b"", 0  # what the current batch is mostly about
        classic.reset_generators()

    def events(self) -> Iterator[Event]:
        rng = self._rng
        yield Declare(tables=False)
        # The node counts bytes exactly only until it restarts, and the replies that ONCE keeps would count too.
        yield self._compaction_rules_batch()
        yield from (self._random_batch() for _ in range(BATCHES))
        yield self._plain_command_batch(
            [one for _ in range(50) for one in bulk.overwrite_with_shorter_value(rng)], self._families.classic[0]
        )
        yield Drain()
        self._once = True
        yield self._compaction_rules_batch()
        tables_from = rng.randrange(PHASES + 1)  # SQL processes are slow to start, so not every phase has them
        for phase in range(PHASES):
            if phase == tables_from:
                yield Declare(tables=True)
            if rng.random() < 0.3:
                yield Listen()
            for _ in range(AUDITS):
                yield from self._traffic_events()
                yield Audit()
            yield from self._array_events(phase)
            if phase == self._number % PHASES:
                yield self._oversized_stream_events()
            yield from (self._random_batch() for _ in range(10))  # the disruption meets a checkpoint under way
            name = self._disruptions[(self._number * PHASES + phase) % len(self._disruptions)]
            if name == "resize":
                yield self._large_reply_events()
            in_flight = self._in_flight_steps(phase) if name in TOTAL[self._nodes] else ()
            yield Disruption(name, rng.getrandbits(30), in_flight)
            yield Audit()
        yield from self._array_events(PHASES)

    def _array_events(self, phase: int) -> list[Arrays]:
        """Array processes are slow to start, so they run only on both sides of one disruption in each round."""
        return [Arrays(self._rng.getrandbits(30))] if phase - self._number % PHASES in (0, 1) else []

    def _traffic_events(self) -> Iterator[Event]:
        rng = self._rng
        for number in range(1, BATCHES):
            yield self._random_batch()
            if number % 20 == 1:
                yield self._vector_searches()
            if number == BATCHES // 4:
                yield Full(tuple(self._batch_when_full() for _ in range(FULL_BATCHES)))
            if number % 40 == 0:
                yield Audit(keys=False)
            if rng.random() < 0.05:
                yield self._random_expiry_event()

    def _vector_searches(self) -> Batch:
        """Only a plain VSIM goes to the vector process, whose copy has to follow writes that came in any way."""
        rng, steps = self._rng, list[Step]()
        for pair in self._extended.writes_and_searches():
            write, search = (keys.with_key_prefix(command, self._families.extended) for command in pair)
            way = rng.choices(WRITING_WAYS, [WAYS[way] for way in WRITING_WAYS])[0]
            steps += [Step(way, (write,), rng.getrandbits(16)), Step(Way.PLAIN, (search,))]
        return Batch(tuple(steps))

    def _large_reply_events(self) -> Batch:
        """ONCE keeps a reply that is larger than any value, in a row that then has to move."""
        key, fields = self._families.extended + b"parts", (b"a", b"b", b"c")
        steps = [Step(Way.PLAIN, ((b"HSET", key, field, field * (6 << 20)),)) for field in fields]
        return Batch((*steps, Step(Way.ONCE, ((b"HGETDEL", key, b"FIELDS", b"3", *fields),))))

    def _oversized_stream_events(self) -> Batch:
        """A stream is renamed, and in the same step grows beyond what RESTORE accepts, so it must be staged."""
        rng, field = self._rng, b"f" * 60_000
        old, new = (self._families.classic[0] + b"outgrown%d" % number for number in rng.sample(range(100), 2))
        fill = [Step(Way.PLAIN, ((b"XADD", old, b"%d-1" % number, field, b"v"),)) for number in range(560)]
        more = [(b"XADD", new, b"%d-1" % number, field, b"v") for number in range(560, 610)]
        way = rng.choice((Way.MULTI, Way.SCRIPT, Way.SCRIPT_IN_MULTI))
        grow = Step(way, ((b"RENAME", old, new), *more), 4 * 23 * rng.getrandbits(8) + 1)  # in this database
        after = ((b"XLEN", old), (b"XLEN", new), (b"DEL", old, new))
        return Batch((*fill, grow, *(Step(Way.PLAIN, (command,)) for command in after)))

    def _in_flight_steps(self, phase: int) -> tuple[Step, ...]:
        rng, steps = self._rng, []
        for number in range(20):
            mark = (b"SET", b"%sran%d.%d" % (self._families.classic[0], phase, number), b"1")
            commands = [one for _ in range(3) for one in self._random_commands() if _needs_no_reply(one)]
            way = rng.choice((Way.MULTI, Way.SCRIPT, Way.SCRIPT_IN_MULTI))
            steps.append(Step(way, (mark, *commands, (b"PING",)), rng.getrandbits(16)))
        return tuple(steps)

    def _compaction_rules_batch(self) -> Batch:
        return self._plain_command_batch(self._extended.rules(), self._families.rules)

    def _plain_command_batch(self, commands: list[Command], family: bytes) -> Batch:
        return Batch(tuple(Step(Way.PLAIN, (keys.with_key_prefix(command, family),)) for command in commands))

    def _random_expiry_event(self) -> Expiry:
        rng, families = self._rng, self._families
        if rng.random() < 0.4:
            key = rng.choice((b"timed0", b"doc0", b"doc1", b"bighash"))
            return Expiry(families.extended + key, rng.choice((b"colour", b"price")))
        family, names = rng.choice(((families.classic[0], MIXED_KEYS), (families.extended, EXTENDED_MIXED_KEYS)))
        return Expiry(keys.with_key_prefix((rng.choice((*names, *bulk.LARGE_KEYS)),), family)[0])

    def _random_batch(self) -> Batch:
        rng = self._rng
        self._family, self._kind = self._random_key_family(), rng.getrandbits(16)
        db = 0 if rng.random() < 0.85 or self._family == self._families.rules else rng.choice(DATABASES)
        ways = rng.choice(UNINTERRUPTED_WAYS) if rng.random() < 0.5 else tuple(WAYS)
        drawn = rng.choices(ways, [WAYS[way] for way in ways], k=rng.choice(BATCH_STEPS))
        if rng.random() < 0.2:  # only the first script of a pipeline can be answered as a read is
            drawn[0] = Way.READ_SCRIPT
        steps = [step for way in drawn for step in self._random_steps(way, db)]
        flushes = db != 0 and rng.random() < 0.03
        if flushes:
            steps.insert(rng.randrange(len(steps) + 1), Step(Way.PLAIN, ((b"FLUSHDB",),)))
        if self._family == self._families.extended:
            steps.insert(rng.randrange(len(steps) + 1), Step(Way.PLAIN, (self._extended.random_label_query(),)))
        used = [key for step in steps for command in step.commands for key in keys.key_arguments(command[:3])]
        contested = used and not flushes  # the rival also writes to other databases, before or after a FLUSHDB
        rival = self._competing_client_steps(used, 1 + len(steps) // 4) if contested and rng.random() < 0.4 else ()
        return Batch(tuple(steps), rival, db, rng.choice((2, 2, 2, 3)), rng.getrandbits(16))

    def _batch_when_full(self) -> Batch:
        """Half of the steps begin with a delete, after which a script may write whatever it likes."""
        rng, steps = self._rng, list[Step]()
        self._family, self._kind = self._random_key_family(), rng.getrandbits(16)
        for way in rng.choices(FULL_WAYS, [WAYS[way] for way in FULL_WAYS], k=FULL_STEPS):
            opening = [
                keys.with_key_prefix((b"DEL", rng.choice(MIXED_KEYS)), self._families.classic[0])
            ] * rng.getrandbits(1)
            steps += [Step(way, (*opening, *step.commands), step.salt) for step in self._random_steps(way, 0)]
        return Batch(tuple(steps), salt=rng.getrandbits(16))

    def _random_key_family(self) -> bytes:
        families = self._families
        choices = (*families.classic, families.tagged, families.extended, families.rules)
        return self._rng.choices(choices, (8, 3, 3, 1, 8, 1))[0]

    def _random_steps(self, way: Way, db: int) -> list[Step]:
        rng, salt = self._rng, self._rng.getrandbits(16)
        if way in (Way.PLAIN, Way.ONCE):  # after a disruption, ONCE requests are repeated in database 0
            return [
                Step(_send_mode_for_command(one, way is Way.ONCE and self._once and db == 0), (one,), salt)
                for one in self._random_commands()
            ]
        wanted = rng.choice(STEP_COMMANDS) * (3 if way is Way.READ_SCRIPT else 1)  # of which only reads stay
        commands = [one for _ in range(wanted) for one in self._random_commands()]
        if way is Way.READ_SCRIPT:
            commands = [one for one in commands if is_read_only_command(one)]
        elif way is Way.FAILING_SCRIPT:
            commands = [one for one in commands if _needs_no_reply(one)]
        return [Step(way, tuple(commands), salt)] if commands else []

    def _random_commands(self) -> list[Command]:
        """One command, or a few that belong together."""
        rng = self._rng
        family = self._family if rng.random() < 0.9 else self._random_key_family()
        kind = self._kind if rng.random() < 0.6 else rng.getrandbits(16)
        is_extended, which = family == self._families.extended, rng.random()
        if family == self._families.rules:
            drawn = [self._extended.compacted_series_command()]
        elif which < 0.03:
            drawn = [bulk.move_copy_or_delete_command(rng, EXTENDED_MIXED_KEYS if is_extended else MIXED_KEYS)]
        elif which < 0.045:
            drawn = bulk.cross_slot_round_trip(
                rng, rng.choice((*bulk.LARGE_KEYS, *(extended.KEYS if is_extended else MIXED_KEYS)))
            )
        elif which < 0.055:  # a key that was given another type gets its own back
            drawn = [(b"DEL", rng.choice(extended.KEYS if is_extended else MIXED_KEYS))]
        elif which < 0.06:
            drawn = bulk.read_both_streams(rng)
        elif which < 0.063:
            drawn = bulk.add_large_element_at_end(rng)
        elif is_extended and which < 0.7:
            drawn = [self._extended.command(kind)]
        elif which < (0.9 if is_extended else 0.5):
            drawn = [self._bulk.command(kind)]
        else:
            drawn = [classic.command(rng, self._redis)]
        return [keys.with_key_prefix(command, family) for command in drawn]

    def _competing_client_steps(self, used: list[bytes], count: int) -> tuple[Step, ...]:
        """Steps that lock the vShards of these keys, by writes to keys beside them or by reads of the keys."""
        rng, steps = self._rng, []
        for _ in range(count):
            theirs = rng.choices(used, k=2)
            one, other = map(keys.other_key_in_same_slot, theirs)
            if rng.random() < 0.2:
                steps.append(Step(Way.UNCHECKED, ((b"EXISTS", *theirs),)))
                continue
            commands = [(b"INCR", one), rng.choice(((b"RENAME", one, other), (b"MSET", one, b"1", other, b"2")))]
            way = rng.choice((Way.PLAIN, Way.PLAIN, Way.MULTI, Way.SCRIPT))
            parts = [(command,) for command in commands] if way is Way.PLAIN else [tuple(commands)]
            steps += [Step(way, part, rng.getrandbits(16)) for part in parts]
        return tuple(steps)
