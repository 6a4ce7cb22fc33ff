"""A random source for the real merge, and receivers that copy it, fetch its logs in pieces and die now and then.

Consensus is taken for granted: each group has one log. The source writes plain commands, appends that join several
groups, and transactions with locks, orders and slices, some of which are given up, sent twice or come late. Some are
group steps. Its groups split, also under open locks, and each has a clock that is off and jumps.
It may be fenced and opened, as in a switch.

A lock covers some keys of its vShard, and writes to the others pass it. Each write appends its name to one key in each
of its vShards. Every state that a receiver shows is checked:
  prefix  each key's writes are the beginning of the source's, with the source's times and seeds;
  whole   a transaction is in all of its vShards or in none;
  reads   whatever a transaction read under its locks is there if the transaction is;
  order   with equal clocks only: what was done in an earlier millisecond than a visible write began is there.
"""

import itertools
from collections import Counter
from types import SimpleNamespace as Space

import msgspec

from nodedb_node.mirror.stream import group_steps, records
from nodedb_node.mirror.stream.copying import LOCK, RowBatch, RowCopier
from nodedb_node.mirror.stream.merge import CommittedEntry, GroupLogCursor, LeaderPosition, LogMerger, MergeBookmark
from nodedb_node.mirror.stream.records import COMMAND, ENTRY, IN_SLICE, LENGTH, PAGE, RECORD, TX, InternalCommandId

V = 8  # vShards
KEYS = 3  # of each vShard
WRITE = 1  # stands for the id of any client's command
TOKEN = 77


class Wrong(Exception):
    pass


def key_of(name):
    """The key that the command or transaction with this name writes, in each of its vShards."""
    return name % KEYS


def by_key(rows):
    """A vShard's state: the order of writes to different keys is not part of it."""
    return tuple(tuple(row for row in rows if key_of(row[0]) == key) for key in range(KEYS))


def state(rows):
    return [by_key(some) for some in rows]


def write(vshard, name):
    words = (b"set", b"%d" % name)
    return COMMAND.pack(WRITE, vshard, len(words)) + b"".join(LENGTH.pack(len(word)) + word for word in words)


def order_bytes(vshards):
    """The participants after the first share a header if their number is odd."""
    if len(vshards) % 2 == 0:
        return b"".join(COMMAND.pack(vshard, 0, 0) for vshard in vshards)
    commands = b"".join(2 * write(vshard, 0) for vshard in sorted(vshards[1:]))
    return (
        COMMAND.pack(vshards[0], 0, 0) + COMMAND.pack(min(vshards[1:]), records.RECORD_SPANS, len(commands)) + commands
    )


def encode_command(what, vshard, name, more=None):
    tx = TX.pack(1, name)
    if what == "write":
        return write(vshard, name)
    if what == "split":
        return records.encode(InternalCommandId.SPLIT, vshard, 2 * name.to_bytes(2, "little"))
    if what == "slice":
        fence = more in (b"close", b"open")
        inner = records.encode_fence_command(vshard, TOKEN, more) if fence else write(vshard, name) if more else b""
        return records.encode(InternalCommandId.SLICE, vshard, tx, inner)
    if what == "locks":
        locks = (group_steps.LOCK.pack(one | (one % 2) << group_steps.VSHARD_BITS) + bytes(one % 2 * 2) for one in more)
        return records.encode(InternalCommandId.CLAIMS, vshard, tx, bytes(2), b"".join(locks))
    if what == "slices":
        return records.encode(InternalCommandId.SLICES, vshard, tx, b"", b"", b"".join(write(v, name) for v in more))
    if what == "order":
        return records.encode(InternalCommandId.ORDER, vshard, tx, order_bytes(more))
    return records.encode(InternalCommandId.CLAIM if what == "lock" else InternalCommandId.SETTLED, vshard, tx)


def vshard_steps(commands, seed):
    """Yields each command with its seed, and in place of a group step those of its vShards."""
    for number, (what, vshard, name, *more) in enumerate(commands):
        if what in ("locks", "slices"):
            yield from (((what[:-1], one, name, True), group_steps.random_seed(seed, number, one)) for one in more[0])
        else:
            yield (what, vshard, name, *more), records.command_random_seed(seed, number)


