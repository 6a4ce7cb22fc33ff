"""A rollback to a step leaves what the earlier steps alone would have left, and does not visit them."""

from types import SimpleNamespace

from tests.seeds import rounds
from workers.engines.sql.txn.transaction import StatementStep, Transaction

TABLES = [SimpleNamespace(number=number) for number in range(2)]
EVERYTHING = SimpleNamespace(buckets=[b"a", b"b"], low=b"", high=b"~")
STATE = "_checked", "_checked_again", "_referenced", "_rows", "_tables", "_size", "_timing", "_restarts", "entries"


def random_step(rng):
    def some():
        return rng.sample("klmnop", rng.randrange(3))

    def marks():
        return {name.encode(): b"%d" % rng.randrange(2) for name in some()}

    return StatementStep(
        table=rng.choice([None, *TABLES]),
        taken=marks(),
        locked=marks(),
        parents=marks(),
        rows={key: rng.choice([None, [str(rng.random())]]) for key in some()},
        inserted=set(some()),
        columns={rng.randrange(3)},
        commands=[(b"ZADD", rng.choice(EVERYTHING.buckets), b"0", key.encode()) for key in some()],
        entries={entry: dict.fromkeys(some(), rng.random() < 0.5) for entry in some()},
        sequences=dict.fromkeys(some(), 1),
        timing=rng.choice([None, None, {"": True}, {"": False}]),
    )


def state_of(transaction):
    members = list(transaction.members.within(EVERYTHING))
    return members, [getattr(transaction, name) for name in (*STATE, "inserted", "columns", "steps")]


def test_a_rollback_equals_the_steps_that_stay():
    for rng in rounds(100):
        transaction = Transaction(None)
        for _ in range(12):
            transaction.add_steps([random_step(rng) for _ in range(rng.randrange(4))])
            transaction.roll_back_to_step(rng.randint(0, len(transaction.steps) + 2))
            if rng.random() < 0.5:  # this also sorts the members
                expected = Transaction(None)
                expected.add_steps(transaction.steps)
                assert state_of(transaction) == state_of(expected)


def test_a_rollback_does_not_read_the_steps_that_stay():
    transaction, kept = Transaction(None), StatementStep(TABLES[0], rows={"k": ["1"]})
    transaction.add_steps([kept, StatementStep(TABLES[0], rows={"k": None})])
    vars(kept).clear()
    transaction.roll_back_to_step(1)
    assert transaction.has_row("k")