class Source:
    """A model of a source cluster that writes random logs. A group's number is its first vShard."""

    def __init__(self, rng, skew):
        self.rng, self.skew, self.now, self.names = rng, skew, 1000, itertools.count(1)
        self.groups = {a: Space(first=a, stop=b, base=0, log=[], off=0) for a, b in ((0, 3), (3, 6), (6, V))}
        self.rows = [[] for _ in range(V)]
        self.locks = [(0, 0) for _ in range(V)]  # the last transaction, and its time while it is open
        self.fenced, self.keys = set(), {}  # keys: those that each transaction reads or writes
        self.orders, self.active, self.late = {}, [], []
        self.writes, self.read, self.made = {}, {}, {}  # by name: its vShards, the lengths that it read, its true time
        self.past = [[(0, 0, (0, 0), {})] for _ in range(V)]  # what a checkpoint may hold

    def group(self, vshard):
        return next(group for group in self.groups.values() if group.first <= vshard < group.stop)

    def end(self, group):
        return group.base + len(group.log)

    def closed(self):
        return {
            first: GroupLogCursor(first, group.stop, self.end(group)) for first, group in sorted(self.groups.items())
        }

    def append(self, group, commands, joined=()):
        index, time_ms, seed = self.end(group) + 1, self.now + group.off, self.rng.getrandbits(64)
        data = ENTRY.pack(8, 0, len(commands), time_ms << 16, seed) + b"".join(encode_command(*one) for one in commands)
        group.log.append(CommittedEntry(index, data, tuple(joined)))
        for (what, vshard, name, *more), own_seed in vshard_steps(commands, seed):
            last, open_ms = self.locks[vshard]
            if what == "write":
                self.store(vshard, name, time_ms, own_seed)
            elif what == "lock" and not open_ms and last < name:
                self.locks[vshard] = name, time_ms
            elif what == "order":
                self.orders[name] = more[0]
            elif what == "settled":
                self.orders.pop(name, None)
            elif what == "slice" and open_ms and last == name:
                self.locks[vshard] = name, 0
                if more[0] in (b"close", b"open"):
                    (self.fenced.add if more[0] == b"close" else self.fenced.discard)(vshard)
                elif more[0]:
                    self.store(vshard, name, open_ms, own_seed)
        for vshard in range(group.first, group.stop):
            orders = dict(self.orders) if vshard == 0 else {}
            self.past[vshard].append((index, len(self.rows[vshard]), self.locks[vshard], orders))

    def store(self, vshard, name, time_ms, seed):
        if vshard in self.fenced:
            self.writes[name].remove(vshard)
        else:
            self.rows[vshard].append((name, time_ms, seed))
            self.made[name] = self.now

    def covers(self, tx, key):
        return key in self.keys[tx]

    def unlocked_vshards(self, group, name):
        """Some vShards in which no open lock covers the key of this write."""
        locks = enumerate(self.locks[group.first : group.stop], group.first)
        vshards = [vshard for vshard, (tx, open_ms) in locks if not (open_ms and self.covers(tx, key_of(name)))]
        return self.rng.sample(vshards, min(len(vshards), self.rng.randint(1, 2)))

    def step(self):
        rng = self.rng
        self.now += rng.random() < 0.5
        group, drawn = rng.choice(list(self.groups.values())), rng.random()
        if self.skew and rng.random() < 0.05:
            group.off = rng.randint(-self.skew, self.skew)
        if drawn < 0.55:
            if len(self.active) < 3:
                self.begin()
            if self.active:
                self.advance(rng.choice(self.active))
        elif drawn < 0.65 and self.late:  # a message that was sent again arrives
            command = rng.choice(self.late)
            self.append(self.group(command[1]), [command])
        elif drawn < 0.67 and group.stop - group.first > 1:
            first = rng.randrange(group.first + 1, group.stop)
            self.append(group, [("split", group.first, first)])
            self.groups[first] = Space(first=first, stop=group.stop, base=self.end(group), log=[], off=group.off)
            group.stop = first
        else:
            chosen = rng.sample(list(self.groups.values()), 2) if drawn < 0.75 else [group]
            name = next(self.names)
            parts = [(one, vshards) for one in chosen if (vshards := self.unlocked_vshards(one, name))]
            self.writes[name] = [vshard for _, vshards in parts for vshard in vshards]
            joined = [(one.first, self.end(one) + 1) for one, _ in parts] if len(parts) > 1 else ()
            for one, vshards in parts:
                self.append(one, [("write", vshard, name) for vshard in vshards], joined)

    def begin(self, fence=None):
        rng = self.rng
        free = [v for v in range(V) if all(v not in one.vshards for one in self.active if not one.slicing)]
        if len(free) < (V if fence else 2):
            return False
        vshards = rng.sample(free, V if fence else rng.randint(2, min(3, len(free))))
        writes = [] if fence else vshards[: rng.randint(1, len(vshards))]
        how = {"at_once": rng.random() < 0.4, "fails": not fence and rng.random() < 0.15, "fence": fence}
        progress = {"left": list(vshards), "slicing": False, "ordered": False, "held": []}
        tx = next(self.names)
        self.keys[tx] = set(range(KEYS)) if fence or rng.random() < 0.2 else {key_of(tx), rng.randrange(KEYS)}
        self.active.append(Space(tx=tx, vshards=vshards, writes=writes, **how, **progress))
        return True

    def advance(self, one):
        rng = self.rng
        if not one.ordered and not one.slicing and (rng.random() < 0.5 * one.at_once or not (one.left or one.fails)):
            self.append(self.groups[0], [("order", 0, one.tx, one.vshards)])
            one.ordered = True
        elif not one.slicing and one.fails and rng.random() < 0.5:  # the transaction is revoked
            if one.ordered:
                self.append(self.groups[0], [("settled", 0, one.tx)])
            self.late += [("slice", vshard, one.tx, True) for vshard in one.left]  # without a lock, so without effect
            one.slicing, one.ordered, one.writes, one.left = True, False, [], list(one.held)
        elif one.left:
            self.send(one, rng.choice(one.left))
        elif not one.slicing and not one.fails:
            one.slicing, one.left = True, list(one.vshards)
            self.writes[one.tx], self.read[one.tx] = list(one.writes), self.lengths_read(one)
        elif one.slicing:
            if one.ordered:
                self.append(self.groups[0], [("settled", 0, one.tx)])
            self.active.remove(one)

    def lengths_read(self, one):
        """What a transaction reads when it has all its locks."""
        return {(v, key): len(by_key(self.rows[v])[key]) for v in one.vshards for key in self.keys[one.tx]}

    def send(self, one, vshard):
        command = ("slice", vshard, one.tx, one.fence or vshard in one.writes)
        command = command if one.slicing else ("lock", vshard, one.tx)
        group = self.group(vshard)
        joined = [v for v in sorted(one.left) if self.group(v) is group and (v in one.writes or not one.slicing)]
        joined = joined if vshard in joined and not one.fence and self.rng.random() < 0.5 else []
        logged = (command[0] + "s", joined[0], one.tx, joined) if joined else command
        beside, name = [], next(self.names)
        for other in self.unlocked_vshards(self.group(vshard), name)[:1]:
            if self.rng.random() < 0.3:
                beside.append(("write", other, name))
                self.writes[name] = [other]
        self.append(group, [logged, *beside] if joined and one.slicing else [*beside, logged])
        if one.slicing:
            self.late += [command, ("lock", vshard, one.tx)]
        for sent in joined or [vshard]:
            if one.slicing or self.locks[sent][0] == one.tx:  # otherwise another lock is open, and it retries
                one.left.remove(sent)
                one.held.append(sent)

    def finish(self):
        while self.active:
            self.advance(self.rng.choice(self.active))

    def fence(self, how):
        """Begins the transaction that fences or opens all vShards."""
        while not self.begin(how):
            self.advance(self.rng.choice(self.active))

    def pieces(self, vshard, floor):
        """Returns the vShard's rows from a random checkpoint that includes the entry at `floor`."""
        index, count, (last, open_ms), orders = self.rng.choice([p for p in self.past[vshard] if p[0] >= floor][-12:])
        rows = records.encode_row(1, b"rows", msgspec.msgpack.encode(self.rows[vshard][:count]))
        if last:
            rows += records.encode_row(PAGE, b"claim", LOCK.pack(1, last, open_ms or 5, bool(open_ms)))
        for name, vshards in orders.items():
            rows += records.encode_row(PAGE, b"order/" + TX.pack(1, name) + bytes(4), order_bytes(vshards))
        return [RowBatch(vshard, index, rows), RowBatch(vshard, index)]

    def indexes(self):
        return [self.end(self.group(vshard)) for vshard in range(V)]

    def copy(self, mark):
        """Copies all vShards as Stream.copy does, while the source keeps writing."""
        copier, found, floors = RowCopier(mark), [], self.indexes()
        for vshard in range(V):
            found += [record for piece in self.pieces(vshard, floors[vshard]) for record in copier.convert_piece(piece)]
            floors = self.indexes() if vshard == 0 else floors
            for _ in range(self.rng.randrange(4)):
                self.step()
        mark.ready_at = self.indexes()
        return found

    def check(self, rows):
        names = Counter(row[0] for some in rows for row in some)
        shown = state(rows)
        pairs = zip(itertools.chain(*shown), itertools.chain(*state(self.rows)), strict=True)
        if any(some != every[: len(some)] for some, every in pairs):
            raise Wrong("prefix")
        if any(count != len(self.writes[name]) for name, count in names.items()):
            raise Wrong("whole")
        if any(len(shown[v][key]) < count for name in names for (v, key), count in self.read.get(name, {}).items()):
            raise Wrong("reads")
        if not self.skew and names:
            newest = max(row[1] for some in rows for row in some)
            if any(made < newest and name not in names for name, made in self.made.items()):
                raise Wrong("order")


def apply(rows, found):
    for vshard, record in found:
        _, _, _, time_ms, seed, number, _ = RECORD.unpack_from(record)
        kind, argv = COMMAND.unpack_from(record, RECORD.size)[0], records.parse_arguments(record, RECORD.size)
        if kind == WRITE:
            rows[vshard].append(
                (int(argv[1]), time_ms, seed if number & IN_SLICE else records.command_random_seed(seed, number))
            )
        elif kind == InternalCommandId.MIRROR_ROWS:
            rows[vshard] = [tuple(row) for row in msgspec.msgpack.decode(argv[1][records.ROW.size + len(b"rows") :])]


class Receiver:
    """A receiver that uses the real merge. A restart keeps only the serialised bookmark of its last round."""

    def __init__(self, source, mark=None, rows=None, kind=LogMerger):
        self.source, self.kind, self.ticks = source, kind, itertools.count(1)
        self.rows, self.units = rows or [[] for _ in range(V)], []  # units: all that were applied
        if mark is None:
            mark = MergeBookmark(source.closed())
            self.base = source.copy(mark)
            self.copied = list(mark.copied)
            apply(self.rows, self.base)
        self.saved = msgspec.msgpack.encode(mark)
        self.kept = {first: at.index for first, at in mark.groups.items()}  # the source may delete entries up to these
        self.restart()

    def restart(self):
        self.merge, self.round = self.kind(msgspec.msgpack.decode(self.saved, type=MergeBookmark)), []

    def fetch(self, first):
        source, tick = self.source, next(self.ticks)
        group, after = (
            source.groups[first],
            self.merge.groups_to_fetch(source.rng.choice((0, 2000, 1 << 30))).get(first),
        )
        self.merge.add_leader_position(first, LeaderPosition(tick, source.end(group), 0.0, source.now + group.off))
        if after is not None:
            if after < self.kept.get(first, 0):
                raise Wrong("released")
            some = group.log[after - group.base :][: source.rng.choice((1, 3, 1000))]
            self.merge.add(first, some, next(self.ticks))

    def run(self, eager=False):
        for unit in self.merge.ready_transactions():
            self.round.append(unit)
            if not eager and self.source.rng.random() < 0.3:
                break
        if eager or self.source.rng.random() < 0.8:
            self.commit()

    def commit(self):
        apply(self.rows, [record for unit in self.round for record in unit.records])
        self.units += self.round
        self.round, self.saved = [], msgspec.msgpack.encode(self.merge.mark)
        self.kept = {first: at.index for first, at in self.merge.mark.groups.items()}
        if self.merge.mark.ready:
            self.source.check(self.rows)

    def live(self, steps):
        rng = self.source.rng
        for _ in range(steps):
            self.source.step()
            for first in list(self.source.groups):
                if rng.random() < 0.3:
                    self.fetch(first)
            self.run()
            if rng.random() < 0.01:
                self.restart()

    def catch_up(self):
        self.source.finish()
        for _ in range(400):
            for first in self.source.groups:
                self.fetch(first)
            self.run(eager=True)
            if self.merge.mark.ended_for or self.merge.positions() == self.source.indexes():
                break
        else:
            raise Wrong("stuck")
        if state(self.rows) != state(self.source.rows) or not self.merge.mark.ready:
            raise Wrong("differs")


def started_source(rng, kind=Source):
    source = kind(rng, rng.choice((0, 3, 40)))
    for _ in range(30):
        source.step()
    return source
